"""Values that follow their annotations."""

from __future__ import annotations

import json
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from functools import cached_property
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import typing_extensions
from support import PATIENCE, TYPED, mock_server, post, reply, respond

from anabranch import App, Client, FinalError, UnrecordableError

if TYPE_CHECKING:
    from anabranch import Context

T = TypeVar("T")
OrderId = NewType("OrderId", UUID)
NOON = datetime(2020, 1, 2, 12, tzinfo=timezone.utc)


class Size(str, Enum):
    SMALL = "s"


class Level(IntEnum):
    HIGH = 2


@dataclass
class Order:
    item: str
    price: Decimal
    due: datetime | None = None
    parts: list[Order] = field(default_factory=list)


@dataclass
class Gift(Order):
    note: str = ""


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class Card:
    kind: Literal["card"]


@dataclass
class Cash:
    kind: Literal["cash"]


@dataclass
class Stamped:
    id: UUID = field(default_factory=uuid4)


class Receipt(pydantic.BaseModel):
    paid_at: datetime = pydantic.Field(alias="paidAt")


class SignedReceipt(Receipt):
    signature: str


class Ledger(pydantic.BaseModel):
    receipts: list[Receipt]


@dataclass
class Cents:
    amount: int

    def __post_init__(self):
        self.amount *= 100


class Point(NamedTuple):
    at: date


class Row(TypedDict):
    at: date


class Secret(pydantic.BaseModel):
    password: pydantic.SecretStr


@dataclass
class Prices(Page[Decimal]):
    pass


class Sheet(typing_extensions.TypedDict, Generic[T]):
    items: list[T]
    note: typing_extensions.NotRequired[str]


class PriceSheet(Sheet[Decimal]):
    pass


class Pair(typing_extensions.NamedTuple, Generic[T]):
    first: T
    second: int


class Voucher(TypedDict):
    kind: Literal["voucher"]
    code: str


class Debit(TypedDict):
    kind: Literal["debit"]
    amount: Decimal


class Paid(pydantic.BaseModel):
    at: datetime

    @cached_property
    def year(self):
        return self.at.year


@dataclass
class Unresolved:
    context: Context


class UnresolvedModel(pydantic.BaseModel):
    context: Context


class Coins(pydantic.BaseModel):
    amount: int


class Cheque(Coins):
    number: str


@dataclass
class PlainCoins:
    amount: int


@dataclass
class PlainCheque(PlainCoins):
    number: str


class Created(pydantic.BaseModel):
    kind: Literal["created"]


class Renamed(pydantic.BaseModel):
    kind: Literal["renamed"]
    name: str


class Blob(pydantic.BaseModel):
    data: bytes


class Base64Blob(Blob, ser_json_bytes="base64", val_json_bytes="base64"):
    pass


class Aliased(pydantic.BaseModel):
    count: int = pydantic.Field(0, validation_alias="n")


class Loose(pydantic.BaseModel):
    value: Any = None
    _visits: int = 0

    def visited(self):
        self._visits += 1
        return self


class Opaque:
    pass


def step(annotation, value):
    """The record of a step, and what the function receives at first and on replay."""
    app, seen = App("t"), []

    @app.function
    def t(ctx, _):
        seen.append(ctx.run("step", lambda _: value, type=annotation))

    record = json.loads(post(app, function="t", id="a")["body"])["performed"]
    post(app, function="t", steps=[record, TYPED])
    return record, seen


