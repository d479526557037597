"""Final errors, retry policies, and values that cannot be recorded."""

import asyncio
import json
from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timezone
from decimal import Decimal
from functools import reduce

import pytest
from support import PATIENCE, post, reaches, reply, respond

from anabranch import (
    App,
    Cancelled,
    Context,
    FinalError,
    Retry,
    RunCancelledError,
    StepFailedError,
    TimedOutError,
    UnrecordableError,
)


class Declined(FinalError):
    def __init__(self, card, *, amount):
        super().__init__(f"{card} is declined")
        self.card, self.amount = card, amount


@dataclass(frozen=True)
class Frozen(FinalError):
    code: int


def fail(error):
    raise error


def test_a_subclass_keeps_its_class_across_steps_calls_and_replays(serve):
    app = App("shop")

    @app.function
    def pay(ctx, _):
        ctx.run("charge", lambda _: fail(Declined("visa", amount=Decimal("1.10"))))

    @app.function
    def order(ctx, _):
        class Local(FinalError):
            pass

        seen = []
        for error in (Local("here"), Frozen(7)):
            try:
                ctx.run("check", lambda _, error=error: fail(error))
            except (Local, Frozen) as caught:
                seen.append([type(caught).__name__, getattr(caught, "code", None)])
        with pytest.raises(Declined, match="^visa is declined$") as declined:
            ctx.call(pay, None)
        ctx.sleep(0)
        return [*seen, declined.value.card, repr(declined.value.amount)]

    client = serve(app)
    expected = [["Local", None], ["Frozen", 7], "visa", "Decimal('1.10')"]
    assert client.run(order, "order", None, timeout=PATIENCE) == expected
    for wait in (lambda: client.run(pay, "pay", None), lambda: client.result("pay")):
        with pytest.raises(Declined) as declined:
            wait()
        assert declined.value.amount == Decimal("1.10")


def test_an_unknown_class_becomes_its_base_and_is_passed_on():
    app, caught = App("t"), []

    @app.function
    def t(ctx, _):
        try:
            ctx.call("other")
        except Declined as error:
            caught.append(str(error))
            raise

    detail = {"classes": ["bank:Expired", f"{__name__}:Declined"], "args": [], "attributes": {}}
    record = {"step": "call other", "error": "expired", "detail": detail}
    commands = json.loads(post(app, function="t", steps=[record])["body"])["commands"]
    assert (caught, commands) == (["expired"], [{"do": "fail", "error": "expired", "detail": detail}])


UNRECORDABLE = {
    "datetime": datetime(2020, 1, 2, tzinfo=timezone.utc),
    "set": {1},
    "nan": float("nan"),
    "65 bits": 2**64,
    "negative": [-(2**63) - 1],
    "surrogate": b"caf\xe9".decode(errors="surrogateescape"),
    "deep": reduce(lambda inner, _: [inner], range(125), 0),
    "17 MiB": "x" * (17 << 20),
}
RECORDABLE = [2**64 - 1, -(2**63), "é😀", "1" * 30, reduce(lambda inner, _: [inner], range(124), 0)]


@pytest.mark.parametrize("text", ["", '"', "\\", '\\"', "]" * 200, "[" * 200, "1" * 30])
def test_a_string_does_not_affect_the_limits_of_the_value_after_it(text: str) -> None:
    def is_recorded(value: object) -> bool:
        def t(ctx: Context, _: None) -> None:
            ctx.run("step", lambda _: [text, value, text])

        return "value" in reply(respond(t, id="key"))["performed"]

    deepest = reduce(lambda inner, _: {"a": inner}, range(122), {})
    assert is_recorded(deepest) and not is_recorded([deepest])
    assert is_recorded(2**64 - 1) and not is_recorded(2**64)


def test_an_unrecordable_result_does_not_repeat_its_effect(serve):
    app, effects = App("t"), Counter()

    @app.function
    def mail(ctx, kind):
        try:
            ctx.run("send-mail", lambda _: effects.update([kind]) or UNRECORDABLE[kind])
        except Cancelled:
            return "compensated"

    @app.function
    def echo(ctx, index):
        value = ctx.run("value", lambda _: RECORDABLE[index])
        ctx.table("t")[index] = value
        return ctx.table("t")[index]

    client = serve(app)
    for kind in UNRECORDABLE:
        client.start(mail, kind, kind)
        reaches(
            client, kind, "fails", "the step `send-mail` was performed, and its result cannot be recorded"
        )
        client.cancel(kind)
        assert client.result(kind, timeout=PATIENCE) == "compensated"
    assert effects == Counter(UNRECORDABLE.keys())
    for index, value in enumerate(RECORDABLE):
        assert client.run(echo, index, index, timeout=PATIENCE) == value


@pytest.mark.parametrize("where", ["`put t`", "`call t.use`", "the result of `t.use`"])
def test_other_unrecordable_values_are_named_and_keep_the_effect_before_them(serve, where):
    app, effects = App("t"), []

    @app.function
    def use(ctx, _):
        ctx.run("charge", effects.append)
        if where == "`put t`":
            ctx.table("t")["k"] = 2**64
        elif where == "`call t.use`":
            ctx.call(use, 2**64)
        return 2**64

    client = serve(app)
    client.start(use, "run")
    reaches(client, "run", "fails", f"{where} cannot be recorded")
    client.cancel("run")
    with pytest.raises(RunCancelledError):
        client.result("run", timeout=PATIENCE)
    assert len(effects) == 1
    with pytest.raises(UnrecordableError):
        client.start(use, "other", 2**64)


