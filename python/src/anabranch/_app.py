"""A group of workflow functions behind one URL."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, Protocol, TypeVar, overload

from . import _platforms
from ._async_context import AsyncContext
from ._context import Context
from ._function import STEP_TIMEOUT, AsyncFunction, Function
from ._handler import VARIABLE, Handler
from ._hints import signature
from ._json import seconds_of, text_of
from ._platforms import Message, Receive, Send
from ._token import Token

A = TypeVar("A")
R = TypeVar("R")

LONGEST_STEP = timedelta(days=7)
SMALLEST_REQUEST_LIMIT = 16_384


class Decorator(Protocol):
    @overload
    def __call__(self, body: Callable[[AsyncContext, A], Awaitable[R]], /) -> AsyncFunction[A, R]: ...
    @overload
    def __call__(self, body: Callable[[Context, A], R], /) -> Function[A, R]: ...


class App:
    """Workflow functions that share tables. An instance is an ASGI application.

    Values are converted as their annotations say, unless `typed` is false. `typed=True` also applies to runs
    that have no marker of their rules. `max_request_bytes` is the largest request that the app's host accepts,
    if that is not the platform's known limit.

    Requests must carry the `token`, the token in `token_file` or ANABRANCH_FUNCTION_TOKEN, or else the one that
    a service of the same user has created on this machine. An `insecure` app needs no token.

    The local token is in $XDG_STATE_HOME/anabranch/function-token. Requests with an `Origin` header are
    always refused. Under ASGI, on asyncio or trio, each function has 64 threads.
    """

    def __init__(
        self,
        name: str,
        *,
        typed: bool | None = None,
        max_request_bytes: int | None = None,
        token: str | None = None,
        token_file: str | Path | None = None,
        insecure: bool = False,
    ) -> None:
        self.name = text_of(name, "an app's name")
        if not self.name or "." in self.name:
            raise ValueError(f"an app's name must not be empty or contain a dot: {self.name!r}")
        if max_request_bytes is not None and max_request_bytes < SMALLEST_REQUEST_LIMIT:
            raise ValueError(f"`max_request_bytes` must be at least {SMALLEST_REQUEST_LIMIT}")
        if insecure and (token is not None or token_file is not None):
            raise ValueError("an `insecure` app checks no token: remove either that option or the token")
        self._typed = None if typed is None else bool(typed)
        self._handler = Handler(
            None if insecure else Token(token, token_file, VARIABLE),
            max_request_bytes and int(max_request_bytes),
        )

    @overload
    def function(
        self, body: Callable[[AsyncContext, A], Awaitable[R]], *, step_timeout: float | timedelta = ...
    ) -> AsyncFunction[A, R]: ...
    @overload
    def function(
        self, body: Callable[[Context, A], R], *, step_timeout: float | timedelta = ...
    ) -> Function[A, R]: ...
    @overload
    def function(self, *, step_timeout: float | timedelta = ...) -> Decorator: ...
    def function(self, body: Any = None, *, step_timeout: float | timedelta = STEP_TIMEOUT) -> Any:
        """Registers a function as `APP.FUNCTION`, or as `APP` if it has the app's own name.

        The service repeats a request, and so its external step, after `step_timeout` without a response.

        `step_timeout` is at most seven days. Hosts have limits too: usually 60 s behind nginx or a load
        balancer, and 29 s behind API Gateway.
        """
        seconds = float(seconds_of(step_timeout))
        if not 0 < seconds <= LONGEST_STEP.total_seconds():
            raise ValueError(f"`step_timeout` must be positive, and at most {LONGEST_STEP.days} days")
        if body is None:
            return lambda body: self.function(body, step_timeout=seconds)
        if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
            raise TypeError(f"`{body.__name__}` must not `yield`")
        try:
            # A decorator may supply further parameters.
            signature(body, follow_wrapped=False).bind(None, None)
        except TypeError:
            raise TypeError(
                f"`{body.__name__}` must take a context and one argument, such as `(ctx, _)`; "
                "put several values into a dataclass"
            ) from None
        name = self.name if body.__name__ == self.name else f"{self.name}.{body.__name__}"
        is_async = inspect.iscoroutinefunction(body)
        function: Function[Any, Any] = (AsyncFunction if is_async else Function)(
            name, body, self._typed, seconds
        )
        self._handler.add(function)
        return function

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        await _platforms.asgi(self._handler, scope, receive, send)

    def lambda_handler(self) -> Callable[[Mapping[str, Any], object], dict[str, Any]]:
        """A handler for AWS Lambda, behind a function URL or API Gateway.

        The service does not sign requests, so a function URL needs the auth type `NONE`.
        """
        return lambda event, _context: _platforms.aws_lambda(self._handler, event)

    def cloud_function(self) -> Callable[[Any], tuple[str, int, dict[str, str]]]:
        """An HTTP function for Google's Functions Framework."""
        return lambda request: _platforms.flask(self._handler, request)
