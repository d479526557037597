"""What a workflow function can do."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, cast, overload

from ._errors import TimedOutError
from ._replay import Deadline, Replay, ReplayError

A = TypeVar("A")
R = TypeVar("R")
V = TypeVar("V")
Awaited = TypeVar("Awaited", bound="Child[Any] | str")


@dataclass(frozen=True)
class Function(Generic[A, R]):
    """A function of an `App`, under the name that the service knows."""

    name: str
    body: Callable[[Context, A], R]

    def __call__(self, ctx: Context, argument: A) -> R:
        """Runs the body as a helper of the calling function, with the caller's tables."""
        return self.body(ctx, argument)


def name_of(function: Function[Any, Any] | str) -> str:
    return function if isinstance(function, str) else function.name


class Context:
    """The steps of a workflow function. Each is recorded, and gives the same result on replay."""

    def __init__(self, key: str, replay: Replay) -> None:
        self.key = key
        """The run's key. Inside a caller's transaction, the key of the caller's run."""
        self._replay = replay
        self._blocks = 0

    def run(self, name: str, action: Callable[[str], R]) -> R:
        """Performs an external effect at least once, and records one result.

        `action` receives an idempotency key. It is retried after any exception except `FinalError`.
        """
        return cast(R, self._replay.effect(name, action))

    def table(self, name: str) -> Table[Any]:
        """A table of this function's app. Other apps cannot reach it."""
        return Table(name, self._replay)

    def sleep(self, seconds: float) -> None:
        """Waits, without a request in flight."""
        self._replay.step("sleep", {"do": "sleep", "seconds": seconds})

    def signal(self, name: str, *, timeout: float | None = None) -> Any:
        """Waits for the value of a signal. Returns None after `timeout` seconds."""
        return self._replay.step(f"signal {name}", {"do": "signal", "name": name, "within": timeout})

    @overload
    def call(self, function: Function[A, R], argument: A) -> R: ...
    @overload
    def call(self, function: str, argument: Any = None) -> Any: ...
    def call(self, function: Function[Any, Any] | str, argument: Any = None) -> Any:
        """Runs a function as a child run, or inside the open transaction, and returns its result."""
        name = name_of(function)
        return self._replay.step(f"call {name}", {"do": "call", "function": name, "arguments": argument})

    @overload
    def spawn(self, function: Function[A, R], argument: A) -> Child[R]: ...
    @overload
    def spawn(self, function: str, argument: Any = None) -> Child[Any]: ...
    def spawn(self, function: Function[Any, Any] | str, argument: Any = None) -> Child[Any]:
        """Starts a child run."""
        name = name_of(function)
        key = self._replay.step(f"spawn {name}", {"do": "spawn", "function": name, "arguments": argument})
        return Child(key, self._replay)

    def first(self, *awaited: Awaited) -> Awaited:
        """Waits until one of these children has ended or one of these signals has a value, and returns it."""
        names = [one.key if isinstance(one, Child) else one for one in awaited]
        index: int = self._replay.step("first", {"do": "first", "of": names}, key=names)
        return awaited[index]

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """A strictly serializable transaction over the tables of this function and of those that it calls.

        It commits at the end of the block, and aborts on a `FinalError` or on an exception that the function
        catches. Any other exception is retried, and the transaction keeps its locks meanwhile. Inside another
        transaction, an abort undoes only the writes of this block.
        """
        replay = self._replay
        self._announce("transaction")
        replay.transactions += 1
        try:
            yield
        except BaseException:
            if not replay.transaction_cancelled:
                self._announce("abort")
            raise
        else:
            self._announce("commit")
        finally:
            replay.transactions -= 1
            if replay.transactions == 0:
                replay.transaction_cancelled = False

    @contextmanager
    def timeout(self, seconds: float) -> Iterator[None]:
        """Raises `TimedOutError` if the block still waits or performs an external step after this time."""
        block = self._blocks
        try:
            with self._block("timeout", seconds=seconds):
                yield
        except Deadline as deadline:
            if deadline.block != block:
                raise
            raise TimedOutError(deadline.unknown) from None

    @contextmanager
    def uninterrupted(self) -> Iterator[None]:
        """Defers cancellation and enclosing timeouts until the block ends."""
        with self._block("uninterrupted"):
            yield

    @contextmanager
    def _block(self, kind: str, **fields: float) -> Iterator[None]:
        self._announce(kind, **fields)
        self._blocks += 1
        try:
            yield
        finally:
            self._blocks -= 1
            self._announce("end")

    def _announce(self, kind: str, **fields: float) -> None:
        self._replay.step(kind, {"do": kind, **fields}, waits=False)


def execute(function: Function[Any, Any], key: str, argument: Any, replay: Replay) -> str | None:
    """Runs a function for one request."""

    def body() -> Any:
        try:
            return function(Context(key, replay), argument)
        except Deadline:
            raise ReplayError("the run recorded a timeout, and the function now has none there") from None

    return replay.execute(body)


class Child(Generic[R]):
    """A run that this run has spawned."""

    def __init__(self, key: str, replay: Replay) -> None:
        self.key = key
        """The key by which clients signal or cancel the child."""
        self._replay = replay

    def join(self) -> R:
        """Waits for the child's result."""
        return cast(R, self._replay.step("join", {"do": "join", "run": self.key}, key=self.key))

    def cancel(self) -> R | None:
        """Cancels the child and waits for its end. Returns its result, if it has one anyway."""
        return cast("R | None", self._replay.step("cancel", {"do": "cancel", "run": self.key}, key=self.key))


class Table(Generic[V]):
    """Rows of JSON values by key. Each access is one atomic step. None stands for an absent row."""

    # Without this, Python would iterate by reading the keys 0, 1, 2 and so on.
    __iter__ = None

    def __init__(self, name: str, replay: Replay) -> None:
        self._name = name
        self._replay = replay

    @overload
    def get(self, key: str | int) -> V | None: ...
    @overload
    def get(self, key: str | int, default: V) -> V: ...
    def get(self, key: str | int, default: V | None = None) -> V | None:
        """Reads a row."""
        value: V | None = self._step("get", key)
        return default if value is None else value

    def add(self, key: str | int, amount: int) -> int:
        """Adds to a 64-bit integer, which starts at 0 and saturates. Returns the sum."""
        return cast(int, self._step("add", key, amount=amount))

    def replace(self, key: str | int, expected: V | None, value: V | None) -> bool:
        """Writes a row if it has the expected value. Returns whether it had."""
        return cast(bool, self._step("replace", key, expected=expected, value=value))

    def __getitem__(self, key: str | int) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: str | int) -> bool:
        return self.get(key) is not None

    def __setitem__(self, key: str | int, value: V) -> None:
        self._step("put", key, value=value)

    def __delitem__(self, key: str | int) -> None:
        self._step("put", key, value=None)

    def _step(self, kind: str, key: str | int, **fields: Any) -> Any:
        if not isinstance(key, str | int):
            raise TypeError(f"a row's key must be a str or an int, not {type(key).__name__}")
        command = {"do": kind, "table": self._name, "key": key, **fields}
        return self._replay.step(f"{kind} {self._name}", command, key=key, waits=kind != "put")
