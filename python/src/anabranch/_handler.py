"""Answers the service's requests, on any platform."""

from __future__ import annotations

import asyncio
import hmac
import json
import os
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._execution import execute, execute_async
from ._failures import printable
from ._function import AsyncFunction, Function
from ._host import Host
from ._log import logger
from ._replay import Replay
from ._request import Histories, Request
from ._threads import THREADS, Threads
from ._token import Token, TokenError, local_file

VARIABLE = "ANABRANCH_FUNCTION_TOKEN"
NO_TOKEN = (
    f"this app has no token: give it and the service the same {VARIABLE}, or start "
    "`anabranch workflows serve` as the app's user on the app's machine"
)
# The service adapts its request to the headers of a response with this status, and sends it again.
AGAIN = 409


class Response(NamedTuple):
    status: int
    body: str
    more_headers: tuple[tuple[str, str], ...] = ()

    @property
    def headers(self) -> dict[str, str]:
        kind = "application/json" if self.status == 200 else "text/plain; charset=utf-8"
        return {"content-type": kind, "x-content-type-options": "nosniff", **dict(self.more_headers)}


class Handler:
    def __init__(self, token: Token | None, request_limit: int | None) -> None:
        self._token = token
        self._request_limit = request_limit
        self._functions: dict[str, tuple[Function[Any, Any], Threads]] = {}
        self._histories = Histories()
        # By function, the responses to requests that have cost a thread, so that a retry costs no other.
        self.abandoned: dict[str, dict[tuple[str, int], Response]] = {}

    def add(self, function: Function[Any, Any]) -> None:
        if function.name in self._functions:
            raise ValueError(f"there are two functions `{function.name}`")
        self._functions[function.name] = (function, Threads(f"anabranch-{function.name}"))

    def refusal(self, method: str, headers: Mapping[str, str], token: str | None = None) -> Response | None:
        """The response to a request whose body need not be read. `token` replaces the app's own."""
        if "origin" in headers:
            return Response(403, "requests with an `Origin` header, as from web pages, are refused")
        if token is None and self._token is not None:
            try:
                token = self._token.current()
                if token is None and os.path.exists(file := local_file()):
                    token = Token(None, file, VARIABLE).current()
            except TokenError as error:
                logger.error("requests are refused: %s", error)
                return Response(503, "the function cannot read its token; see its log")
            if token is None:
                logger.error("%s, which creates %s", NO_TOKEN, local_file())
                return Response(401, NO_TOKEN)
        if token is not None and not _has_token(headers.get("authorization", ""), token):
            return Response(
                401, f"the token is missing or wrong: give the service and the app the same {VARIABLE}"
            )
        if method != "POST":
            advice = "this URL takes POST requests from `anabranch workflows serve`"
            return Response(405, advice, (("allow", "POST"),))
        return None

    def respond(self, body: bytes, platform_limit: int | None = None) -> Response:
        """Runs a function, and blocks meanwhile."""
        job = self.prepare(body, None, platform_limit)
        return job if isinstance(job, Response) else job.start().result()

    def prepare(
        self, body: bytes, loop: asyncio.AbstractEventLoop | None, platform_limit: int | None = None
    ) -> Job | Response:
        try:
            fields = json.loads(body)
            if fields.get("list") is True:
                return Response(200, json.dumps({"functions": list(self._functions)}))
            request = Request.parse(fields)
        except (AttributeError, ValueError, KeyError, TypeError, OverflowError, RecursionError):
            return Response(400, "this is no request of protocol version 2; is the service up to date?")
        if request.function not in self._functions:
            return Response(
                404, f"this app has no function `{request.function}`, only: {', '.join(self._functions)}"
            )
        function, threads = self._functions[request.function]
        cached = self._histories.complete(request)
        if cached is not None or request.timeout not in (None, function.step_timeout):
            headers = (
                ("anabranch-cached", str(len(request.steps) if cached is None else cached)),
                ("anabranch-timeout", str(function.step_timeout)),
            )
            advice = "send the request again, adapted to the headers of this response"
            return Response(AGAIN, advice, headers if request.history else headers[1:])
        abandoned = self.abandoned.get(function.name, {})
        if known := abandoned.get((request.key, len(request.steps))):
            return known
        if len(abandoned) >= THREADS:
            return Response(500, f"too many threads are lost; {next(iter(abandoned.values())).body}")
        host = Host(threads, loop, self._request_limit or platform_limit, self._functions)
        return Job(self, function, request, host)

    def response(self, replay: Replay) -> Response:
        request, failure = replay.request, replay.failure
        self._report(replay)
        headers = [("anabranch-cached", str(len(request.steps)))] if request.history else []
        if not replay.has_attempted_effect:
            headers.append(("anabranch-no-effect", "true"))
        if replay.has_ended:
            self._histories.forget(request)
        if failure is None or replay.outbox.performed is not None:
            return Response(200, replay.outbox.json(request.revision), tuple(headers))
        return Response(500, printable(f"{type(failure).__name__}: {failure}"), tuple(headers))

    def _report(self, replay: Replay) -> None:
        name, key = replay.request.function, replay.request.key
        if replay.failed_attempt is not None:
            attempt = replay.request.failed + 1
            logger.warning(
                "`%s`: attempt %d failed in the run %r", name, attempt, key, exc_info=replay.failed_attempt
            )
        if replay.failure is not None:
            logger.error("`%s` failed in the run %r, and will be retried", name, key, exc_info=replay.failure)


def _has_token(authorization: str, token: str) -> bool:
    scheme, _, presented = authorization.partition(" ")
    return scheme.lower() == "bearer" and hmac.compare_digest(
        presented.encode(errors="replace"), token.encode()
    )


@dataclass(frozen=True)
class Job:
    """A valid request, and the ways to run its function."""

    handler: Handler
    function: Function[Any, Any]
    request: Request
    host: Host

    def start(self) -> Future[Response]:
        """In one of the function's threads, or as a task of its own."""
        if isinstance(self.function, AsyncFunction):
            return self.host.schedule(self._run_async(self.function))
        return self.host.threads.submit(self._run)

    def _run(self) -> Response:
        return self.handler.response(execute(self.function, self.request, self.host, self._abandon))

    def _abandon(self, replay: Replay) -> None:
        response = self.handler.response(replay)
        if response.status != 200:
            request = (self.request.key, len(self.request.steps))
            self.handler.abandoned.setdefault(self.function.name, {})[request] = response
        self.host.threads.abandon(response)

    async def _run_async(self, function: AsyncFunction[Any, Any]) -> Response:
        return self.handler.response(await execute_async(function, self.request, self.host))