@pytest.mark.parametrize(
    ("annotation", "value", "wire"),
    [
        (datetime, NOON, "2020-01-02T12:00:00+00:00"),
        (date, date(2020, 1, 2), "2020-01-02"),
        (timedelta, timedelta(minutes=1), 60.0),
        (Decimal, Decimal("1.10"), "1.10"),
        (OrderId, UUID(int=7), "00000000-0000-0000-0000-000000000007"),
        (bytes, b"\xff\x00", "/wA="),
        (Size, Size.SMALL, "s"),
        (Annotated[Level, "note"], Level.HIGH, 2),
        (tuple[int, Size], (1, Size.SMALL), [1, "s"]),
        (dict[int, Decimal], {1: Decimal(2)}, {"1": "2"}),
        (dict[Level, str], {Level.HIGH: "a"}, {"2": "a"}),
        (Decimal | None, None, None),
        (list[Card | Cash], [Cash("cash"), Card("card")], [{"kind": "cash"}, {"kind": "card"}]),
        (Page[Size], Page([Size.SMALL]), {"items": ["s"]}),
        (Receipt, Receipt(paidAt=NOON), {"paidAt": "2020-01-02T12:00:00Z"}),
        (
            Order,
            Order("set", Decimal(1), parts=[Order("cup", Decimal(2))]),
            {
                "item": "set",
                "price": "1",
                "due": None,
                "parts": [{"item": "cup", "price": "2", "due": None, "parts": []}],
            },
        ),
        (Point, Point(date(2020, 1, 2)), ["2020-01-02"]),
        (Row, {"at": date(2020, 1, 2)}, {"at": "2020-01-02"}),
        (dict[float, int], {0.5: 1}, {"0.5": 1}),
        (float, 3, 3),
        (Counter[int], Counter([7]), {"7": 1}),
        (Row | None | str, "text", "text"),
        (Prices, Prices([Decimal(1)]), {"items": ["1"]}),
        (Sheet[Decimal], {"items": [Decimal(1)]}, {"items": ["1"]}),
        (PriceSheet, {"items": [Decimal(1)], "more": 1}, {"items": ["1"], "more": 1}),
        (Pair[bytes], Pair(b"\xff\xfe", 1), ["//4=", 1]),
        (Voucher | Debit, {"kind": "debit", "amount": Decimal(12)}, {"kind": "debit", "amount": "12"}),
        (Annotated[Card | Cash, pydantic.Field(discriminator="kind")], Cash("cash"), {"kind": "cash"}),
        (Card | dict, Card("card"), {"kind": "card"}),
        (list[datetime | int | str], [NOON, 1, "1"], ["2020-01-02T12:00:00+00:00", 1, "1"]),
        (Literal[Size.SMALL], Size.SMALL, "s"),
        (set[Decimal], {Decimal(2), Decimal(1)}, ["1", "2"]),
        (Sequence[Decimal], [Decimal("Infinity")], ["Infinity"]),
        (dict[UUID, bool], {UUID(int=7): True}, {"00000000-0000-0000-0000-000000000007": True}),
        (Annotated[int, pydantic.Field(gt=0)], 1, 1),
        (pydantic.JsonValue, {"a": [1]}, {"a": [1]}),
        (PurePosixPath, PurePosixPath("/a"), "/a"),
        (Coins | Cheque, Cheque(amount=1, number="4"), {"amount": 1, "number": "4"}),
        (list[Coins] | list[Cheque], [Cheque(amount=1, number="4")], [{"amount": 1, "number": "4"}]),
        (Blob, Blob(data=b"abcd"), {"data": "abcd"}),
        (Base64Blob, Base64Blob(data=b"\x80"), {"data": "gA=="}),
        (defaultdict[str, list[int]], defaultdict(list, a=[1]), {"a": [1]}),
        (OrderedDict[str, int], OrderedDict(a=1, b=2), {"a": 1, "b": 2}),
    ],
)
def test_a_value_is_plain_json_and_has_its_type_at_first_and_on_replay(annotation, value, wire):
    record, seen = step(annotation, value)
    assert record["value"] == wire
    assert seen == [value, value] and [type(one) for one in seen] == [type(value)] * 2


def test_json_may_stand_for_a_declared_type():
    _, seen = step(Order, {"item": "cup", "price": 2, "due": "2020-01-02T12:00:00Z"})
    assert seen == [Order("cup", Decimal(2), NOON)] * 2
    assert step(Receipt, {"paidAt": "2020-01-02T12:00:00Z"})[1] == [Receipt(paidAt=NOON)] * 2
    assert step(dict[int, Decimal], {"2": "1", "1": "2"})[1] == [{2: 1, 1: 2}] * 2
    assert step(pydantic.RootModel[list[int]], [1])[1][0].root == [1]


def received(annotation, data):
    """A function's argument, or the error that ends its run."""
    seen = []

    def function(ctx, argument):
        seen.append(argument)

    function.__annotations__ = {"argument": annotation}
    commands = reply(respond(function, arguments=data))["commands"]
    return seen[0] if seen else commands[-1]["error"]


@pytest.mark.parametrize(("coins", "cheque"), [(Coins, Cheque), (PlainCoins, PlainCheque)])
@pytest.mark.parametrize("unknown", [{}, {"unknown": 1}])
def test_a_union_drops_no_key_that_a_member_declares(coins, cheque, unknown):
    union = Decimal | coins | cheque | None
    assert received(union, {"amount": 1, **unknown}) == coins(amount=1)
    assert received(union, {"amount": 1, "number": "4", **unknown}) == cheque(amount=1, number="4")
    assert "in `number`" in received(union, {"amount": 1, "number": 4, **unknown})


