"""A client of `anabranch read-atomic`. See `docs/read-atomic.md` for the guarantees."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from math import inf
from pathlib import Path
from time import monotonic, sleep
from urllib.parse import quote

from ._errors import ServiceError
from ._http import NO_RESPONSE, Connections, Reply

__all__ = ["RestartError", "Store", "Transaction", "UnknownOutcomeError"]

# Longer than the 30 s within which the service responds to a commit.
REQUEST_SECONDS = 35
# A commit that got no response may still reach the storage for this long.
IN_FLIGHT_SECONDS = 30
# The storage may forget a commit after this time (the parameter `remember`).
REMEMBER_SECONDS = 60
PAUSE_SECONDS = 0.05

NOT_FOUND = 404
CONFLICT = 409
GONE = 410
UNAVAILABLE = (502, 503, NO_RESPONSE)


class RestartError(ServiceError):
    """The transaction cannot continue and has written nothing. Its work must start over."""


class UnknownOutcomeError(Exception):
    """The transaction may have been committed, or may still be. Its ID is the argument."""


class Store:
    """A running `anabranch read-atomic`. Threads can share it.

    Requests are retried while the service or its storage is unavailable, for `retry_seconds`. The token
    defaults to the value of ANABRANCH_TOKEN, and `ca_file` to the system's authorities.
    """

    def __init__(
        self,
        url: str = "http://127.0.0.1:7480",
        *,
        token: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        retry_seconds: float = 60,
    ) -> None:
        self._connections = Connections(url, token, token_file, ca_file)
        self._retry_seconds = retry_seconds

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """A transaction that commits at the end of the block, and aborts on an exception.

        A `with` block cannot run twice, so `RestartError` is raised. `attempts` handles that too.
        """
        transaction = self.begin()
        try:
            yield transaction
        except BaseException:
            transaction.abort()
            raise
        transaction.commit()

    def attempts(self) -> Iterator[AbstractContextManager[Transaction]]:
        """Repeats a transaction until it commits, for `retry_seconds` after the first attempt.

        for attempt in store.attempts():
            with attempt as transaction:
                transaction.put("alice", b"90")
        """
        deadline = inf
        restart = False

        @contextmanager
        def attempt() -> Iterator[Transaction]:
            nonlocal restart
            try:
                with self.transaction() as transaction:
                    yield transaction
            except RestartError:
                if monotonic() > deadline:
                    raise
                restart = True

        yield attempt()
        deadline = monotonic() + self._retry_seconds
        while restart:
            restart = False
            sleep(PAUSE_SECONDS)
            yield attempt()

    def begin(self) -> Transaction:
        """Begins a transaction that the caller must commit or abort, perhaps in another process."""
        reply = self._request("POST", "/")
        if reply.status != 201:
            raise reply.error()
        return Transaction(self, reply.text(), writes=False)

    def resume(self, transaction_id: str) -> Transaction:
        """Continues a transaction that another function has begun."""
        return Transaction(self, transaction_id, writes=True)

    def close(self) -> None:
        """Closes idle connections."""
        self._connections.close()

    def _send(self, method: str, path: str, body: bytes | None = None) -> Reply:
        return self._connections.request(method, path, body, REQUEST_SECONDS)

    def _request(self, method: str, path: str, body: bytes | None = None) -> Reply:
        deadline = monotonic() + self._retry_seconds
        while (reply := self._send(method, path, body)).status in UNAVAILABLE and monotonic() < deadline:
            sleep(PAUSE_SECONDS)
        return reply


class Transaction:
    """An open transaction."""

    def __init__(self, store: Store, transaction_id: str, *, writes: bool) -> None:
        self._store = store
        self._id = transaction_id
        self._path = "/" + quote(transaction_id, safe="")
        self._writes = writes

    @property
    def id(self) -> str:
        """All that `Store.resume` needs to continue the transaction in another process."""
        # That process may write.
        self._writes = True
        return self._id

    def get(self, key: str) -> bytes | None:
        """Reads a key. Returns None if the key does not exist."""
        reply = self._store._request("GET", f"{self._path}/{quote(key, safe='')}")
        return None if reply.status == NOT_FOUND else _checked(reply).body

    def put(self, key: str, value: bytes) -> None:
        """Writes a key. Other transactions see the value after the commit."""
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise TypeError(f"a value must be bytes, not {type(value).__name__}")
        self._writes = True
        _checked(self._store._request("PUT", f"{self._path}/{quote(key, safe='')}", value))

    def abort(self) -> None:
        """Ends the transaction. If the service does not respond, the transaction expires by itself."""
        self._store._send("DELETE", self._path)

    def commit(self, *, again: bool = False) -> None:
        """Commits, and retries until the outcome is known.

        Pass `again=True` if an earlier invocation may have attempted this commit. Raises `RestartError` if
        the transaction was not committed, and `UnknownOutcomeError` if a minute does not settle that.
        """
        if not self._writes:
            # A read-only commit leaves no record, so a lost response could never be resolved.
            self.abort()
            return
        began = monotonic()
        last_unknown = began if again else None
        while monotonic() - began < REMEMBER_SECONDS:
            reply = self._store._send("POST", self._path)
            if reply.status in UNAVAILABLE:
                last_unknown = monotonic()
            elif reply.status == 200 or last_unknown is None:
                _checked(reply)
                return
            elif reply.status == GONE and monotonic() - last_unknown > IN_FLIGHT_SECONDS:
                raise RestartError(reply.status, reply.text())
            sleep(PAUSE_SECONDS)
        raise UnknownOutcomeError(self._id)


def _checked(reply: Reply) -> Reply:
    if reply.status in (CONFLICT, GONE):
        raise RestartError(reply.status, reply.text())
    if reply.status >= 300:
        raise reply.error()
    return reply
