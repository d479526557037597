"""A client of the read-atomic HTTP API, with retries. See docs/read-atomic.md.

Start `anabranch read-atomic`, then run:

    python3 examples/elsewhere/read_atomic.py [PORT]

The example moves money between two accounts and checks that their sum is constant.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from time import monotonic, sleep
from typing import TypeVar
from urllib.parse import quote

T = TypeVar("T")

# Longer than the 30 s within which the service responds to a commit.
REQUEST_SECONDS = 35
# Storage may forget a commit after this time (the parameter `remember`).
RETRY_SECONDS = 60
# A commit that got no response may still reach storage for this long.
IN_FLIGHT_SECONDS = 30
# Statuses that no retry can change.
PERMANENT = (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN)


class RequestError(Exception):
    """A request failed. A request without a response counts as status 504."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(f"{status}: {reason}")
        self.status = status


class UnknownOutcomeError(Exception):
    """The transaction may have been committed, or may still be."""


@dataclass(frozen=True)
class Service:
    """The address of a running `anabranch read-atomic`."""

    host: str = "127.0.0.1"
    port: int = 7480

    def request(self, method: str, path: str, body: bytes = b"") -> bytes | None:
        """Returns the response body, or None if the key does not exist."""
        connection = HTTPConnection(self.host, self.port, timeout=REQUEST_SECONDS)
        try:
            connection.request(method, "/" + quote(path), body or None)
            response = connection.getresponse()
            status, content = response.status, response.read()
        except (OSError, HTTPException) as error:
            raise RequestError(HTTPStatus.GATEWAY_TIMEOUT, str(error)) from error
        finally:
            connection.close()
        if status == HTTPStatus.NOT_FOUND:
            return None
        if status >= HTTPStatus.BAD_REQUEST:
            raise RequestError(status, content.decode(errors="replace").strip())
        return content

    def begin(self) -> "Transaction":
        """Begins a transaction."""
        name = self.request("POST", "")
        if name is None:
            raise RequestError(HTTPStatus.BAD_REQUEST, "not a read-atomic service")
        return Transaction(self, name.decode())

    def run(self, work: Callable[["Transaction"], T], *, writes: bool = True) -> T:
        """Runs `work` in a transaction, and commits unless `writes` is false.

        Starts over, for up to a minute, if the transaction must be restarted or if a
        node or the storage is unavailable.
        """
        began = monotonic()
        while True:
            try:
                return self._attempt(work, writes=writes)
            except RequestError as error:
                if error.status in PERMANENT or monotonic() - began > RETRY_SECONDS:
                    raise
            sleep(0.05)

    def _attempt(self, work: Callable[["Transaction"], T], *, writes: bool) -> T:
        transaction = self.begin()
        try:
            result = work(transaction)
        except BaseException:
            transaction.abort()
            raise
        if writes:
            transaction.commit()
        else:
            transaction.abort()
        return result


@dataclass(frozen=True)
class Transaction:
    """An open transaction. Another process needs only the `id` to continue it."""

    service: Service
    id: str

    def get(self, key: str) -> bytes | None:
        """Reads a key. Returns None if the key does not exist."""
        return self.service.request("GET", f"{self.id}/{key}")

    def put(self, key: str, value: bytes) -> None:
        """Writes a key. Other transactions see the value after the commit."""
        self.service.request("PUT", f"{self.id}/{key}", value)

    def abort(self) -> None:
        """Ends the transaction, so that the versions it has read can be deleted."""
        with suppress(RequestError):
            self.service.request("DELETE", self.id)

    def commit(self, *, again: bool = False) -> None:
        """Commits, and retries until the outcome is known.

        Pass `again=True` if an earlier invocation may have attempted this commit.
        Raises RequestError if the transaction was not committed. Raises
        UnknownOutcomeError if its node or the storage stays unavailable: a node that
        is only paused may still write the commit.
        """
        began = monotonic()
        last_unknown = began if again else None
        while monotonic() - began < RETRY_SECONDS:
            try:
                self.service.request("POST", self.id)
                return
            except RequestError as error:
                now = monotonic()
                if error.status != HTTPStatus.GONE:
                    last_unknown = now
                elif last_unknown is None or now - last_unknown > IN_FLIGHT_SECONDS:
                    raise
            sleep(0.1)
        raise UnknownOutcomeError(self.id)


def balance(transaction: Transaction, account: str) -> int:
    """Reads an account. An account that was never written holds 100."""
    value = transaction.get(account)
    return 100 if value is None else int(value)


def transfer(transaction: Transaction) -> None:
    """Moves 10 from Alice to Bob."""
    alice, bob = balance(transaction, "alice"), balance(transaction, "bob")
    transaction.put("alice", str(alice - 10).encode())
    transaction.put("bob", str(bob + 10).encode())


def total(transaction: Transaction) -> int:
    """Adds up both accounts."""
    return balance(transaction, "alice") + balance(transaction, "bob")


def main() -> None:
    """Makes five transfers, and checks the sum after each."""
    service = Service(port=int(sys.argv[1])) if len(sys.argv) > 1 else Service()
    for _ in range(5):
        service.run(transfer)
        found = service.run(total, writes=False)
        if found != 200:
            sys.exit(f"fractured read: the sum is {found}, not 200")
    print("the sum was 200 after each of 5 transfers")


if __name__ == "__main__":
    main()
