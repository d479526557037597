"""What the benchmarks share: processes on loopback, and a light HTTP load generator."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextmanager
def process(command: Sequence[str], port: int, **env: str) -> Iterator[None]:
    """Runs a server until the block ends."""
    server = subprocess.Popen(
        command,
        cwd=Path(__file__).parent,
        env={**os.environ, **env},
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        while True:
            with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                break
            if server.poll() is not None:
                sys.exit(f"{command[0]} exited with {server.returncode}")
            time.sleep(0.05)
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def start_anabranch(stack: ExitStack, directory: str) -> int:
    """Serves `functions.py` under uvicorn, and returns the port of the service."""
    binary = os.environ.get("ANABRANCH_BIN") or sys.exit(
        "set ANABRANCH_BIN to a release build of `anabranch`"
    )
    app, api, token = free_port(), free_port(), {"ANABRANCH_FUNCTION_TOKEN": "benchmark"}
    uvicorn = [sys.executable, "-m", "uvicorn", "functions:app", f"--port={app}", "--log-level=warning"]
    serve = [os.path.abspath(binary), "workflows", "serve", f"--dir={directory}", f"--http=127.0.0.1:{api}"]
    stack.enter_context(process(uvicorn, app, **token))
    stack.enter_context(process([*serve, f"http://127.0.0.1:{app}/"], api, **token))
    return api


async def request(
    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], line: str, body: str = "", headers: str = ""
) -> bytes:
    """One request on an open connection. The generator shares cores with the servers, so it does little."""
    reader, writer = streams
    headers += f"Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    writer.write(f"{line} HTTP/1.1\r\n{headers}\r\n{body}".encode())
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    if b"content-length:" in head:
        content = await reader.readexactly(int(head.split(b"content-length:")[1].split(b"\r\n")[0]))
    else:
        content = b""
        while length := int(await reader.readline(), 16):
            content += (await reader.readexactly(length + 2))[:-2]
        await reader.readline()
    if not head.startswith(b"http/1.1 2"):
        raise ConnectionError(f"{line}: {head[9:12].decode()} {content.decode()}")
    return content
