"""What a function responds to a request, without a service."""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from support import HEADERS

from anabranch import App, Cancelled, Context, FinalError, TimedOutError

CANCELLED = {"cancelled": True}


def ask(body: Callable[[Context, Any], Any], *steps: dict[str, Any], **permit: str) -> Any:
    """The function's response, or the text of its failure."""
    app = App("test")
    name = app.function(body).name
    request = {"version": 2, "function": name, "key": "run", "arguments": None, "steps": steps, **permit}
    response = app.lambda_handler()(
        {"httpMethod": "POST", "headers": HEADERS, "body": json.dumps(request)}, None
    )
    return json.loads(response["body"]) if response["statusCode"] == 200 else response["body"]


def kinds(response: Any) -> list[str]:
    return [command["do"] for command in response["commands"]]


def did(step: str, value: Any = None, **fields: Any) -> dict[str, Any]:
    return {"step": step, "value": value, **fields}


def two_effects(ctx: Context, _: None) -> list[Any]:
    return [ctx.run("first", lambda key: (key, 1)), ctx.run("second", lambda key: key)]


def test_a_request_performs_at_most_one_effect() -> None:
    assert ask(two_effects, id="a") == {
        "version": 2,
        "performed": did("first", ["a", 1]),
        "commands": [{"do": "run", "step": "second"}],
    }
    response = ask(two_effects, did("first", 7), id="b", perform="second")
    assert response["performed"] == did("second", "b")
    assert response["commands"] == [{"do": "return", "value": [7, "b"]}]


@pytest.mark.parametrize("permit", [{}, {"id": "a", "perform": "other"}])
def test_an_effect_needs_its_permit(permit: dict[str, str]) -> None:
    response = ask(two_effects, **permit)
    assert (response["performed"], response["commands"]) == (None, [{"do": "run", "step": "first"}])


def test_an_effect_waits_for_the_commands_before_it() -> None:
    def function(ctx: Context, _: None) -> None:
        with ctx.transaction():
            ctx.run("charge", lambda _: 1)

    response = ask(function, id="a")
    assert (response["performed"], kinds(response)) == (None, ["transaction", "run"])


def test_the_first_execution_sees_what_a_replay_sees() -> None:
    def function(ctx: Context, _: None) -> str:
        return type(ctx.run("pair", lambda _: (1, 2))).__name__

    assert ask(function, id="a")["commands"] == [{"do": "return", "value": "list"}]


def test_a_function_cannot_catch_an_error_that_is_retried() -> None:
    def function(ctx: Context, _: None) -> str:
        with suppress(BaseException):
            ctx.run("charge", lambda _: 1 / 0)
        return "free"

    assert ask(function, id="a") == "ZeroDivisionError: division by zero"


def test_a_final_error_of_an_effect_is_recorded() -> None:
    def decline(_: str) -> None:
        raise FinalError("declined")

    def function(ctx: Context, _: None) -> None:
        ctx.run("charge", decline)

    response = ask(function, id="a")
    assert response["performed"] == {"step": "charge", "error": "declined"}
    assert response["commands"] == [{"do": "fail", "error": "declined"}]
    assert ask(function, response["performed"])["commands"] == response["commands"]


def test_a_bug_keeps_the_performed_effect_and_records_nothing_else() -> None:
    def function(ctx: Context, _: None) -> None:
        ctx.run("charge", lambda _: 7)
        with ctx.transaction():
            ctx.table("t")["k"] = 1
            raise ValueError("bug")

    assert ask(function, id="a") == {"version": 2, "performed": did("charge", 7), "commands": []}
    assert ask(function, did("charge", 7)) == "ValueError: bug"


def test_an_effect_cannot_take_steps() -> None:
    def function(ctx: Context, _: None) -> None:
        ctx.run("outer", lambda _: ctx.sleep(1))

    assert "must not use the context" in ask(function, id="a")


def test_writes_are_batched_with_the_value_that_they_had() -> None:
    def function(ctx: Context, _: None) -> None:
        items = [1]
        with ctx.transaction():
            ctx.table("t")["k"] = items
            items.append(2)

    response = ask(function)
    assert kinds(response) == ["transaction", "put", "commit", "return"]
    assert response["commands"][1] == {"do": "put", "table": "t", "key": "k", "value": [1]}


def test_a_batch_is_bounded() -> None:
    def function(ctx: Context, _: None) -> None:
        while True:
            ctx.table("t")["k"] = 1

    assert set(kinds(ask(function))) == {"put"}


def test_suspending_runs_no_cleanup_steps() -> None:
    def function(ctx: Context, _: None) -> None:
        try:
            with ctx.timeout(1):
                receipt = ctx.signal("paid")
        finally:
            ctx.table("t")["k"] = receipt

    assert kinds(ask(function)) == ["timeout", "signal"]


def test_a_changed_function_is_noticed() -> None:
    def function(ctx: Context, _: None) -> Any:
        return ctx.table("t").get("b")

    assert "recorded `get t` of 'a', and the function now does `get t` of 'b'" in ask(
        function, did("get t", key="a")
    )
    assert "ends before it" in ask(function, did("get t", key="b"), did("sleep"))
    assert "has none there" in ask(function, {"timed_out": 0, "id": None})
    assert kinds(ask(function, did("get t", key="b"), CANCELLED)) == ["return"]


def test_cancellation_ends_the_whole_transaction() -> None:
    def function(ctx: Context, _: None) -> None:
        try:
            with ctx.transaction():
                with suppress(Cancelled), ctx.transaction():
                    ctx.table("t").get("k")
                ctx.table("t")["k"] = "would be written outside the transaction"
        except Cancelled:
            ctx.table("t")["k"] = "compensated"
            raise

    response = ask(function, did("transaction"), did("transaction"), CANCELLED)
    assert kinds(response) == ["put", "cancelled"]
    assert response["commands"][0]["value"] == "compensated"


@pytest.mark.parametrize(("block", "caught"), [(0, "outer a"), (1, "inner a")])
def test_a_timeout_is_raised_by_its_own_block(block: int, caught: str) -> None:
    def function(ctx: Context, _: None) -> str:
        try:
            with ctx.timeout(1):
                try:
                    with ctx.timeout(2):
                        return ctx.run("slow", lambda _: "done")
                except TimedOutError as error:
                    return f"inner {error.unknown}"
        except TimedOutError as error:
            return f"outer {error.unknown}"

    response = ask(function, did("timeout"), did("timeout"), {"timed_out": block, "id": "a"})
    assert response["commands"] == [{"do": "end"}, {"do": "end"}, {"do": "return", "value": caught}]


def test_mistakes_in_definitions_are_refused() -> None:
    def generator(ctx: Context, _: None) -> Any:
        yield

    app = App("test")
    assert app.function(two_effects).name == "test.two_effects"
    with pytest.raises(ValueError, match="two functions"):
        app.function(two_effects)
    with pytest.raises(TypeError, match="must not `yield`"):
        app.function(generator)
    for body in (lambda ctx: 1, lambda ctx, item, count: 1, lambda ctx, _, *, mode: 1):
        with pytest.raises(TypeError, match="a context and one argument"):
            app.function(body)
    with pytest.raises(ValueError, match="step_timeout"):
        app.function(step_timeout=0)
    with pytest.raises(ValueError, match="dot"):
        App("a.b")
