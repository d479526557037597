"""The exceptions that users raise or catch."""

from __future__ import annotations

from contextvars import ContextVar
from weakref import WeakValueDictionary

# The subclasses of `FinalError`, by `class_name`.
CLASSES: WeakValueDictionary[str, type[FinalError]] = WeakValueDictionary()
# Those that the current execution has defined. Each replay defines a function's local classes again.
LOCAL_CLASSES: ContextVar[dict[str, type[FinalError]]] = ContextVar("anabranch_local_classes")


def class_name(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def members(error: BaseException) -> list[BaseException]:
    """The exceptions in a group and its nested groups, or else the exception itself."""
    # By name, because Python 3.10 has groups only through a backport.
    if any(cls.__name__ == "BaseExceptionGroup" for cls in type(error).__mro__):
        return [member for inner in error.exceptions for member in members(inner)]  # type: ignore[attr-defined]
    return [error]


class FinalError(Exception):
    """An error that is recorded instead of retried.

    It ends the external step or the function that raises it, and is raised again in the caller or the
    client. A subclass keeps its class and its attributes. A process that has not imported the subclass gets
    the nearest base class that it has.
    """

    def __init_subclass__(cls, **options: object) -> None:
        super().__init_subclass__(**options)
        CLASSES[class_name(cls)] = LOCAL_CLASSES.get({})[class_name(cls)] = cls


class StepFailedError(FinalError):
    """Raised by a step whose retry policy has given up. The message has the last error."""

    def __init__(self, step: str, attempts: int, kind: str, reason: str) -> None:
        super().__init__(f"`{step}` failed in attempt {attempts}: {kind}: {reason}")
        self.step = step
        self.attempts = attempts
        self.kind = kind
        """The name of the last error's class."""
        self.reason = reason
        """The last error's message."""


class UnrecordableError(TypeError, ValueError):
    """A value is not JSON, does not have its declared type, or is too large.

    An external step that returns such a value records this error, so its effect is not repeated.
    """


class DecodeError(TypeError, ValueError):
    """A recorded value does not have the type that the function declares."""


class Cancelled(BaseException):
    """Raised in place of a step when the run, or a child that it awaits, is cancelled.

    Like `asyncio.CancelledError`, it is not caught by `except Exception`.
    """


class TimedOutError(Exception):
    """Raised by a `timeout` block or a signal whose time has run out. If uncaught, it is a final error."""

    def __init__(self, unknown: str | None, message: str = "the time limit has ended") -> None:
        super().__init__(message)
        self.unknown = unknown
        """The idempotency key of the external step that was abandoned, which may still take effect."""


class RunCancelledError(Exception):
    """The run that a client awaits ended without a result."""


class ServiceError(Exception):
    """A service refused a request, or stayed unavailable. No response counts as status 504."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(f"{status}: {reason}")
        self.status = status
