"""What a workflow function can do."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextvars import copy_context
from datetime import timedelta
from functools import cached_property
from typing import Any, Generic, TypeVar, cast, overload

from ._blocks import block_manager
from ._conversion import Codec
from ._effect import Effect, Retry
from ._errors import TimedOutError
from ._function import Function, argument_codec, name_of, result_codec
from ._hints import annotation_of
from ._host import Host
from ._json import dumps, seconds_of, text_of
from ._log import RunLogger
from ._replay import Deadline, Replay, ungrouped, value_of
from ._table import Table

A = TypeVar("A")
R = TypeVar("R")
V = TypeVar("V")
Awaited = TypeVar("Awaited", bound="Child[Any] | str")


class BaseContext:
    """What the contexts of plain and async functions share."""

    def __init__(self, replay: Replay, host: Host) -> None:
        self.key = replay.request.key
        """The run's key. Inside a caller's transaction, the key of the caller's run."""
        self._replay = replay
        self._host = host
        self._rules = replay.rules

    @property
    def replaying(self) -> bool:
        """Whether an earlier request has executed this code. Steps must not depend on it."""
        return self._replay.is_replaying

    @cached_property
    def log(self) -> RunLogger:
        """The logger `anabranch.FUNCTION`, silent during replay."""
        return RunLogger(self._replay)

    def patched(self, name: str) -> bool:
        """Marks a change of the code. False only in runs that had passed this place before the change.

        Remove the condition once those runs have ended. A run's very first step counts as passed only once it
        has succeeded, so put steps before it rather than replace it: it then keeps its idempotency key.
        """
        self._replay.require("`patched`")
        return self._replay.mark(text_of(name, "a marker's name"))

    def _effect(self, name: str, action: Callable[[str], Any], declared: Any, retry: Retry | None) -> Effect:
        if not callable(action):
            raise TypeError(
                f"the step `{name}` needs a function of the idempotency key, as in `lambda key: …`"
            )
        if declared is None and self._rules.typed:
            codec = self._codec(lambda: self._rules.codec(*annotation_of(action, "return")))
        else:
            codec = self._codec(self._rules.codec, declared)
        return Effect(self._replay, text_of(name, "a step's name"), codec, retry)

    def _codec(self, create: Callable[..., Codec], *arguments: Any) -> Codec:
        """A faulty annotation must not be caught: once it is corrected, a replay would take other steps."""
        try:
            return create(*arguments)
        except TypeError as error:
            self._replay.refuse(error)


