"""TLS, tokens and secrets of both services."""

import base64
import json
import os
import socket
import ssl
import subprocess
import threading
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
import trustme
from support import PATIENCE, Certificates, Processes, free_port, mock_server, served, until

from anabranch import App, Client, Context, ServiceError
from anabranch.read_atomic import Store


def echo(_ctx: Context, value: int) -> int:
    return value


def trouble(client: Client, key: str) -> str:
    """Starts a run, and waits until it fails."""
    client.start("echo", key, 1)
    until(lambda: client.show(key)["state"] == "fails")
    return json.dumps(client.show(key))


def head_of(port: int, path: str) -> HTTPResponse:
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", path)
        return connection.getresponse()


def test_functions_are_reached_over_tls_with_a_token_that_changes(
    processes: Processes, tls: Certificates, tmp_path: Path
) -> None:
    app, port, file = App("echo", token="second-token"), free_port(), tmp_path / "token"
    app.function(echo)
    file.write_text("first-token\n")
    flags = ["--function-ca", tls.authority, "--function-token-file", file]
    service = processes.service("workflows", "serve", f"echo=https://127.0.0.1:{port}/", *flags)
    client = Client(f"http://127.0.0.1:{service.port}")
    with served(app, port, tls):
        assert "status 401" in trouble(client, "a")
        file.write_text("second-token\n")
        assert client.result("a", timeout=PATIENCE) == 1
        service.kill()


@pytest.mark.parametrize("trusted", [True, False])
def test_the_systems_authorities(
    processes: Processes, tls: Certificates, tmp_path: Path, trusted: bool
) -> None:
    app, port, stranger = App("echo"), free_port(), tmp_path / "stranger.pem"
    app.function(echo)
    trustme.CA().cert_pem.write_to_path(str(stranger))
    system = str(tls.authority if trusted else stranger)
    service = processes.service("workflows", "serve", f"echo=https://127.0.0.1:{port}/", SSL_CERT_FILE=system)
    client = Client(f"http://127.0.0.1:{service.port}")
    with served(app, port, tls):
        if trusted:
            assert client.run("echo", "a", 1, timeout=PATIENCE) == 1
        else:
            assert "TLS handshake failed" in trouble(client, "a")
        service.kill()


@pytest.mark.parametrize("user", ["", "user:SECRET-password@"])
def test_failures_are_logged_without_secrets(processes: Processes, user: str) -> None:
    seen: list[tuple[str, str, str]] = []

    def echo_everything(request: BaseHTTPRequestHandler, _body: bytes) -> tuple[int, str]:
        seen.append((request.path, request.headers["Host"], request.headers["Authorization"]))
        return 418, f"cannot serve {request.path} for\n{request.headers}"

    target = "/SECRET-path?code=SECRET-query"
    basic = base64.b64encode(b"user:SECRET-password").decode()
    with mock_server(echo_everything) as port:
        function = f"echo=http://{user}127.0.0.1:{port}{target}"
        service = processes.service("workflows", "serve", function, ANABRANCH_FUNCTION_TOKEN="SECRET-token")
        shown = trouble(Client(f"http://127.0.0.1:{service.port}"), "run-17")
    assert seen[0] == (target, f"127.0.0.1:{port}", f"Basic {basic}" if user else "Bearer SECRET-token")
    until(lambda: "run-17" in service.log.read_text())
    log = service.log.read_text()
    assert "status 418" in shown and "status=418" in log
    for text in (shown, log):
        assert "SECRET" not in text and basic not in text


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["user:SECRET@127.0.0.1/"], "lacks a URL"),
        (["ftp://user:SECRET@127.0.0.1/?code=SECRET"], "must begin with"),
        (["echo=ftp://user:SECRET@127.0.0.1/"], "must begin with"),
        (["echo=http://127.0.0.1/SECRET", "echo=http://127.0.0.1/SECRET"], "two functions"),
        (["echo=http://127.0.0.1/", "--token-file", "empty"], "the token is empty"),
        (["echo=https://127.0.0.1/", "--function-ca", "empty"], "no certificate"),
        (["echo=http://127.0.0.1/", "--tls-cert", "empty", "--tls-key", "empty"], "no certificate"),
    ],
)
def test_bad_arguments(binary: str, tmp_path: Path, arguments: list[str], message: str) -> None:
    (tmp_path / "empty").touch()
    command = [binary, "workflows", "serve", *arguments, "--http", "127.0.0.1:0"]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=PATIENCE
    )
    assert ended.returncode == 2 and message in ended.stderr and "SECRET" not in ended.stderr


def test_the_workflow_api_requires_its_token(processes: Processes, tls: Certificates) -> None:
    flags = ["--tls-cert", tls.certificate, "--tls-key", tls.key]
    function = f"echo=http://127.0.0.1:{free_port()}/"
    service = processes.service("workflows", "serve", function, *flags, ANABRANCH_TOKEN="secret")
    url = f"https://127.0.0.1:{service.port}"
    for token, status in [(None, 401), ("wrong", 401), ("secret", 404)]:
        with pytest.raises(ServiceError) as refused:
            Client(url, token=token, ca_file=tls.authority).show("a")
        assert refused.value.status == status
    with pytest.raises(ssl.SSLCertVerificationError):
        Client(url, token="secret").show("a")


def test_the_read_atomic_api_requires_its_token(
    processes: Processes, tls: Certificates, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text("secret")
    flags = ["--tls-cert", tls.certificate, "--tls-key", tls.key, "--token-file", file]
    url = f"https://127.0.0.1:{processes.service('read-atomic', *flags).port}"
    with pytest.raises(ServiceError, match="401"):
        Store(url, ca_file=tls.authority).begin()
    with Store(url, token_file=file, ca_file=tls.authority).transaction() as transaction:
        transaction.put("key", b"value")
    status = [processes.binary, "read-atomic", "--status", "--url", url, "--token-file", str(file)]
    output = subprocess.check_output(
        status, env={**os.environ, "SSL_CERT_FILE": str(tls.authority)}, text=True
    )
    assert "commits per second" in output


def test_the_page_cannot_be_framed(processes: Processes) -> None:
    service = processes.service("workflows", "serve", f"echo=http://127.0.0.1:{free_port()}/")
    page = head_of(service.port, "/")
    assert page.getheader("Content-Security-Policy") == "frame-ancestors 'none'"
    assert page.getheader("X-Frame-Options") == "DENY"


def test_a_stored_value_is_not_html(processes: Processes) -> None:
    port = processes.service("read-atomic").port
    with Store(f"http://127.0.0.1:{port}").transaction() as transaction:
        transaction.put("page.html", b"<html><b>bold</b></html>")
        value = head_of(port, f"/{transaction.id}/page.html")
    assert (value.status, value.getheader("Content-Type")) == (200, "application/octet-stream")
    assert value.getheader("X-Content-Type-Options") == "nosniff"


def test_a_connection_that_the_server_has_closed_is_not_used() -> None:
    requests, closed = [], threading.Semaphore(0)

    def serve(listener: socket.socket) -> None:
        for _ in range(2):
            with listener.accept()[0] as connection:
                requests.append(connection.recv(4096).split()[0])
                connection.sendall(b"HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\nid")
            closed.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        transaction = Store(f"http://127.0.0.1:{listener.getsockname()[1]}").begin()
        closed.acquire()
        transaction.abort()
    assert requests == [b"POST", b"DELETE"]
