"""External steps, and their retry policies."""

import asyncio
import json
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from ._codecs import Codec
from ._errors import FinalError, StepFailedError, UnrecordableError
from ._failures import UNRECORDABLE, printable, record_of
from ._json import dumps, seconds_of
from ._replay import Deadline, Replay, value_of
from ._request import Record
from ._types import decode, encode

# An exception's message may quote a whole response.
REASON_CHARACTERS = 2000


@dataclass(frozen=True)
class Retry:
    """Limits how often an external step is attempted. Afterwards the step raises `StepFailedError`.

    The first pause is `delay`, and each is `factor` times the last, up to `max_delay`. An exception that is no
    instance of `on` ends the step at once. An attempt without a response, as after a crash, is not counted.
    """

    attempts: int = 3
    delay: float | timedelta = 1
    factor: float = 2
    max_delay: float | timedelta = 3600
    on: type[Exception] | tuple[type[Exception], ...] = Exception

    def __post_init__(self) -> None:
        times = (seconds_of(self.delay), seconds_of(self.max_delay))
        if not (self.attempts >= 1 and self.factor >= 1 and all(0 <= time < math.inf for time in times)):
            raise ValueError("`attempts` and `factor` must be at least 1, and delays finite and not negative")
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

    @contextmanager
    def performing(self) -> Iterator[None]:
        replay = self._replay
        replay.is_performing = replay.has_attempted_effect = True
        try:
            yield
        except FinalError as error:
            self._set_error(error)
        except asyncio.CancelledError:
            advice = "a replay would not repeat that, so use `ctx.timeout`, or a limit inside the action"
            replay.suspend(RuntimeError(f"asyncio cancelled the step `{self._name}` from outside: {advice}"))
        except (Exception, SystemExit) as error:  # noqa: BLE001
            if self._retry is None:
                # The function must not catch an error that a retry would not repeat.
                replay.suspend(error)
            self._apply_policy(self._retry, error)
        finally:
            replay.is_performing = False

    def set_result(self, value: Any) -> None:
        try:
            record = f'{{"step":{self._label},"value":{encode(self._codec, value)}}}'
            self._set(record)
        except UnrecordableError as error:
            self._set_unrecordable("result", error)

    def result(self) -> Any:
        """The first execution sees exactly what a replay will see."""
        replay, name = self._replay, self._name
        if self._record is None:
            try:
                self._record = replay.step(name, lambda: dumps({"do": "run", "step": name}))
            except Deadline as deadline:
                deadline.unknown = deadline.unknown and (self._kept_key or deadline.unknown)
                raise
        else:
            replay.count_performed()
        return decode(self._codec, value_of(self._record), f"the result of `{name}`")

    def _apply_policy(self, retry: Retry, error: BaseException) -> None:
        attempt = self._replay.request.failed + 1
        reason = printable(str(error))[:REASON_CHARACTERS]
        failure = StepFailedError(self._name, attempt, type(error).__name__, reason)
        self._replay.failed_attempt = error
        if attempt >= retry.attempts or not isinstance(error, retry.on):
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
