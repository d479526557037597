"""Functions that use a context concurrently, or swallow their suspension."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from support import PATIENCE, post, respond

from anabranch import App


@pytest.mark.parametrize("swallows", [False, True])
def test_another_thread_is_refused(swallows):
    effects = []

    def function(ctx, _):
        with ThreadPoolExecutor(1) as pool, suppress(*[Exception] * swallows):
            pool.submit(ctx.run, "price", effects.append).result()

    response = respond(function, id="a")
    assert (response["statusCode"], effects) == (500, [])
    assert "thread" in response["body"] and "spawn" in response["body"]


async def gathers(ctx, effect):
    await asyncio.gather(ctx.run("a", effect), ctx.run("b", effect), return_exceptions=True)


async def gathers_helpers(ctx, effect):
    async def helper():
        await ctx.run("a", effect)

    await asyncio.gather(helper(), helper(), return_exceptions=True)


async def forgets_await(ctx, effect):
    ctx.run("a", effect)


async def forgets_await_in_a_transaction(ctx, effect):
    async with ctx.transaction():
        ctx.table("t").put("k", 1)


@pytest.mark.parametrize("body", [gathers, gathers_helpers, forgets_await, forgets_await_in_a_transaction])
def test_concurrent_steps_are_refused(body):
    effects = []

    async def function(ctx, _):
        await body(ctx, effects.append)

    response = respond(function, id="a")
    assert (response["statusCode"], effects) == (500, [])
    assert "spawn" in response["body"]


def once(ctx, _):
    with suppress(BaseException):
        ctx.sleep(1)
    ctx.sleep(2)


def loop(ctx, _):
    while True:
        try:
            return ctx.sleep(1)
        except BaseException:  # noqa: BLE001, S112
            continue


def suppressing_loop(ctx, _):
    while True:
        with suppress(BaseException):
            return ctx.sleep(1)


def nested_loops(ctx, _):
    while True:
        with suppress(BaseException):
            while True:
                with suppress(BaseException):
                    loop(ctx, _)


def loop_in_a_handler(ctx, _):
    try:
        ctx.sleep(1)
    except BaseException:  # noqa: BLE001
        loop(ctx, _)


async def async_loop(ctx, _):
    while True:
        with suppress(BaseException):
            return await ctx.sleep(1)
        await asyncio.sleep(0)


@pytest.mark.parametrize("body", [once, loop, suppressing_loop, nested_loops, loop_in_a_handler, async_loop])
def test_a_swallowed_suspension_fails_the_request_and_names_the_place(body, caplog):
    response = respond(body)
    assert response["statusCode"] == 500
    assert all("swallowed" in text and f"{__file__}:" in text for text in (response["body"], caplog.text))


def test_the_retries_of_a_looping_run_cost_one_thread():
    app = App("stubborn")
    app.function(loop)
    assert {post(app, function="stubborn.loop")["statusCode"] for _ in range(3)} == {500}
    assert [thread.name for thread in threading.enumerate()].count("anabranch-stubborn.loop") == 1


def test_cleanup_is_not_mistaken_for_swallowing(caplog):
    lock = threading.Lock()

    def function(ctx, _):
        with ExitStack() as stack:
            stack.enter_context(lock)
            for _ in range(100):
                stack.callback(ctx.run, "undo", print)
            with ctx.timeout(1), ctx.transaction():
                ctx.table("t").get("k")

    assert respond(function)["statusCode"] == 200
    assert not lock.locked() and "swallowed" not in caplog.text


def test_a_step_that_asyncio_cancels_fails_the_request():
    async def function(ctx, _):
        task = asyncio.current_task()

        async def charge(_):
            # What `asyncio.timeout` does, which Python 3.10 lacks.
            task.cancel()
            await asyncio.sleep(PATIENCE)

        with suppress(asyncio.CancelledError):
            await ctx.run("charge", charge)
        return "gave up"

    response = respond(function, id="a")
    assert response["statusCode"] == 500 and "`ctx.timeout`" in response["body"]
    assert "anabranch-no-effect" not in response["headers"]