class Context(BaseContext):
    """The steps of a workflow function. Each is recorded, and gives the same result on replay.

    Only the thread that runs the function may use it. `type` declares the type of a value, as an annotation.

    Each execution gets a copy of the request's context variables. A function that swallows its suspension
    fails, and costs a thread if it loops. A run that fails between steps and is cancelled ends without
    compensation.
    """

    _blocks = 0

    @overload
    def run(
        self, name: str, action: Callable[[str], Any], *, type: type[R], retry: Retry | None = None
    ) -> R: ...
    @overload
    def run(
        self,
        name: str,
        action: Callable[[str], Awaitable[R]],
        *,
        type: Any = None,
        retry: Retry | None = None,
    ) -> R: ...
    @overload
    def run(
        self, name: str, action: Callable[[str], R], *, type: Any = None, retry: Retry | None = None
    ) -> R: ...
    def run(
        self, name: str, action: Callable[[str], Any], *, type: Any = None, retry: Retry | None = None
    ) -> Any:
        """Performs an external effect at least once, and records one result.

        `action` receives an idempotency key. It is retried after any exception except `FinalError`: for
        ever, or as `retry` says. `type` defaults to the action's return annotation.

        The function cannot catch an exception that is retried. `action` may be async.
        """
        effect = self._effect(name, action, type, retry)
        if effect.key is not None:
            with effect.performing():
                # A replay skips the action, so the function must not see its context variables.
                variables = copy_context()
                value = variables.run(action, effect.key)
                if inspect.isawaitable(value):
                    value = variables.run(self._host.schedule, value).result()
                effect.set_result(value)
        return effect.result()

    @overload
    def table(self, name: str, *, type: type[V]) -> Table[V]: ...
    @overload
    def table(self, name: str, *, type: Any = None) -> Table[Any]: ...
    def table(self, name: str, *, type: Any = None) -> Table[Any]:
        """A table of this function's app. Other apps cannot reach it."""
        return Table(text_of(name, "a table's name"), self._replay, self._codec(self._rules.codec, type))

    def sleep(self, seconds: float | timedelta) -> None:
        """Waits, without a request in flight."""
        self._replay.step("sleep", lambda: dumps({"do": "sleep", "seconds": seconds_of(seconds)}))

    def signal(
        self,
        name: str,
        *,
        timeout: float | timedelta | None = None,
        default: Any = ...,
        repeat: bool = False,
        type: Any = None,
    ) -> Any:
        """Waits for the value of a signal. After the `timeout`, returns `default` or raises `TimedOutError`.

        With `repeat`, each call takes the next of the values that clients send with `repeat`.
        """
        name = text_of(name, "a signal's name")
        command = {"do": "signal", "name": name, "within": None if timeout is None else seconds_of(timeout)}
        if default is not None and default is not ...:
            self._replay.require("a signal's `default`")
        codec = self._codec(self._rules.codec, type)
        record = self._replay.step(f"signal {name}", lambda: dumps(command | self._repeat(repeat)))
        if not record.get("late"):
            return codec.decode(value_of(record), f"the signal `{name}`", is_foreign=True)
        if default is ... and self._rules.strict:
            raise TimedOutError(
                None, f"no signal `{name}` came in time; catch this error, or pass `default=`"
            )
        return None if default is ... else default

    @overload
    def call(self, function: Function[A, R], argument: A) -> R: ...
    @overload
    def call(self, function: Function[Any, Any] | str, argument: Any = None, *, type: type[R]) -> R: ...
    @overload
    def call(self, function: str, argument: Any = None, *, type: Any = None) -> Any: ...
    def call(self, function: Function[Any, Any] | str, argument: Any = None, *, type: Any = None) -> Any:
        """Runs a function as a child run, or inside the open transaction, and returns its result."""
        data, codec = self._invoke("call", function, argument, type)
        return codec.decode(data, f"the result of `{name_of(function)}`")

    @overload
    def spawn(self, function: Function[A, R], argument: A) -> Child[R]: ...
    @overload
    def spawn(
        self, function: Function[Any, Any] | str, argument: Any = None, *, type: type[R]
    ) -> Child[R]: ...
    @overload
    def spawn(self, function: str, argument: Any = None, *, type: Any = None) -> Child[Any]: ...
    def spawn(
        self, function: Function[Any, Any] | str, argument: Any = None, *, type: Any = None
    ) -> Child[Any]:
        """Starts a child run."""
        key, codec = self._invoke("spawn", function, argument, type)
        return Child(key, self._replay, codec)

    @overload
    def first(self, *awaited: Awaited, repeat: bool = False) -> Awaited: ...
    @overload
    def first(self, awaited: Sequence[Awaited], /, *, repeat: bool = False) -> Awaited: ...
    def first(self, *awaited: Any, repeat: bool = False) -> Any:
        """Waits until one of these children has ended or one of these signals has a value, and returns it.

        With `repeat`, a signal counts if `signal(name, repeat=True)` has a value to take.
        """
        choices = awaited[0] if len(awaited) == 1 and isinstance(awaited[0], list | tuple) else awaited
        names = [
            one.key if isinstance(one, BaseChild) else text_of(one, "a signal's name") for one in choices
        ]
        command = {"do": "first", "of": names}
        return choices[
            value_of(self._replay.step("first", lambda: dumps(command | self._repeat(repeat)), key=names))
        ]

    @block_manager
    def transaction(self) -> Generator[None, None, None]:
        """A strictly serializable transaction over the tables of this function and of those that it calls.

        It commits at the end of the block, and aborts on a `FinalError` or on an exception that the function
        catches. Any other exception is retried, and the transaction keeps its locks until the run is
        cancelled. Inside another transaction, an abort undoes only the writes of this block.
        """
        replay = self._replay
        self._announce("transaction")
        replay.transactions += 1
        reads = len(replay.rows.reads)

        def commit() -> str:
            if replay.transactions == 1:
                replay.rows.check(reads)
            return '{"do":"commit"}'

        try:
            yield
        except BaseException:
            del replay.rows.reads[reads:]
            if not replay.transaction_cancelled:
                self._announce("abort")
            raise
        else:
            replay.step("commit", commit, waits=False)
        finally:
            replay.transactions -= 1
            if replay.transactions == 0:
                replay.transaction_cancelled = False

    @block_manager
    def timeout(self, seconds: float | timedelta) -> Generator[None, None, None]:
        """Raises `TimedOutError` if the block still waits or performs an external step after this time."""
        block = self._blocks
        try:
            with self._block("timeout", seconds=seconds_of(seconds)):
                yield
        except BaseException as error:
            deadline = ungrouped(error)
            if not isinstance(deadline, Deadline) or deadline.block != block:
                raise
            raise TimedOutError(deadline.unknown) from None

    @block_manager
    def uninterrupted(self) -> Generator[None, None, None]:
        """Defers cancellation and enclosing timeouts until the block ends."""
        with self._block("uninterrupted"):
            yield

    @block_manager
    def _block(self, kind: str, **fields: float) -> Generator[None, None, None]:
        self._announce(kind, **fields)
        self._blocks += 1
        try:
            yield
        finally:
            self._blocks -= 1
            self._replay.end_block()

    def _announce(self, kind: str, **fields: float) -> None:
        self._replay.step(kind, lambda: dumps({"do": kind, **fields}), waits=False)

    def _invoke(self, kind: str, function: Any, argument: Any, declared: Any) -> tuple[Any, Codec]:
        """The step's value, and the codec of the function's result."""
        name = name_of(function)
        if isinstance(function, str) and self._rules.strict and name in self._host.functions:
            function = self._host.functions[name][0]
        result = self._codec(result_codec, function, declared, self._rules)
        codec = self._codec(argument_codec, function, argument, self._rules)
        self._replay.rows.passed_on(argument)

        def command() -> str:
            return f'{{"do":"{kind}","function":{dumps(name)},"arguments":{codec.encode(argument)}}}'

        return value_of(self._replay.step(f"{kind} {name}", command)), result

    def _repeat(self, repeat: bool) -> dict[str, Any]:
        if not repeat:
            return {}
        self._replay.require("`repeat`")
        return {"repeat": True}


class BaseChild:
    def __init__(self, key: str) -> None:
        self.key = key
        """The key by which clients signal or cancel the child."""


class Child(BaseChild, Generic[R]):
    """A run that this run has spawned."""

    def __init__(self, key: str, replay: Replay, codec: Codec) -> None:
        super().__init__(key)
        self._replay = replay
        self._codec = codec

    def join(self) -> R:
        """Waits for the child's result."""
        return self._decoded(self._wait("join"))

    def cancel(self) -> R | None:
        """Cancels the child and waits for its end. Returns its result, if it has one anyway."""
        data = self._wait("cancel")
        return None if data is None else self._decoded(data)

    def _wait(self, kind: str) -> Any:
        return value_of(self._replay.step(kind, lambda: dumps({"do": kind, "run": self.key}), key=self.key))

    def _decoded(self, data: Any) -> R:
        return cast(R, self._codec.decode(data, "a child's result"))
