"""A pytest plugin that runs workflows against a real service. Installing the package enables it.

def test_order(serve_workflows):
    client = serve_workflows(app)
    assert client.run(order, "order-17", "book", timeout=10) == "shipped"
"""

import os
import re
import secrets
import shutil
import subprocess
import sysconfig
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from ._app import App
from ._client import Client
from ._handler import VARIABLE
from ._threads import THREADS

__all__ = ["serve_workflows"]

START_SECONDS = 60


@pytest.fixture
def serve_workflows(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Client]]:
    """Gives a function that takes apps, starts a service with empty state for them, and returns its client.

    The apps run in the test's process, so mocks apply. The `anabranch` command is found through
    ANABRANCH_BIN or PATH. Everything ends with the test.
    """
    with ExitStack() as stack:

        def serve(*apps: App) -> Client:
            if not apps or not all(isinstance(app, App) for app in apps):
                raise TypeError("`serve_workflows` takes one or more instances of `App`")
            token = secrets.token_hex(16)
            urls = [stack.enter_context(_hosted(app, token)) for app in apps]
            url = stack.enter_context(_service(urls, token, tmp_path_factory.mktemp("workflows")))
            return stack.enter_context(Client(url, token=token))

        yield serve


def _command() -> str:
    # A virtual environment need not be active.
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), sysconfig.get_path("scripts")])
    found = shutil.which(os.environ.get("ANABRANCH_BIN") or "anabranch", path=path)
    if found is None:
        pytest.fail("the `anabranch` command is missing: put it on PATH, or set ANABRANCH_BIN to its path")
    return found


@contextmanager
def _hosted(app: App, token: str) -> Iterator[str]:
    """Serves an app with the test's token in place of its own."""

    class Requests(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {name.lower(): value for name, value in self.headers.items()}
            response = app._handler.refusal("POST", headers, token) or app._handler.respond(body)
            content = response.body.encode(errors="replace")
            self.send_response_only(response.status)
            for name, value in {**response.headers, "content-length": str(len(content))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        def handle(self) -> None:
            with suppress(ConnectionError):
                super().handle()

    class Server(ThreadingHTTPServer):
        request_queue_size = 16 * THREADS

    with Server(("127.0.0.1", 0), Requests) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


@contextmanager
def _service(urls: list[str], token: str, directory: Path) -> Iterator[str]:
    log = directory / "service.log"
    command = [_command(), "workflows", "serve", f"--dir={directory / 'state'}", "--http=127.0.0.1:0", *urls]
    env = {**os.environ, VARIABLE: token, "ANABRANCH_TOKEN": token, "no_proxy": "*", "NO_PROXY": "*"}
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env)
    try:
        deadline = time.monotonic() + START_SECONDS
        while (url := _address(log.read_text(errors="replace"), urls)) is None:
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"the workflow service did not start:\n{log.read_text(errors='replace')}")
            time.sleep(0.01)
        yield url
    finally:
        process.kill()
        process.wait()
        # pytest shows this if the test has failed.
        print(log.read_text(errors="replace"))


def _address(output: str, apps: list[str]) -> str | None:
    """The service prints its own URL, and those of the apps."""
    return next((url for url in re.findall(r"http://127\.0\.0\.1:\d+/", output) if url not in apps), None)
