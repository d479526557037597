"""One execution of a function: replays recorded steps, and collects the commands that follow.

`docs/workflows-protocol.md` specifies the messages.
"""

import asyncio
import marshal
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import get_ident
from typing import Any, NoReturn

from ._conversion import Rules
from ._errors import (
    LOCAL_CLASSES,
    Cancelled,
    DecodeError,
    FinalError,
    TimedOutError,
    UnrecordableError,
    members,
)
from ._failures import error_of, record_of
from ._json import CONTAINERS, dumps, fresh
from ._request import Record, Request
from ._response import Outbox
from ._rows import Rows
from ._suspension import Suspended, Suspension

# Writes a command as JSON. It is called only if the step is not recorded yet.
Command = Callable[[], str]

KEPT_KEY = "anabranch-key "
# One of these markers follows the first response of each run.
RULES = {"anabranch-typed": Rules(typed=True), "anabranch-untyped": Rules(typed=False)}
MARKERS = {rules: dumps({"do": "mark", "name": name}) for name, rules in RULES.items()}
CANCELLED = '{"do":"cancelled"}'
CONCURRENCY = "to work in parallel, start child runs with `ctx.spawn`, or do so inside one `ctx.run`"


class Deadline(BaseException):
    """Unwinds a function up to the `timeout` block whose time has run out."""

    def __init__(self, block: int, unknown: str | None) -> None:
        self.block = block
        self.unknown = unknown


class ReplayError(Exception):
    """The function no longer does what its run has recorded."""


def ungrouped(error: BaseException) -> BaseException:
    """A group that holds only the package's exceptions stands for the one that unwinds furthest."""
    errors, kinds = members(error), (Suspended, Cancelled, Deadline, FinalError, TimedOutError)
    if not all(isinstance(member, kinds) for member in errors):
        return error
    return next(member for kind in kinds for member in errors if isinstance(member, kind))