def test_a_literal_field_takes_precedence_over_keys():
    assert received(Renamed | Created, {"kind": "created", "name": "a"}) == Created(kind="created")


def test_a_run_without_a_marker_keeps_its_member_of_a_union():
    app = App("t", typed=True)

    @app.function
    def t(ctx, payment: Coins | Cheque):
        ctx.sleep(1)
        return type(payment).__name__

    steps = [{"step": "sleep", "value": None}]
    response = post(app, function="t", arguments={"amount": 1, "number": "4"}, steps=steps)
    assert reply(response)["commands"] == [{"do": "return", "value": "Coins"}]


def test_a_model_does_not_take_base64_for_text():
    assert received(Blob, {"data": "hello"}) == Blob(data=b"hello")
    assert "text or Base64" in received(Blob, {"data": "aGVsbG8="})
    assert received(Base64Blob, {"data": "YWJjZA=="}) == Base64Blob(data=b"abcd")


@pytest.mark.parametrize("value", [Blob(data=b"abcd"), [Aliased(n=3)], {"a": Secret(password="word")}])
def test_a_model_that_would_change_is_not_sent_by_name(value):
    with mock_server(lambda *_: (200, "{}")) as port, Client(f"http://127.0.0.1:{port}") as client:
        with pytest.raises(UnrecordableError):
            client.start("t", "run", value)
        with pytest.raises(UnrecordableError):
            client.signal("run", "go", value)


def test_a_call_by_name_follows_the_annotations_of_its_own_app(serve):
    app = App("t")

    @app.function
    def price(ctx, amount: Decimal = Decimal(12)) -> Decimal:
        return amount

    @app.function
    def t(ctx, _):
        prices = [ctx.call("t.price"), ctx.spawn("t.price").join(), ctx.call("t.price", type=Any)]
        return [str(2 * one) for one in prices]

    client = serve(app)
    assert client.run(t, "a", None, timeout=PATIENCE) == ["24", "24", "1212"]
    assert client.run(price, "b", None, timeout=PATIENCE) == 12


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (Order, Gift("cup", Decimal(1)), "does not come back equal"),
        (Order, Order("cup", "cheap"), "in `price`"),
        (date, NOON, "is not valid"),
        (str | Decimal, Decimal(1), "another member"),
        (Secret, Secret(password="word"), "does not come back equal"),
        (Ledger, Ledger(receipts=[SignedReceipt(paidAt=NOON, signature="a")]), "`value.receipts.0`"),
        (Cents, Cents(1), "`value.amount`"),
        (Stamped, {}, "would differ on replay"),
        (dict[str, Any], {"at": NOON}, "`type=`"),
        (dict[str, Any], {"pair": (1, 2)}, "tuple"),
        (dict, {7: 1200}, "does not come back equal"),
        (int, "1", "valid integer"),
        (Row, {"at": date(2020, 1, 2), "more": (1, 2)}, "tuple"),
        (Annotated[int, pydantic.Field(gt=0)], 0, "greater than 0"),
        (bytes, "John", "declared type"),
        (dict[bytes, int], {"John": 1}, "declared type"),
        (Page[bytes], {"items": ["John"]}, "`value.items.0`"),
        (Blob, {"data": b"hello"}, "`value.data`"),
        (Blob, Blob(data=b"\xff"), "not UTF-8"),
        (Order, {"item": "cup", "price": 1, "dew": None}, "`value.dew`"),
        (list[Coins], [{"amount": 1, "number": "4"}], "`value.0.number`"),
        (Aliased, {"count": 3}, "`value.count`"),
        (Row | dict[str, str], {"at": "2020-01-02"}, "another member"),
        (OrderedDict[str, int], OrderedDict(b=1, a=2), "state"),
        (deque[int], deque([1], maxlen=2), "state"),
        (defaultdict[str, int], defaultdict(lambda: 5), "state"),
        (Loose, Loose().visited(), "state"),
        (Loose, Loose(value=(1, 2)), "`value.value`"),
        (None, {7: 1200}, "the key 7"),
        (None, [{"a": {1: "a", "1": "b"}}], "the key 1"),
        (None, (1, 2), "tuple"),
        (None, [Level.HIGH], "Level"),
        (None, Counter("a"), "Counter"),
        (None, Decimal(1), "Decimal"),
    ],
)
def test_a_value_that_would_change_is_refused(annotation, value, reason):
    record, seen = step(annotation, value)
    assert reason in record["error"] and seen == []


