"""`update` keeps the stored fields that a bucket's type lacks, or refuses the update."""

import itertools
import json
from dataclasses import dataclass, field
from datetime import datetime

import msgspec
import pytest

from quorate import WrongType
from quorate.client.typed import TypedCodec

pydantic = pytest.importorskip("pydantic")  # `make lowest` runs without it.


@dataclass(frozen=True)
class Line:
    sku: str
    count: int = 1


@dataclass
class Order:
    first: Line | None = None
    lines: list[Line] = field(default_factory=list)
    named: dict[str, Line] = field(default_factory=dict)


@dataclass
class Event:
    at: datetime


class Sparse(msgspec.Struct, omit_defaults=True):
    count: int = 0


class Row(msgspec.Struct, array_like=True):
    count: int


class User(pydantic.BaseModel):
    user_id: int = pydantic.Field(alias="userId")


class Stamped(pydantic.BaseModel):
    reads: int = 0

    @pydantic.field_validator("reads")
    @classmethod
    def stamp(cls, _):
        return next(STAMP_COUNTER)


STAMP_COUNTER = itertools.count()
EMPTY_ORDER = {"first": None, "lines": [], "named": {}}


def order_line(sku, count=1, **more):
    return {"sku": sku, "count": count, **more}


def encode_update(kind, value, *siblings):
    return json.loads(TypedCodec(kind).encode_over(value, [json.dumps(one).encode() for one in siblings]))


@pytest.mark.parametrize(
    ("kind", "stored", "value", "expected"),
    [
        (Line, order_line("a", gift={"to": 10**30}), Line("a", 2), order_line("a", 2, gift={"to": 10**30})),
        (Line, {"sku": "a"}, Line("b"), order_line("b")),
        (
            Order,
            {"first": order_line("a", gift=1)},
            Order(Line("a", 2)),
            EMPTY_ORDER | {"first": order_line("a", 2, gift=1)},
        ),
        (Order, {"first": order_line("a", gift=1)}, Order(), EMPTY_ORDER),
        (
            Order,
            {"named": {"x": order_line("a", gift=1), "y": order_line("b", gift=2)}},
            Order(named={"y": Line("b", 3)}),
            EMPTY_ORDER | {"named": {"y": order_line("b", 3, gift=2)}},
        ),
        (list[Line], [order_line("a", gift=1)], [Line("b"), Line("a")], [order_line("b"), order_line("a", gift=1)]),
        (list[Line], [order_line("a", gift=1), order_line("b", gift=2)], [Line("b")], [order_line("b", gift=2)]),
        (
            list[Line],
            [order_line("a"), order_line("b", gift=2)],
            [Line("a", 5), Line("b")],
            [order_line("a", 5), order_line("b", gift=2)],
        ),
        (
            list[Line],
            [order_line("a", gift=1), order_line("a", gift=2)],
            [Line("a")] * 2,
            [order_line("a", gift=1), order_line("a", gift=2)],
        ),
        (set[int], [3, 3, 1], {7}, [7]),
        (list[datetime], ["2026-01-01T00:00:00+00:00"], [], []),
        (
            list[Event],
            [{"at": "2026-01-01T00:00:00+00:00", "by": "ann"}],
            [Event(datetime.fromisoformat("2026-01-01T00:00:00Z"))],
            [{"at": "2026-01-01T00:00:00Z", "by": "ann"}],
        ),
        (Sparse, {"count": 5, "new": 1}, Sparse(), {"new": 1}),
        (Sparse, {"count": 0, "new": 1}, Sparse(2), {"count": 2, "new": 1}),
        (User, {"userId": 1, "new": 1}, User(userId=2), {"userId": 2, "new": 1}),
        (list[User], [{"userId": 1}], [User(userId=2)], [{"userId": 2}]),
    ],
)
def test_an_unknown_field_stays_with_its_object_after_an_update(kind, stored, value, expected):
    assert encode_update(kind, value, stored) == expected


def test_the_members_of_a_set_keep_their_unknown_fields():
    stored = [order_line(sku, gift=sku) for sku in "abcdefgh"]
    found = encode_update(set[Line], {Line(sku) for sku in "abcdefghi"}, stored)
    assert sorted(found, key=lambda one: one["sku"]) == [*stored, order_line("i")]


def test_the_unknown_fields_of_all_siblings_are_kept():
    assert encode_update(Line, Line("c"), order_line("a", x=1, y=2), order_line("b", y=2, z=3)) == order_line(
        "c", x=1, y=2, z=3
    )


@pytest.mark.parametrize(
    ("kind", "value", "siblings", "named"),
    [
        (Line, Line("a"), [order_line("a", gift=1), order_line("a", gift=2)], "gift"),
        (Order, Order(lines=[Line("a", 2)]), [{"lines": [order_line("a", gift=1)]}], r"lines\[\].gift"),
        (Row, Row(2), [[1, "more"]], r"\$\[\]"),
        (Stamped, Stamped(), [{"reads": 1, "gift": 1}], "gift"),
    ],
)
def test_an_update_that_cannot_keep_a_field_is_refused(kind, value, siblings, named):
    with pytest.raises(WrongType, match=named):
        encode_update(kind, value, *siblings)
