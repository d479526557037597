"""Cancellation of runs that fail."""

import logging

import pytest
from support import PATIENCE, reaches, until

from anabranch import App, Cancelled, RunCancelledError


def test_cancel_frees_the_locks_of_a_failing_transaction(serve):
    app = App("t")

    @app.function
    def price(ctx, item):
        return 1 if item == "book" else ctx.table("prices")[item]

    @app.function
    def sell(ctx, order):
        item, in_callee = order
        try:
            with ctx.transaction():
                sold = ctx.table("totals").add("sold", 1)
                ctx.call(price, item) if in_callee else price(ctx, item)
        except Cancelled:
            return "compensated"
        return sold

    client = serve(app)
    for sold, in_callee in enumerate([False, True], 1):
        client.start(sell, f"bad {sold}", ["typo", in_callee])
        reaches(client, f"bad {sold}", "fails", "KeyError")
        client.start(sell, f"good {sold}", ["book", in_callee])
        assert client.cancel(f"bad {sold}")
        assert client.result(f"bad {sold}", timeout=PATIENCE) == "compensated"
        assert client.result(f"good {sold}", timeout=PATIENCE) == sold


def bug():
    return {}["missing"]


def at_once(ctx, effect):
    bug()


def after_a_step(ctx, effect):
    effect("book")
    bug()


def after_a_write(ctx, effect):
    ctx.table("t")["k"] = 1
    bug()


def in_a_block(ctx, effect):
    with ctx.timeout(1000):
        effect("book")
        bug()


def in_a_transaction(ctx, effect):
    with ctx.transaction():
        ctx.table("t").get("k")
        bug()


def before_cleanup(ctx, effect):
    try:
        bug()
    finally:
        effect("cleanup")


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (at_once, []),
        (after_a_step, ["book"]),
        (after_a_write, ["undo"]),
        (in_a_block, ["book", "undo"]),
        (in_a_transaction, ["undo"]),
        (before_cleanup, ["cleanup", "undo"]),
    ],
)
def test_a_failing_run_is_cancelled_and_compensates_only_from_a_step(serve, body, expected):
    app, effects = App("t"), []

    @app.function
    def t(ctx, _):
        def effect(name):
            ctx.run(name, lambda _: effects.append(name))

        try:
            body(ctx, effect)
        except Cancelled:
            effect("undo")
            raise

    client = serve(app)
    client.start(t, "run")
    reaches(client, "run", "fails", "KeyError")
    client.cancel("run")
    with pytest.raises(RunCancelledError):
        client.result("run", timeout=PATIENCE)
    assert effects == expected


def test_an_async_function_that_fails_is_cancelled_too(serve):
    app = App("t")

    @app.function
    async def t(ctx, _):
        try:
            async with ctx.timeout(1000):
                await ctx.sleep(0)
                bug()
        except Cancelled:
            return await ctx.run("undo", lambda _: "undone")

    client = serve(app)
    client.start(t, "run")
    reaches(client, "run", "fails", "KeyError")
    client.cancel("run")
    assert client.result("run", timeout=PATIENCE) == "undone"


@pytest.mark.parametrize("failing", ["effect", "compensation"])
def test_cancel_says_that_a_failing_effect_is_still_retried(serve, caplog, failing):
    app = App("t")

    @app.function
    def t(ctx, _):
        try:
            ctx.run("charge", lambda _: 1 / (failing != "effect"))
            ctx.signal("never")
        except Cancelled:
            ctx.run("refund", lambda _: 1 / 0)

    client = serve(app)
    client.start(t, "run")
    reaches(client, "run", "fails" if failing == "effect" else "waits")

    def warnings():
        client.cancel("run")
        return [record for record in caplog.records if record.levelno == logging.WARNING and record.args]

    assert "--force" in until(warnings)[-1].getMessage()
    assert "ZeroDivisionError" in reaches(client, "run", "fails", "--force")["about"]
    assert client.cancel("run", force=True)
    reaches(client, "run", "cancelled")


def test_a_run_whose_first_call_is_misspelt_can_be_cancelled(serve):
    app = App("t")

    @app.function
    def t(ctx, _):
        ctx.call("t.missing")

    client = serve(app)
    client.start(t, "run")
    reaches(client, "run", "fails", "t.missing")
    client.cancel("run")
    reaches(client, "run", "cancelled")
