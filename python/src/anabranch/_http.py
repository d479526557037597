"""The HTTP connections of both clients."""

import os
import select
import ssl
from collections import deque
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from time import monotonic
from typing import NamedTuple
from urllib.parse import urlsplit

from ._errors import ServiceError
from ._token import Token

NO_RESPONSE = 504
CONNECT_SECONDS = 5
# Servers and gateways drop idle connections, some without notice. Older services do so after 30 s.
IDLE_SECONDS = 20


class Reply(NamedTuple):
    status: int
    body: bytes
    # The request was sent, and the service was still working on it when the timeout ended.
    pending: bool = False

    def text(self) -> str:
        return self.body.decode(errors="replace").removesuffix("\n")

    def error(self) -> ServiceError:
        return ServiceError(self.status, self.text())


class Connections:
    """A pool of connections to one service. Threads can share it."""

    def __init__(
        self, url: str, token: str | None, token_file: str | Path | None, ca_file: str | Path | None
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc or parts.query:
            raise ValueError("write the service's URL as http[s]://HOST:PORT, and pass a token as `token`")
        self._address = parts.netloc
        self._prefix = parts.path.rstrip("/")
        self._tls = ssl.create_default_context(cafile=ca_file) if parts.scheme == "https" else None
        self._token = Token(token, token_file, "ANABRANCH_TOKEN")
        self._idle: deque[tuple[HTTPConnection, float]] = deque()
        self._process = os.getpid()

    def request(self, method: str, path: str, body: bytes | None, timeout: float) -> Reply:
        """Sends a request once. Gives the status `NO_RESPONSE` if the connection fails."""
        token = self._token.current()
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        connection, sent = self._take(min(timeout, CONNECT_SECONDS)), False
        try:
            if connection.sock is None:
                connection.connect()
            connection.sock.settimeout(timeout)
            connection.request(method, self._prefix + path, body, headers)
            sent = True
            response = connection.getresponse()
            reply = Reply(response.status, response.read())
        except (OSError, HTTPException) as error:
            connection.close()
            if isinstance(error, ssl.SSLCertVerificationError):
                raise
            reason = f"no response from {self._address}: {error}"
            return Reply(NO_RESPONSE, reason.encode(), pending=sent and isinstance(error, TimeoutError))
        self._idle.append((connection, monotonic()))
        return reply

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[0].close()

    def _take(self, timeout: float) -> HTTPConnection:
        if self._process != os.getpid():
            # After a fork, two processes would read each other's responses.
            self._process = os.getpid()
            self.close()
        with suppress(IndexError):
            while True:
                connection, since = self._idle.pop()
                if monotonic() - since < IDLE_SECONDS and not _is_closed(connection):
                    return connection
                connection.close()
        if self._tls is None:
            return HTTPConnection(self._address, timeout=timeout)
        return HTTPSConnection(self._address, timeout=timeout, context=self._tls)


def _is_closed(connection: HTTPConnection) -> bool:
    """An idle connection becomes readable only when the server closes it."""
    if connection.sock is None:
        return True
    if not hasattr(select, "poll"):
        return bool(select.select([connection.sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.sock, select.POLLIN)
    return bool(poll.poll(0))
