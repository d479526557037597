"""Values that follow their annotations."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID, uuid4

import pydantic
import pytest
from support import PATIENCE, post

from anabranch import App, FinalError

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


def step(annotation, value):
    """The record of a step, and what the function receives at first and on replay."""
    app, seen = App("t"), []

    @app.function
    def t(ctx, _):
        seen.append(ctx.run("step", lambda _: value, type=annotation))

    record = json.loads(post(app, function="t", id="a")["body"])["performed"]
    post(app, function="t", steps=[record])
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
        (int, "not checked", "not checked"),
    ],
)
def test_a_value_is_plain_json_and_has_its_type_at_first_and_on_replay(annotation, value, wire):
    record, seen = step(annotation, value)
    assert record["value"] == wire
    assert seen == [value, value] and [type(one) for one in seen] == [type(value)] * 2


def test_json_may_stand_for_a_declared_type():
    _, seen = step(Order, {"item": "cup", "price": 2, "due": "2020-01-02T12:00:00Z", "unknown": 1})
    assert seen == [Order("cup", Decimal(2), NOON)] * 2


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (Order, Gift("cup", Decimal(1)), "expected Order, not Gift"),
        (Order, Order("cup", "cheap"), "in `price`"),
        (date, NOON, "expected date"),
        (str | Decimal, Decimal(1), "another member"),
        (Secret, Secret(password="word"), "does not come back equal"),
        (Ledger, Ledger(receipts=[SignedReceipt(paidAt=NOON, signature="a")]), "`Ledger.receipts.0`"),
        (Cents, Cents(1), "changes it again"),
        (Stamped, {}, "would differ on replay"),
        (dict[str, Any], {"at": NOON}, "`type=`"),
    ],
)
def test_a_value_that_would_change_is_refused(annotation, value, reason):
    record, seen = step(annotation, value)
    assert reason in record["error"] and seen == []


def test_functions_calls_tables_signals_and_clients(serve):
    app = App("shop", typed=True)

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


def test_annotations_are_ignored_without_the_option():
    app = App("t")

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
