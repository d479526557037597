"""External steps, and their retry policies."""

import asyncio
import json
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from ._conversion import Codec
from ._errors import FinalError, StepFailedError, UnrecordableError, members
from ._failures import UNRECORDABLE, printable, record_of
from ._json import dumps, seconds_of
from ._replay import Deadline, Replay, ungrouped, value_of
from ._request import Record

# An exception's message may quote a whole response.
REASON_CHARACTERS = 2000
NO_RESPONSE = "the last attempt had no response, and may have had its effect"


@dataclass(frozen=True)
class Retry:
    """Limits how often an external step is attempted. Afterwards the step raises `StepFailedError`.

    The first pause is `delay`, and each is `factor` times the last, up to `max_delay`. An exception that is no
    instance of `on` ends the step at once. An attempt that gets no response in time counts too.
    """

    attempts: int = 3
    delay: float | timedelta = 1
    factor: float = 2
    max_delay: float | timedelta = 3600
    on: type[Exception] | tuple[type[Exception], ...] = Exception

    def __post_init__(self) -> None:
        times = (seconds_of(self.delay), seconds_of(self.max_delay))
        if not (
            self.attempts >= 1 and 1 <= self.factor < math.inf and all(0 <= time < math.inf for time in times)
        ):
            raise ValueError(
                "`attempts` and `factor` must be at least 1, delays not negative, and all finite"
            )
        classes = self.on if isinstance(self.on, tuple) else (self.on,)
        if not all(isinstance(cls, type) and issubclass(cls, Exception) for cls in classes):
            raise TypeError("`on` takes an exception class, or a tuple of them")

    def _pause(self, attempt: int) -> float:
        longest = seconds_of(self.max_delay)
        try:
            return min(seconds_of(self.delay) * float(self.factor) ** (attempt - 1), longest)
        except OverflowError:
            return longest


class Effect:
    """One `ctx.run`. If it has a `key`, the caller performs the action inside `performing`."""

    def __init__(self, replay: Replay, name: str, codec: Codec, retry: Retry | None) -> None:
        if retry is not None:
            if not isinstance(retry, Retry):
                raise TypeError("`retry` takes a policy, such as `Retry(attempts=3)`")
            replay.require("a retry policy")
        self._replay = replay
        self._name = name
        self._codec = codec
        self._retry = retry
        self._record: Record | None = None
        # The service counts attempts only of a step that it knows.
        self.key = replay.permit(name, must_be_named=retry is not None)
        self._kept_key = replay.kept_key(name)
        if self.key is not None:
            self.key = self._kept_key or self.key
            # A step whose name cannot be recorded must not be performed.
            self._label = dumps(name)
            # An attempt that had a response would have recorded the end of the policy.
            if retry is not None and (failed := replay.request.failed) >= retry.attempts:
                self.key = None
                self._set_error(StepFailedError(name, failed, "TimeoutError", NO_RESPONSE))

    @contextmanager
    def performing(self) -> Iterator[None]:
        replay = self._replay
        replay.is_performing = replay.has_attempted_effect = True
        try:
            yield
        except asyncio.CancelledError:
            advice = "a replay would not repeat that, so use `ctx.timeout`, or a limit inside the action"
            replay.suspend(RuntimeError(f"asyncio cancelled the step `{self._name}` from outside: {advice}"))
        except BaseException as raised:
            error = ungrouped(raised)
            if isinstance(error, FinalError):
                self._set_error(error)
            elif not all(isinstance(member, Exception | SystemExit) for member in members(error)):
                raise
            elif self._retry is None:
                # The function must not catch an error that a retry would not repeat.
                replay.suspend(error)
            else:
                self._apply_policy(self._retry, error)
        finally:
            replay.is_performing = False

    def set_result(self, value: Any) -> None:
        try:
            record = f'{{"step":{self._label},"value":{self._codec.encode(value)}}}'
            self._set(record)
        except UnrecordableError as error:
            self._set_unrecordable("result", error)

    def result(self) -> Any:
        """The first execution sees exactly what a replay will see."""
        replay, name = self._replay, self._name
        if self._record is None:
            try:
                self._record = replay.step(name, self._announcement)
            except Deadline as deadline:
                deadline.unknown = deadline.unknown and (self._kept_key or deadline.unknown)
                raise
        else:
            replay.count_performed()
        return self._codec.decode(value_of(self._record), f"the result of `{name}`")

    def _announcement(self) -> str:
        command: Record = {"do": "run", "step": self._name}
        if (retry := self._retry) is not None and self._replay.request.revision >= 2:
            delay, longest = seconds_of(retry.delay), seconds_of(retry.max_delay)
            command["retry"] = {"delay": delay, "factor": retry.factor, "max_delay": longest}
        return dumps(command)

    def _apply_policy(self, retry: Retry, error: BaseException) -> None:
        attempt = self._replay.request.failed + 1
        self._replay.failed_attempt = error
        # A group is retried if all of its members are.
        errors = [] if isinstance(error, retry.on) else members(error)
        refused = next((member for member in errors if not isinstance(member, retry.on)), None)
        cause = members(error)[0] if refused is None else refused
        reason = printable(str(cause))[:REASON_CHARACTERS]
        failure = StepFailedError(self._name, attempt, type(cause).__name__, reason)
        if attempt >= retry.attempts or refused is not None:
            self._set_error(failure)
            return
        record = {"step": self._name, "error": str(failure), "retry": retry._pause(attempt)}
        self._replay.outbox.performed = dumps(record)
        self._replay.suspend()

    def _set_error(self, failure: FinalError) -> None:
        try:
            self._set(dumps({"step": self._name, **self._replay.for_service(record_of(failure))}))
        except UnrecordableError as error:
            self._set_unrecordable("error", error)

    def _set_unrecordable(self, what: str, error: UnrecordableError) -> None:
        reason = printable(str(error))[:REASON_CHARACTERS]
        message = f"the step `{self._name}` was performed, and its {what} cannot be recorded: {reason}"
        self._record = self._replay.for_service(
            {"step": self._name, "error": message, "detail": UNRECORDABLE}
        )
        self._replay.outbox.performed = dumps(self._record)

    def _set(self, record: str) -> None:
        self._replay.outbox.set_performed(record)
        self._record = json.loads(record)
