"""A client of the HTTP API of `anabranch workflows serve`."""

from __future__ import annotations

import json
import math
from pathlib import Path
from time import monotonic, sleep
from typing import Any, TypeVar, cast, overload
from urllib.parse import quote

from ._context import Function, name_of
from ._errors import FinalError, RunCancelledError
from ._http import NO_RESPONSE, Connections, Reply
from ._replay import dumps

A = TypeVar("A")
R = TypeVar("R")

# A request without a response is repeated after this time, in case its connection was lost silently.
REQUEST_SECONDS = 20
UNAVAILABLE = (502, 503, NO_RESPONSE)
CONFLICT = 409
FINAL_ERROR = 422


class Client:
    """Starts, awaits, signals and cancels runs. Threads can share a client.

    Every request is safe to repeat, and is retried while the service is unavailable, for `retry_seconds`.
    The token defaults to the value of ANABRANCH_TOKEN, and `ca_file` to the system's authorities.
    """

    def __init__(
        self,
        url: str = "http://127.0.0.1:7490",
        *,
        token: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        retry_seconds: float = 60,
    ) -> None:
        self._connections = Connections(url, token, token_file, ca_file)
        self._retry_seconds = retry_seconds

    def start(self, function: Function[A, Any] | str, key: str, argument: A | None = None) -> None:
        """Starts a run, unless a run with this key exists."""
        _parsed(self._request("PUT", _path("call", name_of(function), key), dumps(argument)))

    @overload
    def run(self, function: Function[A, R], key: str, argument: A, *, timeout: float = ...) -> R: ...
    @overload
    def run(self, function: str, key: str, argument: Any = None, *, timeout: float = ...) -> Any: ...
    def run(
        self, function: Function[Any, Any] | str, key: str, argument: Any = None, *, timeout: float = math.inf
    ) -> Any:
        """Starts or finds a run, and waits for its result. Raises the same errors as `result`."""
        path = _path("call", name_of(function), key)
        reply = self._request("POST", path, dumps(argument), deadline=monotonic() + timeout)
        if reply.status == FINAL_ERROR:
            raise FinalError(reply.text())
        if reply.status == CONFLICT:
            raise RunCancelledError(key)
        return _parsed(reply)

    def result(self, key: str, *, timeout: float = math.inf) -> Any:
        """Polls for the result of a run that was started before.

        Raises `FinalError` or `RunCancelledError` if the run ends so. After `timeout` seconds it raises
        `TimeoutError`, and the run goes on.
        """
        deadline, pause = monotonic() + timeout, 0.005
        while True:
            run = _parsed(self._request("GET", _path("runs", key), deadline=deadline))
            if "error" in run:
                raise FinalError(run["error"])
            if run["state"] == "cancelled":
                raise RunCancelledError(key)
            if run["state"] == "done":
                return run["result"]
            sleep(max(0, min(pause, deadline - monotonic())))
            pause = min(2 * pause, 1)

    def show(self, key: str) -> dict[str, Any]:
        """A run's state, arguments and steps."""
        return cast("dict[str, Any]", _parsed(self._request("GET", _path("runs", key))))

    def signal(self, key: str, name: str, value: Any = None) -> bool:
        """Sends a signal. Returns False if the run has ended, or has another value for this signal."""
        return _accepted(self._request("POST", _path("runs", key, "signal", name), dumps(value)))

    def cancel(self, key: str, *, force: bool = False) -> bool:
        """Cancels a run and its children; with `force`, without compensation. False if it has ended."""
        return _accepted(self._request("DELETE", _path("runs", key) + ("?force" if force else "")))

    def close(self) -> None:
        """Closes idle connections."""
        self._connections.close()

    def __enter__(self) -> Client:  # noqa: PYI034
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _request(self, method: str, path: str, body: str = "", *, deadline: float | None = None) -> Reply:
        """Retries while the service is unavailable. A request with a `deadline` may wait until then."""
        available = monotonic()
        while True:
            left = math.inf if deadline is None else deadline - monotonic()
            if left <= 0:
                raise TimeoutError("the run has no result yet")
            reply = self._connections.request(method, path, body.encode() or None, min(left, REQUEST_SECONDS))
            if reply.status not in UNAVAILABLE:
                return reply
            if reply.pending and deadline is not None:
                available = monotonic()
            elif monotonic() - available > self._retry_seconds:
                raise reply.error()
            else:
                sleep(0.05)


def _path(*segments: str) -> str:
    return "".join("/" + quote(segment, safe="") for segment in segments)


def _parsed(reply: Reply) -> Any:
    if reply.status >= 300:
        raise reply.error()
    return json.loads(reply.body)


def _accepted(reply: Reply) -> bool:
    if reply.status == CONFLICT:
        return False
    _parsed(reply)
    return True
