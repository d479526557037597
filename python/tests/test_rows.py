"""Typed rows that another version of their class has written."""

from dataclasses import dataclass, field

import pydantic
import pytest
from support import PATIENCE, TYPED, reply, respond

from anabranch import App


@dataclass
class Line:
    count: int


@dataclass
class Cart:
    total: int
    lines: list[Line] = field(default_factory=list)


class Renamed(pydantic.BaseModel):
    total: int = pydantic.Field(validation_alias=pydantic.AliasChoices("sum", "total"))


def rewrite(cls, stored, change):
    def function(ctx, _):
        table = ctx.table("t", type=cls)
        table["k"] = change(table["k"])

    return respond(function, steps=[TYPED, {"step": "get t", "key": "k", "value": stored}])


def test_a_write_keeps_the_keys_that_the_class_lacks():
    stored = {"total": 1, "note": "a", "lines": [{"count": 1, "note": "b"}]}
    response = rewrite(Cart, stored, lambda cart: Cart(2, [*cart.lines, Line(2)]))
    lines = [{"count": 1, "note": "b"}, {"count": 2}]
    assert reply(response)["commands"][0]["value"] == {"total": 2, "note": "a", "lines": lines}
    assert "would erase" in rewrite(Cart, stored, lambda _: Cart(2, [Line(3)]))["body"]


def test_a_write_drops_the_former_name_of_a_field():
    response = rewrite(Renamed, {"sum": 1}, lambda _: Renamed(total=2))
    assert reply(response)["commands"][0]["value"] == {"total": 2}


@pytest.mark.parametrize(
    ("stored", "is_replaced", "row"),
    [
        ({"total": 1}, True, {"total": 2, "lines": []}),
        ({"total": 1, "note": "a"}, True, {"total": 2, "lines": [], "note": "a"}),
        ({"total": 3}, False, {"total": 3}),
        ("no cart", False, "no cart"),
        (None, False, None),
    ],
)
def test_replace_compares_values_and_not_their_json(serve, stored, is_replaced, row):
    app = App("t")

    @app.function
    def t(ctx, _):
        ctx.table("t")["k"] = stored
        return [ctx.table("t", type=Cart).replace("k", Cart(1), Cart(2)), ctx.table("t").get("k")]

    assert serve(app).run(t, "a", None, timeout=PATIENCE) == [is_replaced, row]


def test_deleting_a_row_erases_the_keys_that_the_class_lacks():
    def function(ctx, _):
        table = ctx.table("t", type=Line)
        line = table["k"]
        del table["k"]
        table["k"] = line

    read = {"step": "get t", "key": "k", "value": {"count": 1, "note": "a"}}
    assert reply(respond(function, steps=[TYPED, read]))["commands"][1]["value"] == {"count": 1}
