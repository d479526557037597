"""One request of the function protocol: replays recorded steps, and collects the commands that follow.

`docs/workflows-protocol.md` specifies the messages.
"""

import json
from collections import deque
from collections.abc import Callable
from typing import Any, NoReturn

from ._errors import Cancelled, FinalError

# A response is sent once its commands have this many characters, even if the function could go on.
BATCH = 1 << 16


class Suspended(BaseException):
    """Unwinds a function that cannot go on in this request."""


class Deadline(BaseException):
    """Unwinds a function up to the `timeout` block whose time has run out."""

    def __init__(self, block: int, unknown: str | None) -> None:
        self.block = block
        self.unknown = unknown


class ReplayError(Exception):
    """The function no longer does what its run has recorded."""


def dumps(value: object) -> str:
    return json.dumps(value, allow_nan=False, separators=(",", ":"))


def loads(text: str | bytes) -> Any:
    """Sorts the keys of objects: the service does not keep their order, and a function may iterate over them."""
    return json.loads(text, object_hook=lambda fields: dict(sorted(fields.items())))


class Replay:
    """The state of one execution of a function, from its start until it returns or is suspended."""

    def __init__(self, steps: list[dict[str, Any]], permit: str | None, permitted_step: str | None) -> None:
        self._steps = deque(steps)
        self._permit = permit
        self._permitted_step = permitted_step
        self._performing = False
        # Serialised at once, because the function may change a value after passing it.
        self._performed = "null"
        self._commands: list[str] = []
        self._size = 0
        # The function can swallow `Suspended`, so the reason to stop is also kept here.
        self._suspended = False
        self.failure: Exception | None = None
        self.transactions = 0
        self.transaction_cancelled = False

    def step(self, label: str, command: dict[str, Any], *, key: Any = None, waits: bool = True) -> Any:
        """Returns a step's recorded value, or issues its command.

        Unless the step `waits` for a value, the function goes on. If the step is then interrupted, the
        service drops the commands after it.
        """
        self._check_running()
        if self._steps:
            return self._recorded(label, key)
        self._commands.append(dumps(command))
        self._size += len(self._commands[-1])
        if waits or self._size > BATCH:
            self._suspend()
        return None

    def effect(self, name: str, action: Callable[[str], Any]) -> Any:
        """Returns an external step's recorded value, performs the step, or asks for permission to."""
        self._check_running()
        permit = self._permit
        if self._steps or self._commands or permit is None or self._permitted_step not in (None, name):
            return self.step(name, {"do": "run", "step": name})
        self._permit, self._performing = None, True
        try:
            self._performed = dumps({"step": name, "value": action(permit)})
        except FinalError as error:
            self._performed = dumps({"step": name, "error": str(error)})
        except Exception as error:  # noqa: BLE001
            # The function must not catch an error that a retry would not repeat.
            self._suspend(error)
        finally:
            self._performing = False
        # The first execution sees exactly what a replay will see.
        return _value(loads(self._performed))

    def execute(self, function: Callable[[], Any]) -> str | None:
        """Runs the function. Returns the response, or None if there is nothing but the `failure`."""
        try:
            self._finish(function)
        except Suspended:
            pass
        except Exception as error:  # noqa: BLE001
            # A `finally` clause may trip over a function that was suspended halfway.
            if not self._suspended:
                self.failure = error
        if self.failure is not None:
            # A corrected function might not issue these commands. A performed step must be kept.
            self._commands.clear()
            if self._performed == "null":
                return None
        return f'{{"version":2,"performed":{self._performed},"commands":[{",".join(self._commands)}]}}'

    def _finish(self, function: Callable[[], Any]) -> None:
        try:
            last = {"do": "return", "value": function()}
        except FinalError as error:
            last = {"do": "fail", "error": str(error)}
        except Cancelled:
            last = {"do": "cancelled"}
        self._check_running()
        # A cancellation after the last step changes nothing.
        for record in self._steps:
            if "step" in record:
                raise ReplayError(f"the run recorded `{record['step']}`, and the function now ends before it")
        self._commands.append(dumps(last))

    def _check_running(self) -> None:
        if self._suspended:
            raise Suspended
        if self._performing:
            raise RuntimeError("an external step must not use the context")
        if self.transaction_cancelled:
            # The service has aborted the transaction, so this step would take effect outside it.
            raise Cancelled

    def _recorded(self, label: str, key: Any) -> Any:
        record = self._steps.popleft()
        if "cancelled" in record:
            self.transaction_cancelled = self.transactions > 0
            raise Cancelled
        if "timed_out" in record:
            raise Deadline(record["timed_out"], record["id"])
        if (record["step"], record.get("key")) != (label, key):
            was, now = _describe(record["step"], record.get("key")), _describe(label, key)
            self._suspend(ReplayError(f"the run recorded {was}, and the function now does {now}"))
        return _value(record)

    def _suspend(self, failure: Exception | None = None) -> NoReturn:
        self._suspended, self.failure = True, failure
        raise Suspended


def _value(record: dict[str, Any]) -> Any:
    if "error" in record:
        raise FinalError(record["error"])
    return record["value"]


def _describe(label: str, key: Any) -> str:
    return f"`{label}`" if key is None else f"`{label}` of {key!r}"