def test_a_history_stays_within_the_request_limit(serve):
    app, effects = App("t", max_request_bytes=100_000), []

    @app.function
    def large(ctx, _):
        return "x" * 40_000

    @app.function
    def grow(ctx, how):
        for _ in range(3000):
            if how == "run":
                ctx.run("fetch", lambda key: effects.append(key) or '"' * 10_000)
            elif how == "call":
                ctx.call(large, None)
            else:
                ctx.table("t")["k" * 100] = 1

    client = serve(app)
    for how, step in [("run", "`fetch`"), ("call", "`call t.large`"), ("put", "`put t`")]:
        client.start(grow, how, how)
        assert step in reaches(client, how, "fails", "host's request limit")["about"]
        client.cancel(how)
        reaches(client, how, "cancelled")
    assert len(effects) == 3


def test_lambda_has_its_limit_by_default():
    app = App("t")

    @app.function
    def t(ctx, _):
        ctx.run("fetch", lambda _: "x" * (2 << 20))

    reply = json.loads(post(app, function="t", id="a", bytes=4 << 20)["body"])
    assert "request limit of 6291456 bytes" in reply["performed"]["error"]
    assert reply["most_bytes"] < 6 << 20


def test_a_retry_policy(serve):
    app, keys = App("t"), []

    @app.function
    def charge(ctx, failures):
        def attempt(key):
            keys.append(key)
            if failures < 0:
                raise KeyError("bug")
            return len(keys) if len(keys) > failures else fail(ConnectionError(f"refused {len(keys)}"))

        try:
            return ctx.run("charge", attempt, retry=Retry(attempts=3, delay=0.01, on=OSError))
        except StepFailedError as error:
            ctx.sleep(0)
            return [error.step, error.attempts, error.kind, error.reason]

    client = serve(app)
    for failures, attempts, result in [
        (2, 3, 3),
        (3, 3, ["charge", 3, "ConnectionError", "refused 3"]),
        (-1, 1, ["charge", 1, "KeyError", "'bug'"]),
    ]:
        keys.clear()
        assert client.run(charge, failures, failures, timeout=PATIENCE) == result
        assert keys == [keys[0]] * attempts
    with pytest.raises(ValueError, match="attempts"):
        Retry(attempts=0)


def test_a_timeout_ends_the_retries_and_is_final_if_uncaught(serve):
    app, keys = App("t"), []

    @app.function
    def charge(ctx, catches):
        try:
            with ctx.timeout(2):
                ctx.run("charge", lambda key: keys.append(key) or 1 / 0, retry=Retry(delay=1000))
        except TimedOutError as error:
            if not catches:
                raise
            return error.unknown

    client = serve(app)
    assert [client.run(charge, "caught", True, timeout=PATIENCE)] == keys
    with pytest.raises(FinalError, match="^TimedOutError"):
        client.run(charge, "uncaught", False, timeout=PATIENCE)


def test_a_client_that_times_out_reports_why_the_run_fails(serve):
    app = App("t")

    @app.function
    def divide(ctx, divisor):
        return 1 // divisor

    client = serve(app)
    client.start(divide, "zero", 0)
    reaches(client, "zero", "fails")
    for wait in (
        lambda: client.run(divide, "zero", 0, timeout=0.1),
        lambda: client.result("zero", timeout=0),
    ):
        with pytest.raises(TimeoutError, match="ZeroDivisionError"):
            wait()
    assert client.run(divide, "one", 1, timeout=None) == 1
    assert client.result("one", timeout=0) == client.run(divide, "one", 1, timeout=0) == 1


@pytest.mark.parametrize("error", [StopIteration(), asyncio.CancelledError(), SystemExit(1)])
def test_no_exception_of_an_action_escapes_the_policy(serve, error):
    app = App("t")

    @app.function
    async def t(ctx, _):
        await ctx.run("charge", lambda _: fail(error), retry=Retry(attempts=2, delay=0))

    with pytest.raises(StepFailedError, match=f"attempt 2.*{type(error).__name__}"):
        serve(app).run(t, "run", None, timeout=PATIENCE)


@dataclass
class Line:
    price: Decimal


@dataclass(slots=True)
class Slotted(FinalError):
    details: object


def test_attributes_keep_their_types_and_frozen_errors_pass_blocks(serve):
    app, details = App("t"), {1: [Decimal(1), Line(Decimal(2))], "at": (UNRECORDABLE["datetime"], None)}

    @app.function
    async def t(ctx, _):
        with pytest.raises(Frozen):
            async with ctx.timeout(1000), ctx.transaction():
                raise Frozen(1)
        await ctx.run("check", lambda _: fail(Slotted(details)))

    with pytest.raises(Slotted) as raised:
        serve(app).run(t, "run", None, timeout=PATIENCE)
    assert raised.value.details == details
