"""Runs a function for one request."""

import asyncio
import inspect
import json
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
from ._request import Record, Request
from ._types import decode, encode


def execute(function: Function[Any, Any], request: Request, host: Host) -> Replay:
    real = Replay(request, host.request_limit)
    for replay in _with_trials(real, host):
        with replay.executing(sys._getframe()):
            result = function(Context(replay, host, function.typed), _argument(function, request))
            _return(function, replay, result)
    return real


async def execute_async(function: AsyncFunction[Any, Any], request: Request, host: Host) -> Replay:
    real = Replay(request, host.request_limit)
    for replay in _with_trials(real, host):
        with replay.executing(sys._getframe(), asyncio.current_task()):
            ctx = AsyncContext(replay, host, function.typed)
            try:
                result = await function(ctx, _argument(function, request))
            finally:
                ctx._check_awaited()
            _return(function, replay, result)
    return real


def _with_trials(real: Replay, host: Host) -> Iterator[Replay]:
    """The executions of a request. A trial performs nothing, logs nothing, and its commands are not sent."""
    request = real.request

    def trial_of(steps: list[Record]) -> Replay:
        silent = replace(request, steps=steps, permit=None, permitted_step=None, replayed=math.inf)
        return Replay(silent, host.request_limit)

    cancelled = next((at for at, record in enumerate(request.steps) if "cancelled" in record), None)
    if cancelled is not None and request.revision:
        # Was the function failing when the run was cancelled?
        yield (trial := trial_of(request.steps[:cancelled]))
        real.deliver_cancellation_like(trial)
    yield real
    if request.is_first and not request.steps and real.outbox.performed is None and request.revision:
        first = _first_command(real)
        if first.get("do") == "mark":
            # Which step came first before the change?
            trial = trial_of([])
            trial.is_unpatched = True
            yield trial
            first = _first_command(trial)
        # Without a marker, only a retry policy keeps a first step from being performed.
        if first.get("do") == "run":
            real.keep_first_key(first["step"])


def _first_command(replay: Replay) -> Record:
    return json.loads(replay.outbox.commands[0]) if replay.outbox.commands else {}


def _argument(function: Function[Any, Any], request: Request) -> Any:
    try:
        return decode(function._argument, fresh(request.argument), f"the argument of `{function.name}`")
    except DecodeError as error:
        # If the run has begun, the code has changed. Ending the run would skip its compensation.
        if request.steps or request.permitted_step:
            raise
        raise FinalError(str(error)) from error


def _return(function: Function[Any, Any], replay: Replay, result: Any) -> None:
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the function returned a coroutine: await it, and make its decorators `async def`")

    def command() -> str:
        return f'{{"do":"return","value":{encode(function._result, result, by_class=function.typed)}}}'

    replay.end(f"the result of `{function.name}`", command)
