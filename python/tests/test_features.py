"""Names, signals, markers, logging and async functions, against the service."""

import asyncio
import logging
from contextlib import suppress
from datetime import timedelta
from enum import Enum

import pytest
from support import PATIENCE, reaches

from anabranch import App, FinalError, Retry, TimedOutError


class Name(str, Enum):
    APP = "t"
    CHILD = "t.child"
    ANY = "any"


def test_a_subclass_of_str_is_a_name(serve):
    app = App(Name.APP)

    @app.function
    def child(ctx, _):
        return 1

    @app.function
    def t(ctx, _):
        table = ctx.table(Name.ANY)
        table[Name.ANY] = ctx.run(Name.ANY, lambda _: 1) + ctx.call(Name.CHILD) + ctx.spawn(Name.CHILD).join()
        ctx.sleep(timedelta(milliseconds=1))
        assert ctx.first([Name.ANY]) is Name.ANY and ctx.patched(Name.ANY)
        return [ctx.table("any")["any"], ctx.signal(Name.ANY)]

    client = serve(app)
    client.start(Name.APP, Name.ANY)
    client.signal(Name.ANY, Name.ANY, "sent")
    assert client.result("any", timeout=PATIENCE) == [3, "sent"]


def test_a_signal_without_a_value_is_no_timeout(serve):
    app = App("t")

    @app.function
    def t(ctx, seconds):
        return ctx.signal("approved", timeout=seconds, default="late")

    client = serve(app)
    client.start(t, "sent", 1000)
    client.signal("sent", "approved")
    assert [client.result("sent", timeout=PATIENCE), client.run(t, "late", 0.01)] == [None, "late"]


def test_repeated_signals_arrive_in_order_and_once(serve):
    app = App("t")

    @app.function
    def cart(ctx, _):
        items = [ctx.signal("add", repeat=True, timeout=0.01, default="none yet")]
        ctx.signal("open")
        while ctx.first("add", "checkout", repeat=True) == "add":
            items.append(ctx.signal("add", repeat=True))
        return items

    client = serve(app)
    client.start(cart, "cart")
    reaches(client, "cart", "waits", "open")
    for item, send in [("tea", None), ("tea", None), ("cup", "a&b"), ("pot", 1), ("cup", "a&b")]:
        assert client.signal("cart", "add", item, repeat=True, id=send)
    client.signal("cart", "checkout", repeat=True)
    client.signal("cart", "open")
    assert client.result("cart", timeout=PATIENCE) == ["none yet", "tea", "tea", "cup", "pot"]
    assert not client.signal("cart", "add", "late", repeat=True)


def test_a_marker_lets_code_change_under_running_workflows(serve):
    app, version = App("t"), 1

    @app.function
    def t(ctx, _):
        steps = []
        if version == 3 or version == 2 and ctx.patched("check"):
            steps.append(ctx.run("check", lambda _: "check"))
        ctx.signal("go")
        # The answer stays the same for the whole run.
        return [*steps, version == 2 and ctx.patched("check")]

    def start(key):
        client.start(t, key)
        reaches(client, key, "waits")

    def finish(key):
        client.signal(key, "go")
        return client.result(key, timeout=PATIENCE)

    client = serve(app)
    start("old")
    version = 2
    start("new")
    start("newer")
    assert [finish("old"), finish("new")] == [[False], ["check", True]]
    version = 3
    assert finish("newer") == ["check", False]


def test_each_line_is_logged_once(serve, caplog):
    app = App("t")

    @app.function
    def t(ctx, _):
        ctx.log.info("begin")
        for number in range(3):
            try:
                ctx.run("item", lambda _: ctx.log.info("inside"))
                ctx.table("t")["k"] = number
                ctx.log.info("wrote")
                ctx.table("t").get("k")
            finally:
                ctx.log.info("done %d", number)
        return ctx.replaying

    with caplog.at_level(logging.INFO, "anabranch.t"):
        assert serve(app).run(t, "a", None, timeout=PATIENCE) is False
    records = [record for record in caplog.records if record.name == "anabranch.t"]
    expected = [line for number in range(3) for line in ("inside", "wrote", f"done {number}")]
    assert [record.getMessage() for record in records] == ["begin", *expected]
    assert {record.run for record in records} == {"a"}


def test_async_functions_and_steps(serve):
    app = App("t")

    async def fetch(_key):
        return sum(await asyncio.gather(asyncio.sleep(0, 1), asyncio.sleep(0, 2)))

    @app.function
    def plain(ctx, _):
        return ctx.run("fetch", fetch)

    @app.function
    async def t(ctx, _):
        table = ctx.table("t")
        seen = [
            await ctx.run("a", fetch),
            await ctx.run("b", lambda key: fetch(key)),
            await ctx.run("c", bool),
        ]
        async with ctx.transaction():
            await table.put("k", 1)
            with suppress(FinalError):
                async with ctx.transaction():
                    await table.delete("k")
                    raise FinalError("undone")
        with pytest.raises(TimedOutError):
            async with ctx.timeout(0.01):
                await ctx.signal("never")
        child = await ctx.spawn(plain, None)
        assert await ctx.first(child, "never") is child
        return [*seen, await table.add("k", 1), await child.join(), await ctx.call(plain, None)]

    assert serve(app).run(t, "a", None, timeout=PATIENCE) == [3, 3, True, 2, 3, 3]


@pytest.mark.parametrize("change", ["marker", "policy"])
def test_a_failing_first_step_keeps_its_key_when_the_code_changes(serve, change):
    app, changed, keys = App("t"), None, []

    @app.function
    def t(ctx, _):
        version = changed
        if version == "marker" and ctx.patched("check"):
            ctx.run("check", lambda key: key)
        retry = Retry() if version == "policy" else None
        first = ctx.run("charge", lambda key: keys.append(key) or (key if version else 1 / 0), retry=retry)
        return [first, ctx.run("charge", lambda key: key)]

    client = serve(app)
    client.start(t, "run")
    reaches(client, "run", "fails")
    changed = change
    first, second = client.result("run", timeout=PATIENCE)
    assert set(keys) == {first} and len(keys) > 1 and second != first
