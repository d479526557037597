"""A request of the function protocol, which `docs/workflows-protocol.md` specifies."""

from __future__ import annotations

import threading
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any

Record = dict[str, Any]

# The size as JSON of all histories that a process keeps.
CACHE_BYTES = 32 << 20


@dataclass
class Request:
    function: str
    key: str
    argument: Any
    steps: list[Record]
    permit: str | None
    permitted_step: str | None
    # The rest came with revision 1.
    revision: int
    timeout: float | None
    failed: int
    replayed: float
    size: int
    history: str | None
    skipped: int

    @property
    def is_first(self) -> bool:
        """Whether the request permits any one external step."""
        return self.permit is not None and self.permitted_step is None

    @staticmethod
    def parse(fields: dict[str, Any]) -> Request:
        """Raises `KeyError`, `TypeError` or `ValueError`."""
        steps, history = fields["steps"], fields.get("history")
        if fields["version"] < 2 or not isinstance(steps, list):
            raise ValueError
        if not all(type(record) is dict for record in steps):
            raise TypeError
        return Request(
            function=str(fields["function"]),
            key=fields["key"],
            argument=fields["arguments"],
            steps=steps,
            permit=fields.get("id"),
            permitted_step=fields.get("perform"),
            revision=int(fields.get("revision", 0)),
            timeout=fields.get("timeout"),
            failed=int(fields.get("failed", 0)),
            replayed=int(fields.get("replayed", len(steps) + ("perform" in fields))),
            size=int(fields.get("bytes", 0)),
            history=None if history is None else str(history),
            skipped=int(fields.get("skipped", 0)),
        )


class Histories:
    """The records of recent requests, so that the service can leave them out of the next."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, tuple[list[Record], int]] = OrderedDict()
        self._size = 0
        self._lock = threading.Lock()

    def complete(self, request: Request) -> int | None:
        """Restores the records that a request skips. If some are missing, returns how many are cached."""
        if request.history is None:
            return None
        with self._lock:
            cached, _ = self._entries.get(request.history, ([], 0))
            if len(cached) < request.skipped:
                return len(cached)
            request.steps = cached[: request.skipped] + request.steps
            self._remove(request.history)
            self._entries[request.history] = (request.steps, request.size)
            self._size += request.size
            while self._size > CACHE_BYTES and len(self._entries) > 1:
                self._remove(next(iter(self._entries)))
        return None

    def forget(self, request: Request) -> None:
        if request.history is not None:
            with self._lock:
                self._remove(request.history)

    def _remove(self, history: str) -> None:
        self._size -= self._entries.pop(history, ([], 0))[1]
