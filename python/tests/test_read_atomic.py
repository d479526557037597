"""The read-atomic client: against the service, and against a mock that loses responses."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler

import pytest
from support import EXAMPLES, Processes, mock_server

from anabranch import ServiceError, read_atomic
from anabranch.read_atomic import RestartError, Store, UnknownOutcomeError


@pytest.fixture
def url(processes: Processes) -> str:
    return f"http://127.0.0.1:{processes.service('read-atomic', '--storage', 'file:test.redb').port}"


def test_commit_and_abort(url: str) -> None:
    store, key = Store(url), "user/é?#%2F 1"
    with store.transaction() as transaction:
        assert transaction.get(key) is None
        transaction.put(key, b"\0first")
        transaction.put("empty", b"")
    with pytest.raises(ZeroDivisionError), store.transaction() as transaction:
        transaction.put(key, b"second")
        raise ZeroDivisionError
    with store.transaction() as transaction:
        assert (transaction.get(key), transaction.get("empty")) == (b"\0first", b"")
    with pytest.raises(ServiceError, match="400"), store.transaction() as transaction:
        transaction.put("anabranch/reserved", b"")


@pytest.mark.parametrize("value", ["é", None])
def test_values_are_bytes(url: str, value: object) -> None:
    with pytest.raises(TypeError, match="must be bytes"), Store(url).transaction() as transaction:
        transaction.put("key", value)


def test_another_function_writes(url: str) -> None:
    with Store(url).transaction() as transaction:
        Store(url).resume(transaction.id).put("key", b"value")
    with Store(url).transaction() as transaction:
        assert transaction.get("key") == b"value"


def test_attempts_restart_a_transaction_that_the_service_has_dropped(url: str) -> None:
    store, count = Store(url), 0
    for attempt in store.attempts():
        with attempt as transaction:
            count += 1
            transaction.put("count", b"%d" % count)
            if count == 1:
                store.resume(transaction.id).abort()
    with store.transaction() as transaction:
        assert transaction.get("count") == b"2"


def test_the_example(url: str) -> None:
    output = subprocess.check_output([sys.executable, EXAMPLES / "transfer.py", url], text=True)
    assert output == "the sum was 200 after each of 5 transfers\n"


@contextmanager
def commits_get(*statuses: int | None) -> Iterator[Store]:
    """A store whose commits get these statuses, the last one repeatedly. None is a lost response."""
    left = list(statuses)

    def respond(request: BaseHTTPRequestHandler, _body: bytes) -> tuple[int, str] | None:
        if request.path == "/":
            return 201, "id"
        if request.command != "POST":
            return 204, ""
        status = left.pop(0) if len(left) > 1 else left[0]
        return None if status is None else (status, "")

    with mock_server(respond) as port, closing(Store(f"http://127.0.0.1:{port}")) as store:
        yield store


def attempts_needed(store: Store) -> int:
    count = 0
    for attempt in store.attempts():
        with attempt as transaction:
            count += 1
            transaction.put("key", b"value")
    return count


def test_a_commit_in_flight_is_not_started_over() -> None:
    with commits_get(None, 410, 504, 410, 200) as store:
        assert attempts_needed(store) == 1


def test_a_refused_commit_is_started_over() -> None:
    with commits_get(410, 200) as store:
        assert attempts_needed(store) == 2


def test_a_lost_commit_has_failed_once_it_cannot_be_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_atomic, "IN_FLIGHT_SECONDS", 0.1)
    with commits_get(None, 410) as store, pytest.raises(RestartError), store.transaction() as transaction:
        transaction.put("key", b"value")


@pytest.mark.parametrize("later", [504, 401])
def test_an_unknown_outcome_is_reported(later: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_atomic, "REMEMBER_SECONDS", 0.2)
    with commits_get(None, later) as store, pytest.raises(UnknownOutcomeError):
        attempts_needed(store)