def test_functions_calls_tables_signals_and_clients(serve):
    app = App("shop")

    def now(_key: str) -> datetime:
        return NOON

    @app.function
    def double(ctx: Context, order: Order) -> Order:
        return Order(order.item, 2 * order.price, ctx.run("now", now))

    @app.function
    def place(ctx: Context, order: Order) -> list[Order]:
        table = ctx.table("orders", type=Order)
        table["a"] = ctx.call(double, order)
        by_name = ctx.call("shop.double", table["a"], type=Order)
        return [table["a"], by_name, ctx.spawn(double, by_name).join(), ctx.signal("more", type=Order)]

    client, key = serve(app), uuid4()
    orders = [Order("cup", Decimal(price), NOON) for price in ("2.20", "4.40", "8.80", "0")]
    client.start(place, key, Order("cup", Decimal("1.10")))
    client.signal(key, "more", orders[-1])
    assert client.result(key, timeout=PATIENCE, type=list[Order]) == orders
    assert client.run(double, "typed", orders[0]) == orders[1]
    assert client.run("shop.double", "plain", {"item": "cup", "price": "1"})["price"] == "2"
    with pytest.raises(FinalError, match="the argument of `shop.double`.*price"):
        client.run("shop.double", "wrong", {"item": "cup"})


@pytest.mark.parametrize("fold", [0, 1])
def test_a_model_may_have_a_time_in_the_repeated_hour_and_a_cached_property(fold):
    paid = Paid(at=datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin")))
    assert paid.year == 2026
    assert step(Paid, paid)[0]["value"] == {"at": f"2026-10-25T02:30:00+0{2 - fold}:00"}


@pytest.mark.parametrize(
    "annotation",
    [
        Unresolved,
        list[Unresolved] | None,
        UnresolvedModel,
        Opaque,
        dict[tuple[int, int], int],
        Callable[[], int],
        Iterator[int],
        defaultdict[str, Order],
    ],
)
@pytest.mark.parametrize("place", ["step", "argument", "result"])
def test_an_annotation_that_cannot_be_honoured_is_refused_before_any_effect(annotation, place):
    effects = []

    def function(ctx, argument):
        with suppress(Exception):
            ctx.run("charge", effects.append, type=annotation if place == "step" else None)

    function.__annotations__ = {"return" if place == "result" else place: annotation}
    response = respond(function, id="a", arguments={})
    assert (response["statusCode"], effects) == (500, [])
    assert "cannot be resolved" in response["body"] or "declare a type" in response["body"]


def test_an_unannotated_result_may_be_a_tuple_but_must_not_change_otherwise():
    assert reply(respond(lambda ctx, _: (1, 2)))["commands"] == [{"do": "return", "value": [1, 2]}]
    for result in ({7: 1200}, Decimal(1)):
        assert "cannot be recorded" in respond(lambda ctx, _, result=result: result)["body"]


@pytest.mark.skipif(sys.version_info < (3, 14), reason="needs deferred annotations")
def test_deferred_annotations_may_name_what_is_defined_later_or_never():
    source = """
@app.function
def t(ctx: Missing, prices: Tree[Later]) -> Later:
    return prices[0][0] * 2

type Tree[T] = list[Tree[T]] | T
from decimal import Decimal as Later
"""
    app = App("t")
    exec(compile(source, "deferred", "exec", dont_inherit=True), {"app": app, "__name__": "deferred"})  # noqa: S102
    assert reply(post(app, function="t", arguments=[["12"]]))["commands"] == [{"do": "return", "value": "24"}]


def test_annotations_are_ignored_in_an_untyped_app():
    app = App("t", typed=False)

    @app.function
    def t(ctx: Context, order: Order) -> Order:
        return order["item"]

    commands = json.loads(post(app, function="t", arguments={"item": "cup"})["body"])["commands"]
    assert commands == [{"do": "return", "value": "cup"}]


def test_a_changed_argument_type_does_not_end_a_run_that_has_begun():
    app = App("t", typed=True)

    @app.function
    def t(ctx: Context, order: Order) -> None:
        ctx.sleep(1)

    assert (
        post(app, function="t", arguments={}, steps=[{"step": "sleep", "value": None}])["statusCode"] == 500
    )
