"""What an `async def` function can do: the steps of `Context`, each awaited before the next."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import timedelta
from typing import Any, Generic, NoReturn, TypeVar, overload

from ._context import BaseChild, BaseContext, Child, Context
from ._effect import Retry
from ._function import Function
from ._host import Host, contained
from ._replay import CONCURRENCY, Replay
from ._suspension import park
from ._table import Table

A = TypeVar("A")
R = TypeVar("R")
V = TypeVar("V")
Awaited = TypeVar("Awaited", bound="AsyncChild[Any] | str")
Step = Coroutine[Any, Any, R]


class AsyncContext(BaseContext):
    """The context of an `async def` function. `Context` describes the methods.

    Only the function's own task may use it, for one step at a time.

    Steps in `asyncio.gather` are refused. Open blocks with `async with`, write rows with `put` and
    `delete`, and use `timeout` instead of `asyncio.timeout`. An exception group of only the package's
    exceptions acts as they do; to catch one, use `except*`. The function runs on the server's asyncio loop,
    or else on one that the package starts.
    """

    def __init__(self, replay: Replay, host: Host) -> None:
        super().__init__(replay, host)
        self._steps = Context(replay, host)
        # The step that was created and has not started, with its name.
        self._pending: tuple[str, Step[Any]] | None = None

    @overload
    def run(
        self, name: str, action: Callable[[str], Any], *, type: type[R], retry: Retry | None = None
    ) -> Step[R]: ...
    @overload
    def run(
        self,
        name: str,
        action: Callable[[str], Awaitable[R]],
        *,
        type: Any = None,
        retry: Retry | None = None,
    ) -> Step[R]: ...
    @overload
    def run(
        self, name: str, action: Callable[[str], R], *, type: Any = None, retry: Retry | None = None
    ) -> Step[R]: ...
    def run(
        self, name: str, action: Callable[[str], Any], *, type: Any = None, retry: Retry | None = None
    ) -> Step[Any]:
        """An action that is no `async def` is called in a thread. If it returns an awaitable, that is awaited."""

        async def step() -> Any:
            await self._start()
            effect = self._effect(name, action, type, retry)
            if effect.key is not None:
                with effect.performing():
                    effect.set_result(await self._perform(action, effect.key))
            return effect.result()

        return self._begin(name, step)

    @overload
    def table(self, name: str, *, type: type[V]) -> AsyncTable[V]: ...
    @overload
    def table(self, name: str, *, type: Any = None) -> AsyncTable[Any]: ...
    def table(self, name: str, *, type: Any = None) -> AsyncTable[Any]:
        return AsyncTable(self, self._steps.table(name, type=type))

    def sleep(self, seconds: float | timedelta) -> Step[None]:
        return self._step("sleep", lambda: self._steps.sleep(seconds))

    def signal(
        self,
        name: str,
        *,
        timeout: float | timedelta | None = None,
        default: Any = ...,
        repeat: bool = False,
        type: Any = None,
    ) -> Step[Any]:
        return self._step(
            "signal",
            lambda: self._steps.signal(name, timeout=timeout, default=default, repeat=repeat, type=type),
        )

    @overload
    def call(self, function: Function[A, R], argument: A) -> Step[R]: ...
    @overload
    def call(self, function: Function[Any, Any] | str, argument: Any = None, *, type: type[R]) -> Step[R]: ...
    @overload
    def call(self, function: str, argument: Any = None, *, type: Any = None) -> Step[Any]: ...
    def call(self, function: Any, argument: Any = None, *, type: Any = None) -> Step[Any]:
        return self._step("call", lambda: self._steps.call(function, argument, type=type))

    @overload
    def spawn(self, function: Function[A, R], argument: A) -> Step[AsyncChild[R]]: ...
    @overload
    def spawn(
        self, function: Function[Any, Any] | str, argument: Any = None, *, type: type[R]
    ) -> Step[AsyncChild[R]]: ...
    @overload
    def spawn(self, function: str, argument: Any = None, *, type: Any = None) -> Step[AsyncChild[Any]]: ...
    def spawn(self, function: Any, argument: Any = None, *, type: Any = None) -> Step[AsyncChild[Any]]:
        return self._step("spawn", lambda: AsyncChild(self, self._steps.spawn(function, argument, type=type)))

    @overload
    def first(self, *awaited: Awaited, repeat: bool = False) -> Step[Awaited]: ...
    @overload
    def first(self, awaited: Sequence[Awaited], /, *, repeat: bool = False) -> Step[Awaited]: ...
    def first(self, *awaited: Any, repeat: bool = False) -> Step[Any]:
        return self._step("first", lambda: self._steps.first(*awaited, repeat=repeat))

    def transaction(self) -> AbstractAsyncContextManager[None]:
        return _Block(self, self._steps.transaction())

    def timeout(self, seconds: float | timedelta) -> AbstractAsyncContextManager[None]:
        return _Block(self, self._steps.timeout(seconds))

    def uninterrupted(self) -> AbstractAsyncContextManager[None]:
        return _Block(self, self._steps.uninterrupted())

    async def _perform(self, action: Callable[[str], Any], key: str) -> Any:
        """In a task of its own, so that the action's cancellation differs from the function's."""

        def call() -> Any:
            try:
                return action(key)
            except StopIteration as error:
                # A future cannot carry this exception.
                raise RuntimeError("the action raised StopIteration") from error

        async def perform() -> Any:
            if inspect.iscoroutinefunction(action):
                return await action(key)
            value = await asyncio.wrap_future(self._host.threads.submit(call))
            return await value if inspect.isawaitable(value) else value

        task = asyncio.create_task(contained(perform()))
        try:
            await asyncio.wait([task])
        finally:
            task.cancel()
        if task.cancelled():
            raise RuntimeError("the action raised asyncio.CancelledError")
        return task.result()

    def _step(self, name: str, take: Callable[[], R]) -> Step[R]:
        async def step() -> R:
            await self._start()
            return take()

        return self._begin(name, step)

    async def _start(self) -> None:
        self._pending = None
        if self._replay.suspension is not None and self._replay.suspension.is_looping:
            await park()

    def _begin(self, name: str, step: Callable[[], Step[R]]) -> Step[R]:
        self._check_awaited()
        coroutine = step()
        self._pending = (name, coroutine)
        return coroutine

    def _check_awaited(self) -> None:
        """A step that is not awaited at once would be skipped, or taken in another order on replay."""
        if self._pending is not None:
            (name, coroutine), self._pending = self._pending, None
            coroutine.close()
            why = f"the step `{name}` was not awaited before the function went on; {CONCURRENCY}"
            self._replay.refuse(RuntimeError(why))


class _Block(AbstractAsyncContextManager[None]):
    def __init__(self, ctx: AsyncContext, block: AbstractContextManager[None]) -> None:
        self._ctx = ctx
        self._block = block

    async def __aenter__(self) -> None:
        self._ctx._check_awaited()
        await self._ctx._start()
        self._block.__enter__()

    async def __aexit__(self, *exception: Any) -> bool | None:  # noqa: PYI036
        try:
            self._ctx._check_awaited()
        finally:
            is_handled = self._block.__exit__(*exception)
        return is_handled

    def __enter__(self, *_: object) -> NoReturn:
        raise TypeError("an async function opens a block with `async with`")

    __exit__ = __enter__


class AsyncChild(BaseChild, Generic[R]):
    """A run that an `async def` function has spawned. `Child` describes the methods."""

    def __init__(self, ctx: AsyncContext, child: Child[R]) -> None:
        super().__init__(child.key)
        self._ctx = ctx
        self._child = child

    def join(self) -> Step[R]:
        return self._ctx._step("join", self._child.join)

    def cancel(self) -> Step[R | None]:
        return self._ctx._step("cancel", self._child.cancel)


class AsyncTable(Generic[V]):
    """A table in an `async def` function. `Table` describes the methods."""

    def __init__(self, ctx: AsyncContext, table: Table[V]) -> None:
        self._ctx = ctx
        self._table = table

    @overload
    def get(self, key: str | int) -> Step[V | None]: ...
    @overload
    def get(self, key: str | int, default: V) -> Step[V]: ...
    def get(self, key: str | int, default: Any = None) -> Step[Any]:
        return self._ctx._step("get", lambda: self._table.get(key, default))

    def put(self, key: str | int, value: V) -> Step[None]:
        return self._ctx._step("put", lambda: self._table.__setitem__(key, value))

    def delete(self, key: str | int) -> Step[None]:
        return self._ctx._step("delete", lambda: self._table.__delitem__(key))

    def add(self, key: str | int, amount: int) -> Step[int]:
        return self._ctx._step("add", lambda: self._table.add(key, amount))

    def replace(self, key: str | int, expected: V | None, value: V | None) -> Step[bool]:
        return self._ctx._step("replace", lambda: self._table.replace(key, expected, value))

    def __getitem__(self, *_: object) -> NoReturn:
        raise TypeError("an async function awaits a table's methods `get`, `put` and `delete`")

    __setitem__ = __delitem__ = __contains__ = __getitem__
