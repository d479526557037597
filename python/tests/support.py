"""Processes and servers for the tests. All of them listen on loopback."""

import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, TypeVar

import uvicorn

from anabranch import App, Client

T = TypeVar("T")

EXAMPLES = Path(__file__).parent.parent / "examples"
VERSION_1_FUNCTION = Path(__file__).parents[2] / "examples" / "elsewhere" / "order.py"
# Only ends a test that would hang.
PATIENCE = 120
TOKEN = "token-of-the-tests"
HEADERS = {"authorization": f"Bearer {TOKEN}"}
# The record by which a run is typed.
TYPED = {"mark": "anabranch-typed"}


@dataclass(frozen=True)
class Certificates:
    authority: Path
    certificate: Path
    key: Path


def until(probe: Callable[[], T | None]) -> T:
    """Polls until the probe gives a true value."""
    deadline = time.monotonic() + PATIENCE
    while not (found := probe()):
        assert time.monotonic() < deadline, "the awaited condition never held"
        time.sleep(0.01)
    return found


def reaches(client: Client, key: str, state: str, about: str = "") -> dict[str, Any]:
    def probe() -> dict[str, Any] | None:
        shown = client.show(key)
        return shown if shown["state"] == state and about in (shown["about"] or "") else None

    return until(probe)


def post(app: App, **request: Any) -> dict[str, Any]:
    """Sends an app one request of the current revision, as Lambda would."""
    fields = {"version": 2, "revision": 2, "key": "run", "arguments": None, "steps": [], **request}
    return app.lambda_handler()({"httpMethod": "POST", "headers": HEADERS, "body": json.dumps(fields)}, None)


def respond(body: Callable[..., Any], **request: Any) -> dict[str, Any]:
    """Sends one request to a function, in an app with default options."""
    app = App("t")
    return post(app, function=app.function(body).name, **request)


def reply(response: dict[str, Any]) -> Any:
    assert response["statusCode"] == 200, response["body"]
    return json.loads(response["body"])


def _ports() -> Iterator[int]:
    # Below the ephemeral range, so that no outgoing connection takes the port of a killed server.
    for port in range(20000 + os.getpid() % 100 * 100, 32000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port


free_port = _ports().__next__


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Process:
    """A server in a process group of its own. It appends its output to `log`."""

    def __init__(self, command: Sequence[object], port: int, log: Path, env: dict[str, str]) -> None:
        self.port = port
        self.log = log
        self._command = [str(word) for word in command]
        self._env = {**os.environ, "PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": "1", **env}
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            process = self._process = subprocess.Popen(
                self._command,
                env=self._env,
                stdout=log,
                stderr=log,
                cwd=self.log.parent,
                start_new_session=True,
            )
        until(lambda: listens(self.port) or process.poll() is not None)
        assert process.poll() is None, self.log.read_text()

    def kill(self, how: signal.Signals = signal.SIGKILL) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, how)
            self._process.wait()
            self._process = None
            until(lambda: not listens(self.port))


class Processes:
    """Starts processes in a directory, and ends them with the test."""

    def __init__(self, binary: str, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        self._all: list[Process] = []

    def start(self, command: Sequence[object], port: int, **env: str) -> Process:
        process = Process(command, port, self.directory / f"{port}.log", env)
        self._all.append(process)
        process.start()
        return process

    def service(self, *arguments: object, **env: str) -> Process:
        """Starts a subcommand of `anabranch` that serves HTTP."""
        port = free_port()
        return self.start([self.binary, *arguments, "--http", f"127.0.0.1:{port}"], port, **env)

    def cluster(self) -> Path:
        """Deploys three partitions of the workflow protocol, and returns the deployment file."""
        ports = [free_port() for _ in range(3)]
        addresses = ", ".join(f'"127.0.0.1:{port}"' for port in ports)
        file = self.directory / "cluster.toml"
        file.write_text(
            'protocol = "workflows"\ndurability = "speculative"\ndata_dir = "cluster"\n\n'
            f"[roles.shard]\ninstances = 1\npartitions = 3\naddresses = [{addresses}]\n"
        )
        self.start([self.binary, "deploy", file], ports[0])
        until(lambda: all(map(listens, ports)))
        return file

    def close(self) -> None:
        for process in reversed(self._all):
            process.kill()
            # pytest shows this if the test has failed.
            print(f"--- {process.log.name}\n{process.log.read_text()[-3000:]}")


@contextmanager
def served(app: App, port: int, tls: Certificates | None = None) -> Iterator[None]:
    """Serves an app from a thread, so that the test can see its effects."""
    config = uvicorn.Config(
        app,
        port=port,
        log_level="error",
        ssl_certfile=tls.certificate if tls else None,
        ssl_keyfile=tls.key if tls else None,
        timeout_graceful_shutdown=1,
    )
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    try:
        until(lambda: server.started)
        yield
    finally:
        server.should_exit = True
        thread.join()


@contextmanager
def mock_server(respond: Callable[[BaseHTTPRequestHandler, bytes], tuple[int, str] | None]) -> Iterator[int]:
    """Gives the port of a server that calls `respond`. For None, it closes the connection."""

    def handle(request: BaseHTTPRequestHandler) -> None:
        response = respond(request, request.rfile.read(int(request.headers.get("Content-Length", 0))))
        if response is not None:
            body = response[1].encode()
            request.send_response_only(response[0])
            request.send_header("Content-Length", str(len(body)))
            request.end_headers()
            request.wfile.write(body)

    methods = {f"do_{method}": handle for method in ("GET", "PUT", "POST", "DELETE")}
    with ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (BaseHTTPRequestHandler,), methods)) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
