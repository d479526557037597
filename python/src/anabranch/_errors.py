"""The exceptions that users raise or catch."""


class FinalError(Exception):
    """An error that is recorded instead of retried.

    It ends the external step or the function that raises it, and is raised again in the caller or the
    client. Only its message is kept, so callers cannot catch a subclass.
    """


class Cancelled(BaseException):
    """Raised in place of a step when the run, or a child that it awaits, is cancelled.

    Like `asyncio.CancelledError`, it is not caught by `except Exception`.
    """


class TimedOutError(Exception):
    """Raised by a `Context.timeout` block whose time has run out."""

    def __init__(self, unknown: str | None) -> None:
        super().__init__("the time limit has ended")
        self.unknown = unknown
        """The idempotency key of the external step that was abandoned, which may still take effect."""


class RunCancelledError(Exception):
    """The run that a client awaits ended without a result."""


class ServiceError(Exception):
    """A service refused a request, or stayed unavailable. No response counts as status 504."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(f"{status}: {reason}")
        self.status = status
