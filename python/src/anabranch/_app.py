"""A group of workflow functions behind one URL."""

import hmac
import inspect
import logging
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

from . import _platforms
from ._context import Context, Function, execute
from ._platforms import Message, Receive, Response, Send
from ._replay import Replay, loads
from ._token import Token, TokenError

A = TypeVar("A")
R = TypeVar("R")

VARIABLE = "ANABRANCH_FUNCTION_TOKEN"
# The service sends a function at most this many requests at a time.
THREADS = 64

logger = logging.getLogger("anabranch")


class App:
    """Workflow functions that share tables. An instance is an ASGI application.

    Requests must carry the `token`, the token in `token_file`, or the one in ANABRANCH_FUNCTION_TOKEN.
    Without any of them, the app accepts every request and logs a warning.
    """

    def __init__(self, name: str, *, token: str | None = None, token_file: str | Path | None = None) -> None:
        if not name or "." in name:
            raise ValueError(f"an app's name must not be empty or contain a dot: {name!r}")
        self.name = name
        self._handler = _Handler(Token(token, token_file, VARIABLE))
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix=f"anabranch-{name}")

    def function(self, body: Callable[[Context, A], R]) -> Function[A, R]:
        """Registers a function as `APP.FUNCTION`, or as `APP` if it has the app's own name."""
        if inspect.iscoroutinefunction(body) or inspect.isgeneratorfunction(body):
            raise TypeError(f"`{body.__name__}` must be a plain `def`, without `async` or `yield`")
        name = self.name if body.__name__ == self.name else f"{self.name}.{body.__name__}"
        if name in self._handler.functions:
            raise ValueError(f"there are two functions `{name}`")
        function = self._handler.functions[name] = Function(name, body)
        return function

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        await _platforms.asgi(self._handler, self._threads, scope, receive, send)

    def lambda_handler(self) -> Callable[[Mapping[str, Any], object], dict[str, Any]]:
        """A handler for AWS Lambda, behind a function URL or API Gateway."""
        return lambda event, _context: _platforms.aws_lambda(self._handler, event)

    def cloud_function(self) -> Callable[[Any], tuple[str, int, dict[str, str]]]:
        """An HTTP function for Google's Functions Framework."""
        return lambda request: _platforms.flask(self._handler, request)


class _Handler:
    def __init__(self, token: Token) -> None:
        self.functions: dict[str, Function[Any, Any]] = {}
        self._token = token
        self._warned = False

    def refusal(self, method: str, authorization: str) -> Response | None:
        try:
            token = self._token.current()
        except TokenError as error:
            logger.error("requests are refused: %s", error)
            return Response(503, "the function cannot read its token; see its log")
        scheme, _, presented = authorization.partition(" ")
        if token is None:
            if not self._warned:
                self._warned = True
                logger.warning("anyone who can connect can run the workflow functions: set %s", VARIABLE)
        elif scheme.lower() != "bearer" or not hmac.compare_digest(
            presented.encode(errors="replace"), token.encode()
        ):
            return Response(401, f"the token is missing or wrong: give the service the same {VARIABLE}")
        if method != "POST":
            return Response(405, "this URL takes POST requests from `anabranch workflows serve`")
        return None

    def respond(self, body: bytes) -> Response:
        try:
            request = loads(body)
            if request["version"] < 2:
                raise ValueError
            name, key, argument = str(request["function"]), request["key"], request["arguments"]
            replay = Replay(request["steps"], request.get("id"), request.get("perform"))
        except (ValueError, KeyError, TypeError, RecursionError):
            return Response(400, "this is no request of protocol version 2; is the service up to date?")
        function = self.functions.get(name)
        if function is None:
            return Response(404, f"this app has no function `{name}`, only: {', '.join(self.functions)}")
        response = execute(function, key, argument, replay)
        if replay.failure is not None:
            logger.error("`%s` failed in the run %r, and will be retried", name, key, exc_info=replay.failure)
        if response is None:
            return Response(500, f"{type(replay.failure).__name__}: {replay.failure}")
        return Response(200, response)
