"""Raises exceptions inside a function's own code, through `sys.settrace`.

Python has no other way to do that. It is used only for a function that is already faulty: one that fails
while its run is being cancelled, or one that swallows its suspension. A debugger's tracing is paused meanwhile.
"""

from __future__ import annotations

import sys
import threading
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from traceback import walk_tb
from types import FrameType
from typing import Any

JUMPS = 8

Observer = Callable[[FrameType, str, Any], None]

# Gives the observer of a new frame. Async functions share a thread, and each has its own value.
_choose: ContextVar[Callable[[FrameType], Observer | None] | None] = ContextVar(
    "anabranch_trace", default=None
)


class _Thread(threading.local):
    users = 0
    previous: Any = None


_thread = _Thread()


def _on_call(frame: FrameType, _event: str, _argument: Any) -> Any:
    choose = _choose.get()
    observer = choose and choose(frame)
    return observer and _tracer(observer, _resume)


def _tracer(observer: Observer, after: Callable[[], None]) -> Any:
    """When an observer raises, CPython stops tracing and drops the frame's tracer. That calls `after`."""
    tracer = partial(observer)
    weakref.finalize(tracer, after).atexit = False
    return tracer


def _resume() -> None:
    if _thread.users and sys.gettrace() is None:
        sys.settrace(_on_call)


@contextmanager
def _tracing() -> Iterator[None]:
    if not _thread.users:
        _thread.previous = sys.gettrace()
    _thread.users += 1
    sys.settrace(_on_call)
    try:
        yield
    finally:
        _thread.users -= 1
        if not _thread.users:
            sys.settrace(_thread.previous)


@contextmanager
def replacing(failure: BaseException, replace: Callable[[], None]) -> Iterator[None]:
    """Calls `replace`, which may raise, wherever an exception is raised as `failure` was."""
    lines = {(frame.f_code, line) for frame, line in walk_tb(failure.__traceback__)}
    codes, kind = {code for code, _ in lines}, type(failure).__qualname__

    def observe(frame: FrameType, event: str, argument: Any) -> None:
        if (
            event == "exception"
            and argument[0].__qualname__ == kind
            and (frame.f_code, frame.f_lineno) in lines
        ):
            replace()

    token = _choose.set(lambda frame: observe if frame.f_code in codes else None)
    try:
        with _tracing():
            yield
    finally:
        _choose.reset(token)


@contextmanager
def leaving_loops(frames: list[FrameType], exception: type[BaseException]) -> Iterator[None]:
    """Raises `exception` whenever one of these frames jumps back, which is outside the `try` in a loop.

    That lets cleanup code run. A frame that survives it gets the exception on every line, even in handlers.
    """
    raised: Counter[FrameType] = Counter()
    positions = {frame: frame.f_lasti for frame in frames}

    def observe(frame: FrameType, event: str, _argument: Any) -> None:
        if event == "line" and frame in positions:
            previous, positions[frame] = positions[frame], frame.f_lasti
            if frame.f_lasti <= previous or raised[frame] > JUMPS:
                raised[frame] += 1
                raise exception

    def watch(frame: FrameType) -> None:
        if frame in positions:
            frame.f_trace = _tracer(observe, partial(watch, frame))
            _resume()

    with _tracing():
        for frame in frames:
            watch(frame)
        try:
            yield
        finally:
            positions.clear()
            for frame in frames:
                frame.f_trace = None
