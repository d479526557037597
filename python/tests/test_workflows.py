"""Functions against the service, once with a data directory and once with a cluster."""

import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import pytest
from support import PATIENCE, Processes, free_port, reaches, served, until

from anabranch import App, Cancelled, Client, Context, FinalError, Function, RunCancelledError, TimedOutError

app, other = App("app"), App("other")

# By run: what its external steps did, and an event that the test sets.
effects: defaultdict[str, list[str]] = defaultdict(list)
gates: defaultdict[str, threading.Event] = defaultdict(threading.Event)


def effect(ctx: Context, name: str) -> None:
    ctx.run(name, lambda _: effects[ctx.key].append(name))


@pytest.fixture(scope="module", params=["directory", "cluster"])
def client(
    request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Client]:
    ports = {"app": free_port(), "other": free_port()}
    names = [value.name for value in globals().values() if isinstance(value, Function)]
    functions = [f"{name}=http://127.0.0.1:{ports[name.split('.')[0]]}/" for name in names]
    effects.clear()
    gates.clear()
    with (
        served(app, ports["app"]),
        served(other, ports["other"]),
        closing(Processes(binary, tmp_path_factory.mktemp("service"))) as processes,
    ):
        place = ["--deployment", processes.cluster()] if request.param == "cluster" else []
        service = processes.service("workflows", "serve", *functions, *place)
        with Client(f"http://127.0.0.1:{service.port}") as connected:
            yield connected


def run(client: Client, function: Function[Any, Any], key: str, argument: Any = None) -> Any:
    return client.run(function, key, argument, timeout=PATIENCE)


@app.function
def rows(ctx: Context, in_transaction: bool) -> list[Any]:
    def steps() -> list[Any]:
        table, seen = ctx.table(ctx.key), []
        table["list"] = [1, {"a": None}]
        seen += [
            table["list"],
            table.get("absent", "default"),
            table.add(1, 5),
            table.add(1, -7),
            table.get("1"),
        ]
        seen += [
            table.replace(1, 0, "no"),
            table.replace(1, -2, "yes"),
            table[1],
            table.replace(2, None, 2.5),
        ]
        try:
            table.add("list", 1)
        except FinalError as error:
            seen.append(str(error))
        del table["list"]
        return [*seen, "list" in table, table[2]]

    if not in_transaction:
        return steps()
    with ctx.transaction():
        return steps()


@pytest.mark.parametrize("in_transaction", [False, True])
def test_tables(client: Client, in_transaction: bool) -> None:
    assert run(client, rows, f"rows {in_transaction}", in_transaction) == [
        *([1, {"a": None}], "default", 5, -2, None),
        *(False, True, "yes", True),
        *("cannot add to a row that does not hold a 64-bit integer", False, 2.5),
    ]


@other.function
def deposit(ctx: Context, order: dict[str, Any]) -> int:
    balance = ctx.table("money").add(order["account"], order["amount"])
    if order.get("fails"):
        raise FinalError("refused")
    return balance


@app.function
def balances(ctx: Context, account: str) -> list[int]:
    with ctx.transaction():
        return [ctx.table("money").get(account, 0), ctx.call(deposit, {"account": account, "amount": 0})]


@app.function
def pay(ctx: Context, ending: str) -> None:
    with ctx.transaction():
        ctx.table("money").add(ending, -1)
        ctx.call(deposit, {"account": ending, "amount": 1})
        if ending == "caller fails":
            raise FinalError("refused")
        with suppress(FinalError):
            ctx.call(deposit, {"account": ending, "amount": 10, "fails": True})
        with suppress(FinalError), ctx.transaction():
            ctx.table("money").add(ending, 100)
            raise FinalError("nested")
        if ending == "callee fails":
            ctx.call(deposit, {"account": ending, "amount": 1000, "fails": True})


def test_a_transaction_commits_in_all_functions_except_what_failed(client: Client) -> None:
    run(client, pay, "pay", "commits")
    assert run(client, balances, "paid", "commits") == [-1, 1]


@pytest.mark.parametrize("ending", ["caller fails", "callee fails"])
def test_an_abort_leaves_nothing_behind(client: Client, ending: str) -> None:
    with pytest.raises(FinalError, match="^refused$"):
        run(client, pay, ending, ending)
    with pytest.raises(FinalError, match="^refused$"):
        client.result(ending)
    assert run(client, balances, f"after {ending}", ending) == [0, 0]