class Replay:
    """The state of one execution of a function, from its start until it returns or is suspended."""

    def __init__(self, request: Request, request_limit: int | None, rules: Rules) -> None:
        self.request = request
        self.rules = rules
        self.rows = Rows()
        self.abandon: Callable[[Replay], object] = lambda _: None
        """Responds, and blocks the thread of a function that will not stop."""
        self.outbox = Outbox(request.size, request_limit)
        self.failure: BaseException | None = None
        """Why the request fails, and will be retried."""
        self.failed_attempt: BaseException | None = None
        """An error that a retry policy has handled."""
        self.suspension: Suspension | None = None
        self.has_ended = False
        self.has_attempted_effect = False
        self.is_performing = False
        self.transactions = 0
        self.transaction_cancelled = False
        self._steps = deque(request.steps)
        self._taken = 0
        self._marks: dict[str, bool] = {}
        self._kept_keys: dict[str, str] = {}
        self.is_unpatched = False
        """Whether this is a trial of the code as it was before all markers."""
        self._thread: int | None = None
        self._task: object = None
        # The exception that left the function, and the one that was being handled at the last recorded step.
        self._escaped: Exception | None = None
        self._handled: BaseException | None = None
        self._cancels_after_step = False
        self._skip_marks()

    @property
    def is_replaying(self) -> bool:
        return not self.is_performing and (self.suspension is not None or self._taken < self.request.replayed)

    def step(self, label: str, command: Command, *, key: Any = None, waits: bool = True) -> Record:
        """Returns a step's record, or issues its command.

        Unless the step `waits` for a value, the function goes on. If the step is then interrupted, the
        service drops the commands after it.
        """
        self.check_running()
        if self._steps:
            return self._recorded(label, key)
        self._issue(f"the step `{label}`", command, needs_room=label not in ("end", "abort"))
        if waits or self.outbox.is_full:
            self.suspend()
        return {}

    def end_block(self) -> None:
        """The service needs `end` even if a cancellation was recorded in its place."""
        self.check_running()
        is_cancelled = self._is_cancelled_next()
        if is_cancelled:
            self._take()
        self.step("end", lambda: '{"do":"end"}', waits=False)
        if is_cancelled:
            raise Cancelled

    def mark(self, name: str) -> bool:
        """Whether the run has recorded this marker, or can record it now."""
        self.check_running()
        if name not in self._marks:
            # A step that the service has permitted was announced by code without the marker.
            is_announced = self.request.permitted_step is not None and self.outbox.is_empty
            self._marks[name] = not self._steps and not is_announced and not self.is_unpatched
            if self._marks[name]:
                self.step(f"patched {name}", lambda: dumps({"do": "mark", "name": name}), waits=False)
        return self._marks[name]

    def permit(self, name: str, *, must_be_named: bool) -> str | None:
        """The idempotency key of an external step, if this request may perform it now."""
        self.check_running()
        permitted = self.request.permitted_step
        is_permitted = permitted == name or permitted is None and not must_be_named
        if self._steps or not self.outbox.is_empty or not is_permitted or self.has_attempted_effect:
            return None
        return self.request.permit

    def keep_first_key(self, step: str) -> None:
        """Records that `step` has the idempotency key of the run's first request.

        Earlier code may have attempted the step in such a request. Later ones have another key for it.
        """
        self.outbox.commands.insert(
            0, dumps({"do": "mark", "name": f"{KEPT_KEY}{self.request.permit} {step}"})
        )

    def record_rules(self) -> None:
        """Marks a new run, unless it has nothing to replay. A performed step is recorded before the marker."""
        outbox = self.outbox
        if outbox.performed is not None or len(outbox.commands) > self.has_ended:
            outbox.commands.insert(0, MARKERS[self.rules])

    def kept_key(self, step: str) -> str | None:
        """The key from `keep_first_key`, for the first step with this name."""
        return self._kept_keys.pop(step, None)

    def count_performed(self) -> None:
        self._taken += 1

    def require(self, feature: str) -> None:
        if not self.request.revision:
            self.suspend(RuntimeError(f"{feature} needs a newer `anabranch workflows serve`"))

    def deliver_cancellation_like(self, trial: "Replay") -> None:
        """Raises `Cancelled` at the last step before the cancellation, if `trial` failed at that step.

        The failure would pass the function's `except Cancelled`, and no step would follow to raise that.
        """
        failure = trial._escaped
        self._cancels_after_step = isinstance(failure, UnrecordableError | DecodeError) or (
            failure is not None and failure is trial._handled
        )

    @contextmanager
    def executing(self, task: object = None) -> Iterator[None]:
        """Surrounds the function, and turns its exceptions into commands or a failure."""
        self._thread, self._task = get_ident(), task
        classes = LOCAL_CLASSES.set({})
        try:
            with self._ending():
                yield
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001
            if isinstance(error, Exception):
                self._escaped = error
            # A `finally` clause may trip over a function that was suspended halfway.
            if self.suspension is None:
                self.failure = error
        finally:
            LOCAL_CLASSES.reset(classes)
            self._thread = None
        if self.failure is not None:
            # A corrected function might not issue these commands. A performed step must be kept.
            self.outbox.commands.clear()

    def end(self, what: str, command: Command) -> None:
        """Issues the function's last command."""
        if self.suspension is not None:
            raise Suspended
        self.check_running()
        # A cancellation after the last step changes nothing.
        for record in self._steps:
            if "step" in record:
                raise ReplayError(f"the run recorded `{record['step']}`, and the function now ends before it")
        self._issue(what, command, needs_room=False)
        self.has_ended = True

    def check_running(self) -> None:
        if get_ident() != self._thread:
            if self._thread is None:
                raise RuntimeError("this context belongs to a request that has ended")
            why = f"the context was used from another thread, so its steps have no order; {CONCURRENCY}"
            self.refuse(RuntimeError(why))
        if self._task is not None and asyncio.current_task() is not self._task:
            why = f"the context was used from another task, so its steps have no order; {CONCURRENCY}"
            self.refuse(RuntimeError(why))
        if self.suspension is not None:
            fault = self.suspension.attempt_step()
            self._stop(fault)
            if self.suspension.is_looping:
                self.abandon(self)
            raise Suspended
        if self.is_performing:
            raise RuntimeError("an external step must not use the context")
        if self.transaction_cancelled:
            # The service has aborted the transaction, so this step would take effect outside it.
            raise Cancelled

    def refuse(self, error: Exception) -> NoReturn:
        """Fails the request, whether or not the function lets the error pass."""
        if not self._is_cancelled_next():
            self._stop(error)
        raise error

    def suspend(self, failure: BaseException | None = None) -> NoReturn:
        self._stop(failure)
        raise Suspended

    def _stop(self, failure: BaseException | None) -> None:
        self.failure = self.failure or failure
        self.suspension = self.suspension or Suspension()

    @contextmanager
    def _ending(self) -> Iterator[None]:
        try:
            yield
        except BaseException as raised:
            error = ungrouped(raised)
            if isinstance(error, FinalError):
                self._fail(record_of(error))
            elif isinstance(error, TimedOutError):
                self._fail({"error": f"TimedOutError: {error}"})
            elif isinstance(error, Deadline):
                raise ReplayError("the run recorded a timeout, and the function now has none there") from None
            elif isinstance(error, Cancelled) or (
                isinstance(error, Exception) and self.suspension is None and self._is_cancelled_next()
            ):
                self.end("the cancellation", lambda: CANCELLED)
            else:
                raise

    def _fail(self, record: Record) -> None:
        self.end("the final error", lambda: dumps({"do": "fail", **self.for_service(record)}))

    def for_service(self, record: Record) -> Record:
        """Leaves out what an older service would refuse."""
        return record if self.request.revision else {key: record[key] for key in record if key != "detail"}

    def _issue(self, what: str, command: Command, *, needs_room: bool) -> None:
        try:
            if needs_room and self.outbox.is_empty:
                self.outbox.check_history()
            is_added = not (needs_room and self.outbox.is_full) and self.outbox.add(command())
        except UnrecordableError as error:
            if self._is_cancelled_next():
                # The result cannot be recorded, and no step is left to deliver the cancellation.
                self.outbox.add(CANCELLED)
                return
            # The function must not catch this: a replay, which builds no command, would not repeat it.
            failure = UnrecordableError(f"{what} cannot be recorded: {error}")
            self.suspend(failure.with_traceback(error.__traceback__))
        if not is_added:
            self.suspend()
        self._taken += 1

    def _recorded(self, label: str, key: Any) -> Record:
        self._cancel_if_next()
        record = self._take()
        if "timed_out" in record:
            raise Deadline(record["timed_out"], record["id"])
        if record["step"] != label or record.get("key") != key:
            was, now = _describe(record["step"], record.get("key")), _describe(label, key)
            self.suspend(ReplayError(f"the run recorded {was}, and the function now does {now}"))
        if self._cancels_after_step:
            self._cancel_if_next()
        if not self._steps:
            self._handled = sys.exc_info()[1]
        return record

    def _is_cancelled_next(self) -> bool:
        return bool(self._steps) and "cancelled" in self._steps[0]

    def _cancel_if_next(self) -> None:
        if self._is_cancelled_next():
            self._take()
            self._cancels_after_step = False
            self.transaction_cancelled = self.transactions > 0
            raise Cancelled

    def _take(self) -> Record:
        record = self._steps.popleft()
        self._taken += 1
        self._skip_marks()
        return record

    def _skip_marks(self) -> None:
        """A marker is no step, so the function may stop asking for it."""
        while self._steps and "mark" in self._steps[0]:
            name = self._steps.popleft()["mark"]
            self._marks[name] = True
            if name.startswith(KEPT_KEY):
                key, _, step = name.removeprefix(KEPT_KEY).partition(" ")
                self._kept_keys[step] = key
            self._taken += 1


def value_of(record: Record) -> Any:
    """A copy of the step's value. Raises its error."""
    if "error" in record:
        raise error_of(record)
    if type(value := record["value"]) not in CONTAINERS:
        return value
    if "marshalled" in record:
        return marshal.loads(record["marshalled"])
    # Each later request replays a cached record, and `marshal` copies several times faster than `fresh`.
    copy = fresh(value)
    record["marshalled"] = marshal.dumps(copy)
    return copy


def _describe(label: str, key: Any) -> str:
    return f"`{label}`" if key is None else f"`{label}` of {key!r}"
