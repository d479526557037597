"""Adapters from each platform's calling convention to one request handler."""

import asyncio
import base64
import importlib
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from typing import Any

from ._handler import Handler, Response

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

# The platforms' limits for a request and for a response. Google's is that of its first generation.
LAMBDA_BYTES = 6 << 20
CLOUD_FUNCTION_BYTES = 10_000_000


async def asgi(handler: Handler, scope: Message, receive: Receive, send: Send) -> None:
    if scope["type"] == "lifespan":
        for phase in ("startup", "shutdown"):
            await receive()
            await send({"type": f"lifespan.{phase}.complete"})
        return
    if scope["type"] != "http":
        raise ValueError(f"workflow functions are served over HTTP, not {scope['type']}")
    received = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}
    response = handler.refusal(scope["method"], received)
    if response is None:
        body, more = bytearray(), True
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message.get("body", b"")
            more = message.get("more_body", False)
        response = await _respond(handler, bytes(body))
    content = response.body.encode(errors="replace")
    headers = {**response.headers, "content-length": str(len(content))}
    encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": response.status, "headers": encoded})
    await send({"type": "http.response.body", "body": content})


async def _respond(handler: Handler, body: bytes) -> Response:
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        loop = None
    job = handler.prepare(body, loop)
    if isinstance(job, Response):
        return job
    if loop is not None:
        return await asyncio.wrap_future(job.start())
    # The other event loop of ASGI servers. Its default limiter would be shared by all functions.
    trio = importlib.import_module("trio")
    response: Response = await trio.to_thread.run_sync(job.start().result, limiter=trio.CapacityLimiter(1))
    return response


def aws_lambda(handler: Handler, event: Mapping[str, Any]) -> dict[str, Any]:
    # Payload format 1.0 has `httpMethod`, and keeps the case of header names.
    method = event.get("httpMethod") or event.get("requestContext", {}).get("http", {}).get("method", "")
    headers = {name.lower(): value for name, value in (event.get("headers") or {}).items()}
    response = handler.refusal(method, headers)
    if response is None:
        body = event.get("body") or ""
        content = base64.b64decode(body) if event.get("isBase64Encoded") else body.encode()
        response = handler.respond(content, LAMBDA_BYTES)
    return {
        "statusCode": response.status,
        "headers": response.headers,
        "body": response.body,
        "isBase64Encoded": False,
    }


def flask(handler: Handler, request: Any) -> tuple[str, int, dict[str, str]]:
    response = handler.refusal(
        request.method, {name.lower(): value for name, value in request.headers.items()}
    )
    if response is None:
        response = handler.respond(request.get_data(), CLOUD_FUNCTION_BYTES)
    return response.body, response.status, response.headers
