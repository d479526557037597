"""The client for runs, against a function of protocol version 1."""

import sys
from collections.abc import Iterator

import pytest
from support import VERSION_1_FUNCTION, Processes, free_port, mock_server, until

from anabranch import Client, RunCancelledError, ServiceError

BOOK = ["book", 1200]


@pytest.fixture
def client(processes: Processes) -> Iterator[Client]:
    port = free_port()
    processes.start([sys.executable, VERSION_1_FUNCTION, port], port)
    service = processes.service("workflows", "serve", f"order=http://127.0.0.1:{port}/")
    with Client(f"http://127.0.0.1:{service.port}") as connected:
        yield connected


def test_start_signal_and_await(client: Client) -> None:
    key = "order 17?é#"
    client.start("order", key, BOOK)
    with pytest.raises(TimeoutError):
        client.run("order", key, BOOK, timeout=0.05)
    with pytest.raises(TimeoutError):
        client.result(key, timeout=0.05)
    assert client.signal(key, "approved", True)
    assert client.result(key).startswith("1200 cents")
    assert client.run("order", key, BOOK) == client.result(key)
    assert not client.signal(key, "approved", False)
    assert not client.cancel(key)


def test_cancel(client: Client) -> None:
    for key, force in [("gently", False), ("by force", True)]:
        client.start("order", key, BOOK)
        until(lambda key=key: client.show(key)["state"] == "waits")
        assert client.cancel(key, force=force)
    assert client.result("gently") is None
    with pytest.raises(RunCancelledError):
        client.result("by force")
    with pytest.raises(RunCancelledError):
        client.run("order", "by force", BOOK)


def test_refusals(client: Client) -> None:
    with pytest.raises(ServiceError, match="400: there is no function"):
        client.start("other", "a")
    with pytest.raises(ServiceError, match="404: there is no run"):
        client.result("a")


def test_an_unavailable_service_is_retried() -> None:
    responses = [None, (503, "no node"), (200, "7"), (503, "no node")]
    with mock_server(lambda *_: responses.pop(0)) as port:
        assert Client(f"http://127.0.0.1:{port}").run("function", "key") == 7
        with pytest.raises(ServiceError, match="503: no node"):
            Client(f"http://127.0.0.1:{port}", retry_seconds=0).run("function", "key")


def test_a_url_with_a_password_is_refused_without_quoting_it() -> None:
    with pytest.raises(ValueError, match="pass a token") as refused:
        Client("http://user:secret@127.0.0.1")
    assert "secret" not in str(refused.value)
