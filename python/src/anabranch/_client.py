"""A client of the HTTP API of `anabranch workflows serve`."""

from __future__ import annotations

import json
import math
from datetime import timedelta
from pathlib import Path
from time import monotonic, sleep
from typing import Any, TypeVar, cast, overload
from urllib.parse import quote
from uuid import UUID, uuid4

from ._conversion import Codec, Rules
from ._errors import FinalError, RunCancelledError
from ._failures import error_of
from ._function import Function, argument_codec, name_of, result_codec
from ._http import NO_RESPONSE, Connections, Reply
from ._json import seconds_of, text_of
from ._log import logger

A = TypeVar("A")
R = TypeVar("R")
Key = str | int | UUID
Timeout = float | timedelta | None

# A request without a response is repeated after this time, in case its connection was lost silently.
REQUEST_SECONDS = 20
# When a timeout has ended, one more request may take this long to find the run's state.
LAST_LOOK_SECONDS = 1
UNAVAILABLE = (502, 503, NO_RESPONSE)
CONFLICT = 409
FINAL_ERROR = 422
RULES = Rules()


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

    def start(self, function: Function[A, Any] | str, key: Key, argument: A | None = None) -> None:
        """Starts a run, unless a run with this key exists."""
        _parsed(self._request("PUT", *_call(function, key, argument)))

    @overload
    def run(self, function: Function[A, R], key: Key, argument: A, *, timeout: Timeout = None) -> R: ...
    @overload
    def run(
        self, function: str, key: Key, argument: Any = None, *, timeout: Timeout = None, type: type[R]
    ) -> R: ...
    @overload
    def run(
        self, function: str, key: Key, argument: Any = None, *, timeout: Timeout = None, type: Any = None
    ) -> Any: ...
    def run(
        self,
        function: Function[Any, Any] | str,
        key: Key,
        argument: Any = None,
        *,
        timeout: Timeout = None,
        type: Any = None,
    ) -> Any:
        """Starts or finds a run, and waits for its result. Raises the same errors as `result`."""
        codec, deadline = result_codec(function, type, RULES), _deadline(timeout)
        path, body = _call(function, key, argument)
        try:
            reply = self._request("POST", path, body, deadline=deadline)
        except TimeoutError:
            # The time may have ended before the request was sent.
            started = self._connections.request("PUT", path, body.encode(), LAST_LOOK_SECONDS)
            if started.status in UNAVAILABLE:
                raise TimeoutError(f"the run has no result yet: {started.text()}") from None
            _parsed(started)
        else:
            if reply.status == FINAL_ERROR:
                # Only the run's description has the error's class.
                shown = self._request("GET", _path("runs", key))
                run = _parsed(shown) if shown.status == 200 else {}
                raise error_of(run) if "error" in run else FinalError(reply.text())
            if reply.status == CONFLICT:
                raise RunCancelledError(key)
            return codec.decode(_parsed(reply), "the run's result")
        return self._last_look(key, codec)

    @overload
    def result(self, key: Key, *, timeout: Timeout = None, type: type[R]) -> R: ...
    @overload
    def result(self, key: Key, *, timeout: Timeout = None, type: Any = None) -> Any: ...
    def result(self, key: Key, *, timeout: Timeout = None, type: Any = None) -> Any:
        """Polls for the result of a run that was started before.

        Raises `FinalError` or `RunCancelledError` if the run ends so. After the `timeout` it raises
        `TimeoutError`, with the exception of a failing run, and the run goes on.
        """
        codec, deadline, pause = RULES.codec(type), _deadline(timeout), 0.005
        while True:
            try:
                run = _parsed(self._request("GET", _path("runs", key), deadline=deadline))
            except TimeoutError:
                break
            if _has_ended(run):
                return _outcome(key, run, codec)
            sleep(max(0, min(pause, deadline - monotonic())))
            pause = min(2 * pause, 1)
        return self._last_look(key, codec)

    def show(self, key: Key) -> dict[str, Any]:
        """A run's state, arguments and steps."""
        return cast("dict[str, Any]", _parsed(self._request("GET", _path("runs", key))))

    def signal(
        self, key: Key, name: str, value: Any = None, *, repeat: bool = False, id: Key | None = None
    ) -> bool:
        """Sends a signal. Returns False if the run has ended, or has another value for this signal.

        With `repeat`, the value is queued for `ctx.signal(name, repeat=True)`. It arrives once, however often
        the request is retried, or a send with the same `id` and value is repeated.
        """
        if id is not None and not repeat:
            raise ValueError("`id` needs `repeat=True`")
        path = _path("runs", key, "signal", text_of(name, "a signal's name"))
        if repeat:
            path += "?repeat=" + _segment(uuid4() if id is None else id)
        return _accepted(self._request("POST", path, RULES.for_unknown_receiver().encode(value)))

    def cancel(self, key: Key, *, force: bool = False) -> bool:
        """Cancels a run and its children; with `force`, without compensation. False if it has ended.

        Logs a warning if a failing effect or compensation keeps the run from ending.
        """
        reply = self._request("DELETE", _path("runs", key) + ("?force" if force else ""))
        if reply.status != CONFLICT and isinstance(answer := _parsed(reply), dict) and "warning" in answer:
            logger.warning("the run %r has not ended: %s, as does `force=True`", key, answer["warning"])
        return reply.status != CONFLICT

    def close(self) -> None:
        """Closes idle connections."""
        self._connections.close()

    def __enter__(self) -> Client:  # noqa: PYI034
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _last_look(self, key: Key, codec: Codec) -> Any:
        reply = self._connections.request("GET", _path("runs", key), None, LAST_LOOK_SECONDS)
        if reply.status in UNAVAILABLE:
            raise TimeoutError(f"the run has no result yet: {reply.text()}")
        run = _parsed(reply)
        if _has_ended(run):
            return _outcome(key, run, codec)
        state = {"fails": f": it fails: {run['about']}", "waits": f": it waits for {run['about']}"}
        raise TimeoutError(f"the run has no result yet{state.get(run['state'], '')}")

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


def _deadline(timeout: Timeout) -> float:
    return math.inf if timeout is None else monotonic() + seconds_of(timeout)


def _call(function: Function[Any, Any] | str, key: Key, argument: Any) -> tuple[str, str]:
    return _path("call", name_of(function), key), argument_codec(function, argument, RULES).encode(argument)


def _path(*segments: Key) -> str:
    return "".join("/" + _segment(segment) for segment in segments)


def _segment(key: Key) -> str:
    if isinstance(key, bool) or not isinstance(key, str | int | UUID | bytes):
        raise TypeError(f"a key must be a str, an int or a UUID, not {type(key).__name__}")
    return (
        str(int(key)) if isinstance(key, int) else str(key) if isinstance(key, UUID) else quote(key, safe="")
    )


def _has_ended(run: dict[str, Any]) -> bool:
    return "error" in run or run["state"] in ("cancelled", "done")


def _outcome(key: Key, run: dict[str, Any], codec: Codec) -> Any:
    if "error" in run:
        raise error_of(run)
    if run["state"] == "cancelled":
        raise RunCancelledError(key)
    return codec.decode(run["result"], "the run's result")


def _parsed(reply: Reply) -> Any:
    if reply.status >= 300:
        raise reply.error()
    return json.loads(reply.body)


def _accepted(reply: Reply) -> bool:
    if reply.status == CONFLICT:
        return False
    _parsed(reply)
    return True
