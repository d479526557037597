"""Runs a function for one request."""

import asyncio
import inspect
import json
import math
from collections.abc import Callable, Iterator
from contextvars import copy_context
from copy import deepcopy
from dataclasses import replace
from typing import Any

from ._async_context import AsyncContext
from ._context import Context
from ._conversion import Codec, Rules
from ._errors import DecodeError, FinalError
from ._function import AsyncFunction, Function
from ._host import Host
from ._json import fresh
from ._replay import RULES, Replay
from ._request import Record, Request
from ._suspension import until_parked


def execute(
    function: Function[Any, Any], request: Request, host: Host, abandon: Callable[[Replay], object]
) -> Replay:
    def run(replay: Replay) -> None:
        replay.abandon = lambda _: abandon(_abandoned(real, replay))
        with replay.executing():
            argument, codec = _prepare(function, replay)
            _return(function, replay, codec, function(Context(replay, host), argument))

    real = Replay(request, host.request_limit, _rules(function, request))
    for replay in _with_trials(real, host):
        copy_context().run(run, replay)
    return real


async def execute_async(function: AsyncFunction[Any, Any], request: Request, host: Host) -> Replay:
    async def run(replay: Replay) -> None:
        with replay.executing(asyncio.current_task()):
            ctx, (argument, codec) = AsyncContext(replay, host), _prepare(function, replay)
            try:
                result = await until_parked(function(ctx, argument))
            finally:
                ctx._check_awaited()
            _return(function, replay, codec, result)

    real = Replay(request, host.request_limit, _rules(function, request))
    variables = copy_context()
    for replay in _with_trials(real, host):
        # The request's task has its own context variables, and a trial needs another copy.
        await (run(real) if replay is real else variables.run(asyncio.create_task, run(replay)))
    return real


def _abandoned(real: Replay, looping: Replay) -> Replay:
    real.failure = looping.failure
    real.outbox.commands.clear()
    _mark_if_new(real)
    return real


def _is_new(request: Request) -> bool:
    """A run may be cancelled before its first response."""
    is_cancelled_early = request.is_first and all("cancelled" in record for record in request.steps)
    return is_cancelled_early or not request.steps and request.permitted_step is None


def _mark_if_new(real: Replay) -> None:
    if _is_new(real.request) and real.request.revision:
        real.record_rules()


def _rules(function: Function[Any, Any], request: Request) -> Rules:
    if not request.revision:
        # The service cannot record markers.
        return Rules(function.typed is not False, strict=False)
    if _is_new(request):
        return Rules(function.typed is not False)
    marked = (RULES[record["mark"]] for record in request.steps[:3] if record.get("mark") in RULES)
    return next(marked, Rules(function.typed is True, strict=False))


def _with_trials(real: Replay, host: Host) -> Iterator[Replay]:
    """The executions of a request. A trial performs nothing, logs nothing, and its commands are not sent."""
    request = real.request

    def trial_of(steps: list[Record]) -> Replay:
        silent = replace(request, steps=steps, permit=None, permitted_step=None, replayed=math.inf)
        return Replay(silent, host.request_limit, real.rules)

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
    _mark_if_new(real)


def _first_command(replay: Replay) -> Record:
    return json.loads(replay.outbox.commands[0]) if replay.outbox.commands else {}


def _prepare(function: Function[Any, Any], replay: Replay) -> tuple[Any, Codec]:
    """The argument, and the result's codec, whose annotation is refused before any step if it is faulty."""
    request = replay.request
    argument, result = (function._codec(part, replay.rules, is_own=True) for part in ("argument", "return"))
    what, is_new = f"the argument of `{function.name}`", _is_new(request)
    try:
        return argument.decode(fresh(request.argument), what, is_foreign=is_new), result
    except DecodeError as error:
        if request.argument is None and function._defaults:
            return deepcopy(function._defaults[0]), result
        # If the run has begun, the code has changed. Ending the run would skip its compensation.
        if not is_new:
            raise
        raise FinalError(str(error)) from error


def _return(function: Function[Any, Any], replay: Replay, codec: Codec, result: Any) -> None:
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the function returned a coroutine: await it, and make its decorators `async def`")

    def command() -> str:
        data = codec.encode(result)
        replay.rows.passed_on(result)
        replay.rows.check()
        return f'{{"do":"return","value":{data}}}'

    replay.end(f"the result of `{function.name}`", command)
