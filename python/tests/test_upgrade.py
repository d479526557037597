"""Runs that began with an earlier protocol or package continue."""

import json
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from recorded import functions
from support import PATIENCE, TYPED, VERSION_1_FUNCTION, Processes, free_port, post, reply, served, until

from anabranch import App, Client, Context

app = App("order")


@app.function
def order(ctx: Context, _: Any) -> list[Any]:
    receipt = ctx.run("charge", lambda _: "charged again")
    return [receipt, ctx.signal("approved"), ctx.table("orders").add("count", 1)]


EXCHANGES = json.loads((Path(__file__).parent / "recorded/runs.json").read_text())


@pytest.mark.parametrize("exchange", [one for one in EXCHANGES if one["request"]["steps"]])
def test_a_recorded_run_continues_as_it_would_have(exchange: dict[str, Any]) -> None:
    request = exchange["request"]
    response = reply(post(getattr(functions, request["function"].partition(".")[0]), **request))
    assert (response["performed"], response["commands"]) == (
        exchange["response"]["performed"],
        exchange["response"]["commands"],
    )


@pytest.mark.parametrize("first", [None, True, False])
@pytest.mark.parametrize("later", [None, True, False])
def test_a_run_keeps_its_rules_when_the_option_changes(first: bool | None, later: bool | None) -> None:
    def double(ctx: Context, price: Decimal) -> str:
        ctx.run("charge", lambda _: None)
        return str(price * 2)

    def ask(typed: bool | None, **request: Any) -> Any:
        app = App("t", typed=typed)
        return reply(post(app, function=app.function(double).name, arguments="12", **request))

    begun = ask(first, id="a")
    marker, result = begun["commands"]
    assert result["value"] == ("1212" if first is False else "24")
    assert ask(later, steps=[begun["performed"], {"mark": marker["name"]}])["commands"] == [result]


def test_a_run_that_is_cancelled_before_its_first_response_is_new() -> None:
    app = App("t")

    @app.function
    def t(ctx: Context, price: Decimal) -> None:
        try:
            ctx.sleep(1)
        finally:
            ctx.run("undo", lambda _: str(price * 2))

    response = reply(post(app, function="t", arguments="12", steps=[{"cancelled": True}], id="a"))
    assert (response["performed"]["value"], response["commands"][0]["name"]) == ("24", TYPED["mark"])


def test_a_run_of_version_1_continues_in_version_2(processes: Processes) -> None:
    port = free_port()
    old = processes.start([sys.executable, VERSION_1_FUNCTION, port], port)
    service = processes.service("workflows", "serve", f"order=http://127.0.0.1:{port}/")
    client = Client(f"http://127.0.0.1:{service.port}")
    client.start("order", "a", ["book", 1200])
    until(lambda: client.show("a")["state"] == "waits")
    old.kill()
    service.kill()
    with served(app, port):
        service.start()
        client.signal("a", "approved", True)
        receipt, approved, count = client.result("a", timeout=PATIENCE)
    assert (receipt[:10], approved, count) == ("1200 cents", True, 1)
