"""Runs a function for one request."""

import asyncio
import math
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from ._async_context import AsyncContext
from ._context import Context
from ._errors import DecodeError, FinalError
from ._function import AsyncFunction, Function
from ._host import Host
from ._json import fresh
from ._replay import Replay
from ._request import Request
from ._types import decode, encode


def execute(function: Function[Any, Any], request: Request, host: Host) -> Replay:
    for replay in _replays(request, host):
        with replay.executing(sys._getframe()):
            result = function(Context(replay, host, function.typed), _argument(function, request))
            _return(function, replay, result)
    return replay


async def execute_async(function: AsyncFunction[Any, Any], request: Request, host: Host) -> Replay:
    for replay in _replays(request, host):
        with replay.executing(sys._getframe(), asyncio.current_task()):
            ctx = AsyncContext(replay, host, function.typed)
            try:
                result = await function(ctx, _argument(function, request))
            finally:
                ctx._check_awaited()
            _return(function, replay, result)
    return replay


def _replays(request: Request, host: Host) -> Iterator[Replay]:
    """The executions of a request. If the run is cancelled, a trial finds out whether it was failing then."""
    replay = Replay(request, host.request_limit)
    cancelled = next((at for at, record in enumerate(request.steps) if "cancelled" in record), None)
    if cancelled is not None and request.revision:
        before = replace(request, steps=request.steps[:cancelled], permit=None, permitted_step=None)
        trial = Replay(replace(before, replayed=math.inf), host.request_limit)
        yield trial
        replay.deliver_cancellation_like(trial)
    yield replay


def _argument(function: Function[Any, Any], request: Request) -> Any:
    try:
        return decode(function._argument, fresh(request.argument), f"the argument of `{function.name}`")
    except DecodeError as error:
        # If the run has begun, the code has changed. Ending the run would skip its compensation.
        if request.steps or request.permitted_step:
            raise
        raise FinalError(str(error)) from error


def _return(function: Function[Any, Any], replay: Replay, result: Any) -> None:
    def command() -> str:
        return f'{{"do":"return","value":{encode(function._result, result, by_class=function.typed)}}}'

    replay.end(f"the result of `{function.name}`", command)
