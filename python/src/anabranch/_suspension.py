"""Unwinds a function that cannot go on in this request, and notices if it swallows that."""

import sys
import types
from collections.abc import Coroutine, Generator
from time import monotonic
from traceback import walk_stack
from typing import Any

from ._errors import members

# A function may attempt many steps while it is unwound. Beyond these limits it is in a loop.
CLEANUP_STEPS = 10_000
CLEANUP_SECONDS = 10

# Dropping a coroutine would resume its loop.
_parked: list[object] = []


class Suspended(BaseException):
    """Unwinds a function that cannot go on in this request."""


class Suspension:
    def __init__(self) -> None:
        self.is_looping = False
        self._began = monotonic()
        self._steps = 0

    def attempt_step(self) -> Exception | None:
        """Counts a step that the function attempts although it is suspended. Returns the fault, if it is one."""
        self._steps += 1
        is_slow = self._steps > 2 and monotonic() - self._began > CLEANUP_SECONDS
        self.is_looping = is_slow or self._steps > CLEANUP_STEPS
        if _is_passing() and not self.is_looping:
            return None
        place = next(
            f"{frame.f_code.co_filename}:{line}"
            for frame, line in walk_stack(sys._getframe())
            if frame.f_globals.get("__name__", "").partition(".")[0] not in ("anabranch", "contextlib")
        )
        return RuntimeError(
            f"the function swallowed the exception that suspends it, and went on to the step at {place}: "
            "catch `Exception` instead of everything"
        )


def _is_passing() -> bool:
    """Whether the caller is a `finally` clause or a handler through which `Suspended` is passing."""
    error = sys.exc_info()[1]
    while error is not None and not any(isinstance(member, Suspended) for member in members(error)):
        error = error.__context__
    return error is not None


@types.coroutine
def park() -> Generator[Any, None, None]:
    """Never returns to an async function that runs under `until_parked`."""
    yield _parked


@types.coroutine
def until_parked(coroutine: Coroutine[Any, Any, Any]) -> Generator[Any, Any, Any]:
    """Awaits the coroutine. Raises `Suspended` if it parks, which no handler inside it can see."""
    resume: Any = coroutine.send
    value = None
    while True:
        try:
            awaited = resume(value)
        except StopIteration as stop:
            return stop.value
        if awaited is _parked:
            _parked.append(coroutine)
            raise Suspended
        try:
            resume, value = coroutine.send, (yield awaited)
        except BaseException as error:  # noqa: BLE001
            resume, value = coroutine.throw, error
