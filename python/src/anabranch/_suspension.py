"""Stops a function that cannot go on in this request, even if it catches every exception."""

import sys
from contextlib import ExitStack
from time import monotonic
from traceback import walk_stack
from types import FrameType
from typing import NoReturn

from ._tracing import leaving_loops

# Cleanup code may attempt many steps while the suspension passes. Beyond these limits it is a loop.
CLEANUP_STEPS = 10_000
CLEANUP_SECONDS = 2


class Suspended(BaseException):
    """Unwinds a function that cannot go on in this request."""


class Suspension:
    """The suspension of one execution, whose outermost frame is called by `root`."""

    def __init__(self, root: FrameType, cleanup: ExitStack) -> None:
        self.swallowed_at: str | None = None
        """The file and line of the step that the function attempted after it had caught `Suspended`."""
        self._root = root
        self._cleanup = cleanup
        self._began = monotonic()
        self._steps = 0

    def repeat(self) -> NoReturn:
        """Answers a step that the function attempts although it is suspended."""
        self._steps += 1
        is_slow = self._steps > 2 and monotonic() - self._began > CLEANUP_SECONDS
        if not _is_passing() or is_slow or self._steps > CLEANUP_STEPS:
            self._force()
        raise Suspended

    def _force(self) -> None:
        frames = []
        for frame, line in walk_stack(sys._getframe()):
            if frame is self._root:
                break
            if frame.f_globals.get("__package__") != __package__:
                frames.append(frame)
                if self.swallowed_at is None and frame.f_globals.get("__name__") != "contextlib":
                    self.swallowed_at = f"{frame.f_code.co_filename}:{line}"
        self._cleanup.close()
        self._cleanup.enter_context(leaving_loops(frames, Suspended))


def _is_passing() -> bool:
    """Whether the caller is a `finally` clause or a handler through which `Suspended` is passing."""
    error = sys.exc_info()[1]
    while error is not None and not isinstance(error, Suspended):
        error = error.__context__
    return error is not None
