"""The response to a request, kept within the size limits of the service and of the function's host."""

from ._errors import UnrecordableError
from ._json import escaped_size, size

# A response is sent once its commands have this many bytes, even if the function could go on.
BATCH = 1 << 16
# Room for the other fields of a message, and for what a host adds.
MARGIN = 1 << 16
# The service reads responses of up to 16 MiB.
RESPONSE_BYTES = (16 << 20) - MARGIN


class Outbox:
    """The performed step and the commands, each as JSON: the function may change a value after passing it."""

    def __init__(self, history_bytes: int, request_limit: int | None) -> None:
        self.performed: str | None = None
        self.commands: list[str] = []
        self._request_limit = request_limit
        self._most_bytes = request_limit and request_limit - min(MARGIN, request_limit // 10)
        self._history_bytes = history_bytes
        self._performed_bytes = self._command_bytes = 0

    @property
    def is_empty(self) -> bool:
        return self.performed is None and not self.commands

    @property
    def is_full(self) -> bool:
        """Whether the function should wait. A command's record is at most about as large as the command."""
        return self._command_bytes > BATCH or not self._has_room(self._performed_bytes + self._command_bytes)

    def check_history(self, more: int = 0) -> None:
        """Raises unless later requests can carry the history and `more` bytes."""
        if not self._has_room(more):
            raise UnrecordableError(
                f"the run's history of {self._history_bytes + more} bytes would exceed the host's request "
                f"limit of {self._request_limit} bytes; keep large values elsewhere, or divide the work "
                "among child runs"
            )

    def set_performed(self, record: str) -> None:
        """For a step's outcome. A note that the outcome cannot be recorded is assigned directly."""
        length = self._size(record)
        self.check_history(length)
        self._check_response(length)
        self.performed, self._performed_bytes = record, length

    def add(self, command: str) -> bool:
        """Returns False if the command must wait for a response of its own."""
        length = self._size(command)
        self._check_response(length)
        if self._performed_bytes + self._command_bytes + length > self._response_limit:
            return False
        self.commands.append(command)
        self._command_bytes += length
        return True

    def json(self, revision: int) -> str:
        limit = f',"most_bytes":{self._most_bytes}' if self._most_bytes and revision else ""
        commands = ",".join(self.commands)
        return f'{{"version":2,"performed":{self.performed or "null"},"commands":[{commands}]{limit}}}'

    @property
    def _response_limit(self) -> int:
        return min(RESPONSE_BYTES, self._most_bytes or RESPONSE_BYTES)

    def _size(self, text: str) -> int:
        return escaped_size(text) if self._most_bytes else size(text)

    def _has_room(self, more: int) -> bool:
        return not self._most_bytes or self._history_bytes + more <= self._most_bytes

    def _check_response(self, length: int) -> None:
        if length > self._response_limit:
            raise UnrecordableError(
                f"it has {length} bytes, and the limit is {self._response_limit}; keep large values elsewhere"
            )
