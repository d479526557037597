"""Functions whose runs `runs.json` holds, as release 91dbf975 recorded them. Change neither file."""

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Protocol, TypedDict

import pydantic

from anabranch import App, FinalError

default, typed = App("default"), App("typed", typed=True)
NOON = datetime(2020, 1, 2, 12, tzinfo=timezone.utc)


@dataclass
class Order:
    price: Decimal
    count: int
    weight: float
    photo: bytes


class Receipt(pydantic.BaseModel):
    at: datetime
    valid: timedelta


class Line(TypedDict):
    tax: Decimal
    net: Decimal


class Named(Protocol):
    name: str


class Declined(FinalError):
    pass


@default.function
def untyped(ctx, order: Order) -> Order:
    def prices(_) -> dict[int, int]:
        return {7: 1200}

    seen = [order, ctx.run("prices", prices), ctx.run("pair", lambda _: (1, 2))]
    seen += [ctx.run("again", prices), ctx.signal("never", timeout=0.001)]
    ctx.table("t")["k"] = [1]
    ctx.table("t")["k"].append(2)
    return repr(seen)


@typed.function
def converted(ctx, order: Order) -> str:
    def unchecked(_) -> Named:
        return {"name": "ada"}

    def decline(_):
        raise Declined(order, NOON)

    seen = [order, ctx.run("unchecked", unchecked)]
    for annotation, value in [
        (Receipt, Receipt(at=NOON, valid=timedelta(hours=1))),
        (Line, {"tax": Decimal(1), "net": Decimal(2)}),
        (dict[int, timedelta], {1: timedelta(minutes=1)}),
        (list[datetime | str], [NOON, "soon"]),
        (Order | None, Order(Decimal("1.10"), "many", 2, b"\xff\xfe")),
        (int, None),
    ]:
        seen.append(ctx.run("value", lambda _, value=value: value, type=annotation))
    try:
        ctx.run("decline", decline)
    except Declined as error:
        seen.append(error.args)
    return repr(seen)
