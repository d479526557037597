"""What one execution sees of others, and how its exceptions, rows and attempts end it."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar, copy_context
from http.client import HTTPConnection

import flask
import pytest
from support import HEADERS, PATIENCE, TYPED, free_port, mock_server, reply, respond, served

from anabranch import App, Client, FinalError, Retry, StepFailedError, TimedOutError

TENANT, TRACE = ContextVar("tenant", default="nobody"), ContextVar("trace", default=None)
needs_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="exception groups need Python 3.11")


def did(step, value=None, **fields):
    return {"step": step, "value": value, **fields}


def plain(ctx, tenant):
    if tenant:
        TENANT.set(tenant)
    return [TENANT.get(), TRACE.get()]


async def awaited(ctx, tenant):
    return plain(ctx, tenant)


def on_asgi(app, bodies):
    async def middleware(scope, receive, send):
        TRACE.set("request")
        await app(scope, receive, send)

    with served(middleware, port := free_port()):
        connection = HTTPConnection("127.0.0.1", port)
        for body in bodies:
            connection.request("POST", "/", body, HEADERS)
            yield connection.getresponse().read()
        connection.close()


def on_lambda(app, bodies):
    TRACE.set("request")
    for body in bodies:
        yield app.lambda_handler()({"httpMethod": "POST", "headers": HEADERS, "body": body}, None)["body"]


def on_google(app, bodies):
    TRACE.set("request")
    for body in bodies:
        yield app.cloud_function()(flask.Request.from_values(method="POST", headers=HEADERS, data=body))[0]


@pytest.mark.parametrize("platform", [on_asgi, on_lambda, on_google])
@pytest.mark.parametrize("body", [plain, awaited])
def test_each_execution_has_a_copy_of_the_context_variables(platform, body):
    app = App("t")
    request = {"version": 2, "revision": 2, "function": app.function(body).name, "key": "k", "steps": []}
    bodies = [json.dumps({**request, "arguments": tenant}) for tenant in ("acme", "", "", "")]
    responses = copy_context().run(list, platform(app, bodies))
    seen = [json.loads(response)["commands"][0]["value"] for response in responses]
    assert seen == [["acme", "request"], *[["nobody", "request"]] * 3]


def test_a_function_does_not_see_the_variables_of_an_action_that_a_replay_skips():
    def function(ctx, _):
        ctx.run("login", lambda _: bool(TENANT.set("acme")))
        return TENANT.get()

    assert reply(respond(function, id="a"))["commands"][-1]["value"] == "nobody"


@asynccontextmanager
async def session():
    async with asyncio.TaskGroup(), asyncio.TaskGroup():
        yield


@needs_groups
@pytest.mark.parametrize(
    ("record", "last"),
    [
        ({"step": "signal go", "error": "declined"}, {"do": "fail", "error": "declined"}),
        ({"cancelled": True}, {"do": "cancelled"}),
        ({"timed_out": 0, "id": None}, {"do": "return", "value": "late"}),
        (None, {"do": "signal", "name": "go", "within": None}),
    ],
)
def test_the_exceptions_of_the_package_pass_task_groups(record, last):
    async def function(ctx, _):
        with suppress(TimedOutError):
            async with ctx.timeout(1), session():
                await ctx.signal("go")
        return "late"

    steps = [TYPED, did("timeout"), *filter(None, [record])]
    assert reply(respond(function, steps=steps))["commands"][-1] == last


@needs_groups
@pytest.mark.parametrize(
    ("errors", "message", "is_retried"),
    [
        ([FinalError("declined"), FinalError("too")], "declined", False),
        ([OSError("a"), ConnectionError("b")], "OSError: a", True),
        ([OSError("a"), KeyError("bug")], "KeyError: 'bug'", False),
    ],
)
def test_a_step_looks_into_a_group(errors, message, is_retried):
    async def charge(_):
        async with session():
            raise ExceptionGroup("several", errors)  # noqa: F821

    def function(ctx, _):
        ctx.run("charge", charge, retry=Retry(on=OSError))

    performed = reply(respond(function, steps=[TYPED], id="a", perform="charge"))["performed"]
    assert performed["error"].endswith(message) and ("retry" in performed) == is_retried


@needs_groups
def test_a_group_with_another_exception_is_retried():
    def function(ctx, _):
        raise ExceptionGroup("several", [FinalError("declined"), KeyError("bug")])  # noqa: F821

    assert respond(function)["statusCode"] == 500


def store_then_change(ctx, table, row):
    table["k"] = row
    row["guests"].clear()


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("stored", [{"guests": ["ada"]}, None])
@pytest.mark.parametrize(
    ("then", "is_lost"),
    [
        (lambda ctx, table, row: None, True),
        (lambda ctx, table, row: table.__setitem__("other", 1), True),
        (store_then_change, True),
        (lambda ctx, table, row: table.__setitem__("k", row), False),
        (lambda ctx, table, row: table.__setitem__("k", {**row}), False),
        (lambda ctx, table, row: table.__setitem__("archive", [row]), False),
        (lambda ctx, table, row: table.__delitem__("k"), False),
        (lambda ctx, table, row: row["guests"].remove("bob"), False),
    ],
)
def test_a_change_to_a_row_must_be_stored(then, is_lost, stored, in_transaction):
    def function(ctx, _):
        with ctx.transaction() if in_transaction else suppress():  # noqa: B022
            row = ctx.table("t").get("k", {"guests": []})
            row["guests"].append("bob")
            then(ctx, ctx.table("t"), row)
        if in_transaction:
            ctx.sleep(1)

    steps = [TYPED, *[did("transaction")] * in_transaction, did("get t", stored, key="k")]
    response = respond(function, steps=steps)
    assert response["statusCode"] == (500 if is_lost else 200)
    assert ("the row 'k' of `t` was changed and not stored" in response["body"]) == is_lost


@pytest.mark.parametrize("changed", [0, 1])
@pytest.mark.parametrize("written", [0, 1])
def test_storing_one_read_of_a_row_does_not_store_another(changed, written):
    def function(ctx, _):
        table = ctx.table("t")
        reads = [table["k"], table["k"]]
        reads[changed]["guests"].append("ada")
        table["k"] = {**reads[written], "free": 1}

    read = did("get t", {"guests": [], "free": 2}, key="k")
    assert ("not stored" in respond(function, steps=[TYPED, read, read])["body"]) == (changed != written)


def test_a_changed_row_may_be_returned_or_aborted():
    def function(ctx, _):
        with suppress(FinalError), ctx.transaction():
            ctx.table("t")["k"].clear()
            raise FinalError("undone")
        row = ctx.table("t")["k"]
        row.sort()
        return {"sorted": row}

    read = did("get t", [2, 1], key="k")
    response = respond(function, steps=[TYPED, did("transaction"), read, did("abort"), read])
    assert reply(response)["commands"] == [{"do": "return", "value": {"sorted": [1, 2]}}]


@pytest.mark.parametrize(
    ("late", "options", "outcome"),
    [(False, {}, None), (True, {}, "raised"), (True, {"default": None}, None), (True, {"default": 0}, 0)],
)
def test_a_signal_that_times_out_raises_unless_it_has_a_default(late, options, outcome):
    def function(ctx, _):
        with suppress(TimedOutError):
            return ctx.signal("go", timeout=1, **options)
        return "raised"

    response = respond(function, steps=[TYPED, did("signal go", late=late)])
    assert reply(response)["commands"] == [{"do": "return", "value": outcome}]


def test_a_policy_is_announced_from_revision_2_and_ends_without_another_attempt():
    effects = []

    def function(ctx, _):
        try:
            ctx.run("charge", effects.append, retry=Retry(attempts=2, delay=3, max_delay=9))
        except StepFailedError as error:
            return [error.attempts, error.reason]

    run = {"do": "run", "step": "charge"}
    policy = {"retry": {"delay": 3, "factor": 2, "max_delay": 9}}
    for revision, command in [(1, run), (2, run | policy)]:
        assert reply(respond(function, steps=[TYPED], revision=revision))["commands"] == [command]
    ended = reply(respond(function, steps=[TYPED], id="a", perform="charge", failed=2))
    assert ended["commands"][0]["value"] == [
        2,
        "the last attempt had no response, and may have had its effect",
    ]
    assert reply(respond(function, steps=[TYPED, ended["performed"]]))["commands"] == ended["commands"]
    assert effects == []
    respond(function, steps=[TYPED], id="a", perform="charge", failed=1)
    assert effects == ["a"]


def test_attempts_that_outlast_a_proxy_count(processes):
    app, keys = App("t"), []

    @app.function
    def t(ctx, _):
        ctx.run("charge", keys.append, retry=Retry(attempts=2, delay=0.01))

    def proxy(_request, body):
        before = len(keys)
        response = app.lambda_handler()(
            {"httpMethod": "POST", "headers": HEADERS, "body": body.decode()}, None
        )
        return (504, "Gateway Timeout") if len(keys) > before else (response["statusCode"], response["body"])

    with mock_server(proxy) as port:
        service = processes.service("workflows", "serve", f"http://127.0.0.1:{port}/")
        with pytest.raises(StepFailedError, match="attempt 2.*no response"):
            Client(f"http://127.0.0.1:{service.port}").run(t, "run", None, timeout=PATIENCE)
    assert keys == [keys[0]] * 2
