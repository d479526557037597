"""Adapters from each platform's calling convention to one request handler."""

import asyncio
import base64
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from concurrent.futures import Executor
from typing import Any, NamedTuple, Protocol

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]


class Response(NamedTuple):
    status: int
    body: str

    @property
    def headers(self) -> dict[str, str]:
        kind = "application/json" if self.status == 200 else "text/plain; charset=utf-8"
        return {"content-type": kind, "x-content-type-options": "nosniff"}


class Handler(Protocol):
    def refusal(self, method: str, authorization: str) -> Response | None:
        """The response to a request whose body need not be read."""

    def respond(self, body: bytes) -> Response:
        """Runs a function, and blocks meanwhile."""


async def asgi(handler: Handler, threads: Executor, scope: Message, receive: Receive, send: Send) -> None:
    if scope["type"] == "lifespan":
        for phase in ("startup", "shutdown"):
            await receive()
            await send({"type": f"lifespan.{phase}.complete"})
        return
    if scope["type"] != "http":
        raise ValueError(f"workflow functions are served over HTTP, not {scope['type']}")
    authorization = dict(scope["headers"]).get(b"authorization", b"").decode("latin-1")
    response = handler.refusal(scope["method"], authorization)
    if response is None:
        body, more = bytearray(), True
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message.get("body", b"")
            more = message.get("more_body", False)
        response = await asyncio.get_running_loop().run_in_executor(threads, handler.respond, bytes(body))
    content = response.body.encode(errors="replace")
    headers = {**response.headers, "content-length": str(len(content))}
    encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": response.status, "headers": encoded})
    await send({"type": "http.response.body", "body": content})


def aws_lambda(handler: Handler, event: Mapping[str, Any]) -> dict[str, Any]:
    # Payload format 1.0 has `httpMethod`, and keeps the case of header names.
    method = event.get("httpMethod") or event.get("requestContext", {}).get("http", {}).get("method", "")
    headers = {name.lower(): value for name, value in (event.get("headers") or {}).items()}
    response = handler.refusal(method, headers.get("authorization", ""))
    if response is None:
        body = event.get("body") or ""
        response = handler.respond(base64.b64decode(body) if event.get("isBase64Encoded") else body.encode())
    return {
        "statusCode": response.status,
        "headers": response.headers,
        "body": response.body,
        "isBase64Encoded": False,
    }


def flask(handler: Handler, request: Any) -> tuple[str, int, dict[str, str]]:
    response = handler.refusal(request.method, request.headers.get("Authorization", ""))
    if response is None:
        response = handler.respond(request.get_data())
    return response.body, response.status, response.headers