@app.function
def crosswise(ctx: Context, order: list[str]) -> None:
    with ctx.transaction():
        for account in order:
            ctx.table("money")[account] = ctx.table("money").get(account, 0) + 1
            ctx.call(deposit, {"account": account, "amount": 1})


def test_conflicting_transactions_lose_no_update(client: Client) -> None:
    keys = [f"crosswise {n}" for n in range(20)]
    for n, key in enumerate(keys):
        client.start(crosswise, key, ["x", "y"] if n % 2 else ["y", "x"])
    for key in keys:
        client.result(key, timeout=PATIENCE)
    assert [run(client, balances, f"crossed {account}", account) for account in "xy"] == [[20, 20]] * 2


@other.function
def misbehave(ctx: Context, command: str) -> None:
    {
        "run": lambda: effect(ctx, "forbidden"),
        "sleep": lambda: ctx.sleep(1),
        "signal": lambda: ctx.signal("never"),
        "spawn": lambda: ctx.spawn(echo, 1),
    }[command]()


@app.function
def forbidden(ctx: Context, case: list[str]) -> None:
    with ctx.transaction():
        ctx.table("money").add(ctx.key, 1)
        if case[0] == "callee":
            ctx.call(misbehave, case[1])
        else:
            misbehave(ctx, case[1])


@pytest.mark.parametrize("command", ["run", "sleep", "signal", "spawn"])
@pytest.mark.parametrize("where", ["caller", "callee"])
def test_a_transaction_refuses_what_it_cannot_undo(client: Client, where: str, command: str) -> None:
    key = f"{where} {command}"
    client.start(forbidden, key, [where, command])
    reaches(client, key, "fails", f'"{command}" is refused')
    client.cancel(key, force=True)
    assert run(client, balances, f"after {key}", key) == [0, 0]
    assert effects[key] == []


@other.function
def held(ctx: Context, account: str) -> None:
    ctx.table("money").add(account, 1)
    effects[ctx.key].append("holds the row")
    gates[ctx.key].wait(PATIENCE)


@app.function
def hold(ctx: Context, account: str) -> str:
    try:
        with ctx.transaction():
            ctx.table("money").add(account, 1)
            ctx.call(held, account)
    except Cancelled:
        return "aborted"
    return "committed"


def test_cancelling_aborts_a_transaction(client: Client) -> None:
    gate = gates["hold"]
    client.start(hold, "hold", "held")
    until(lambda: effects["hold"])
    assert client.cancel("hold")
    gate.set()
    assert client.result("hold", timeout=PATIENCE) == "aborted"
    assert run(client, balances, "after hold", "held") == [0, 0]


@app.function
def echo(_ctx: Context, value: Any) -> Any:
    return value


@app.function
def waiter(ctx: Context, parent: str) -> Any:
    try:
        ctx.run("begin", lambda _: effects[parent].append(ctx.key))
        return ctx.signal("go")
    except Cancelled:
        ctx.run("compensate", lambda _: effects[parent].append("compensated"))
        raise


@app.function
def parent(ctx: Context, _: None) -> Any:
    return ctx.call(waiter, ctx.key)


def test_waiting_parents_hold_no_connection(client: Client) -> None:
    # More than the 64 requests that a function gets at a time.
    keys = [f"parent {n}" for n in range(70)]
    for key in keys:
        client.start(parent, key, None)
    until(lambda: all(effects[key] for key in keys))
    assert run(client, echo, "instant", 7) == 7
    for key in keys:
        reaches(client, key, "waits", "join")
        client.signal(effects[key][0], "go", key)
    assert [client.result(key, timeout=PATIENCE) for key in keys] == keys


def test_cancelling_reaches_a_child(client: Client) -> None:
    client.start(parent, "cancelled", None)
    child = until(lambda: effects["cancelled"])[0]
    reaches(client, "cancelled", "waits", "join")
    client.cancel("cancelled")
    with pytest.raises(RunCancelledError):
        client.result("cancelled", timeout=PATIENCE)
    assert effects["cancelled"] == [child, "compensated"]


@app.function
def race(ctx: Context, _: None) -> list[Any]:
    slow, fast = ctx.spawn(waiter, ctx.key), ctx.spawn(echo, "fast")
    winner = ctx.first("stop", slow, fast)
    try:
        ctx.call(deposit, {"account": "race", "amount": 0, "fails": True})
    except FinalError as error:
        return [winner is fast, fast.join(), ctx.first(slow, "later"), slow.cancel(), str(error)]
    return []


def test_first_cancel_and_final_errors_of_children(client: Client) -> None:
    client.start(race, "race", None)
    client.signal("race", "later")
    assert client.result("race", timeout=PATIENCE) == [True, "fast", "later", None, "refused"]


@app.function
def limits(ctx: Context, _: None) -> list[Any]:
    seen: list[Any] = [ctx.signal("never", timeout=-1, default=None)]
    ctx.sleep(-0.5)
    try:
        with ctx.timeout(0.05):
            with ctx.uninterrupted():
                ctx.sleep(0.1)
            seen.append(ctx.table("late").add("k", 1))
            with suppress(TimedOutError), ctx.timeout(1000):
                ctx.signal("never")
            seen.append("the inner block caught the outer timeout")
    except TimedOutError as error:
        seen.append(error.unknown)
    return seen


def test_a_timeout_ends_waits_only(client: Client) -> None:
    assert run(client, limits, "limits") == [None, 1, None]


@app.function
def abandoned(ctx: Context, _: None) -> str | None:
    def fail(key: str) -> None:
        effects[ctx.key].append(key)
        raise ConnectionError

    try:
        with ctx.timeout(2):
            ctx.run("charge", fail)
    except TimedOutError as error:
        return error.unknown
    return None


def test_a_timeout_names_the_abandoned_effect(client: Client) -> None:
    unknown = run(client, abandoned, "abandoned")
    assert unknown is not None and set(effects["abandoned"]) <= {unknown}


@app.function
def sheltered(ctx: Context, _: None) -> None:
    with ctx.uninterrupted():
        ctx.signal("go")
        effect(ctx, "inside")
    effect(ctx, "after")


def test_uninterrupted_defers_cancellation(client: Client) -> None:
    client.start(sheltered, "sheltered", None)
    reaches(client, "sheltered", "waits", "signal go")
    client.cancel("sheltered")
    client.signal("sheltered", "go")
    with pytest.raises(RunCancelledError):
        client.result("sheltered", timeout=PATIENCE)
    assert effects["sheltered"] == ["inside"]


@app.function
def repaired(ctx: Context, _: None) -> None:
    def charge(key: str) -> None:
        effects[ctx.key].append(key)
        if not fixed:
            raise ConnectionError("the bank is down")

    fixed = gates[ctx.key].is_set()
    ctx.table("repairs").add(ctx.key, 1)
    if fixed:
        ctx.run("inserted", lambda _: None)
    ctx.run("charge", charge)


def test_a_failing_effect_keeps_its_key_when_the_function_is_repaired(client: Client) -> None:
    gate = gates["repaired"]
    client.start(repaired, "repaired", None)
    reaches(client, "repaired", "fails", "status 500: ConnectionError: the bank is down")
    gate.set()
    client.result("repaired", timeout=PATIENCE)
    assert len(effects["repaired"]) > 1 and len(set(effects["repaired"])) == 1


@app.function
def typo(ctx: Context, _: None) -> None:
    effect(ctx, "once")
    ctx.call("app.missing")


def test_an_invalid_command_does_not_lose_the_effect_before_it(client: Client) -> None:
    client.start(typo, "typo", None)
    shown = reaches(client, "typo", "fails", "no function `app.missing`")
    assert [step["step"] for step in shown["steps"]] == ["once"] == effects["typo"]
    client.cancel("typo", force=True)


@app.function
def ordered(ctx: Context, _: None) -> list[Any]:
    amounts = ctx.run("fetch", lambda _: {"zoe": 100, "amy": 7})
    return [ctx.table(ctx.key).add(name, amount) for name, amount in amounts.items()]


def test_a_dict_has_one_order_in_the_first_execution_and_in_replays(client: Client) -> None:
    assert run(client, ordered, "ordered") == [7, 100]
