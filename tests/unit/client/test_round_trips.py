"""A typed write stores the value that it was given, or is refused."""

import json
import math
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import CallerError
from quorate.client.typed import TypedCodec

pydantic = pytest.importorskip("pydantic")  # `make lowest` runs without it.

FIELDS = {"ratio": float | None, "at": datetime, "total": Decimal, "ids": set[UUID], "notes": dict[str, Any]}
MODELS = [
    make_dataclass("Data", FIELDS.items()),
    msgspec.defstruct("Struct", list(FIELDS.items())),
    pydantic.create_model("Model", **FIELDS),
]


@pytest.mark.extended
@pytest.mark.parametrize("model", MODELS)
@settings(max_examples=60)
@given(
    ratio=st.sampled_from([None, math.inf, math.nan]) | st.floats(),
    at=st.datetimes(timezones=st.sampled_from([None, UTC])),
    total=st.decimals(allow_nan=False, allow_infinity=False),
    ids=st.sets(st.uuids(), max_size=2),
    note=st.text() | st.integers() | st.dates() | st.binary(),
)
def test_a_model_is_refused_exactly_if_json_would_change_it(model, ratio, at, total, ids, note):
    codec = TypedCodec(model)
    value = model(ratio=ratio, at=at, total=total, ids=ids, notes={"a": note})
    if math.isfinite(ratio or 0) and isinstance(note, str | int):
        assert codec.decode(*codec.encode(value)) == value
    else:
        with pytest.raises(CallerError):
            codec.encode(value)


class User(pydantic.BaseModel):
    name: str = ""
    secret: str = pydantic.Field("", exclude=True)


class Admin(User):
    level: int = 0


@dataclass(eq=False)
class Point:
    x: float


@dataclass(eq=False)
class NamedPoint(Point):
    name: str


class Pair(NamedTuple):
    left: int
    right: int


class Box[T](pydantic.BaseModel):
    item: T


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (User, User(secret="sesame")),
        (User, Admin(level=3)),
        (dict[str, User], {"sesame": Admin()}),
        (list[Point], [NamedPoint(1, "sesame")]),
        (list[Point], [{"x": 1, "y": 2}]),
        (Point, Point(2**60 + 1)),
        (set[int], [1, 1]),
        (Admin | User, User()),
        (Box[Decimal | str], Box[Decimal | str](item="007")),
        (Box[list[UUID | str]], Box[list[UUID | str]](item=["0" * 32])),
        (dict[str, Any], {"a": Pair(1, 2)}),
        (time, time(9, tzinfo=ZoneInfo("Europe/Rome"))),
        (dict[Any, int], {1: 1}),
    ],
)
def test_a_lossy_write_is_refused_without_quoting_the_value(kind, value):
    with pytest.raises(CallerError) as raised:
        TypedCodec(kind).encode(value)
    assert "sesame" not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "value", "stored"),
    [
        (list[Point], (Point(1), {"x": 2}), [{"x": 1}, {"x": 2}]),
        (set[UUID], [str(UUID(int=1))], [str(UUID(int=1))]),
        (list[Box[int]], [Box(item=1)], [{"item": 1}]),
        (Box[Decimal], Box[Decimal].model_construct(item="1.5"), {"item": "1.5"}),
        (Box[Decimal | str], Box[Decimal | str](item="free"), {"item": "free"}),
        (list[Pair], [Pair(1, 2), (3, 4)], [[1, 2], [3, 4]]),
        (Decimal, Decimal("NaN"), "NaN"),
        (datetime, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Rome")), "2026-10-25T02:30:00+01:00"),
    ],
)
def test_a_conversion_that_loses_nothing_is_accepted(kind, value, stored):
    assert json.loads(TypedCodec(kind).encode(value)[0]) == stored


def test_an_update_can_keep_or_clear_an_excluded_field_but_not_change_it():
    codec = TypedCodec(User)
    stored = [b'{"name":"ann","secret":"old"}']
    for value in (User(name="bob", secret="old"), User(name="bob")):
        assert codec.decode(codec.encode_over(value, stored), "") == value
    with pytest.raises(CallerError, match=r"\$\.secret"):
        codec.encode_over(User(secret="new"), stored)


@pytest.mark.parametrize("model", MODELS)
def test_the_type_of_a_nested_field_chooses_the_type_of_its_index(model):
    codec = TypedCodec(make_dataclass("Outer", [("inner", model | None)]))
    found = [codec.index_type(f"inner.{name}") for name in ("at", "ratio", "notes.a", "absent")]
    assert found == ["time", "number", "text", "text"]


class Limit(pydantic.BaseModel, ser_json_inf_nan="constants"):
    x: float


@pytest.mark.parametrize("number", [b"0.12345678901234567890123", b"1e400", b"-Infinity", b"NaN"])
def test_an_update_that_keeps_an_unknown_field_changes_no_number(number):
    written = TypedCodec(Limit).encode_over(Limit(x=math.inf), [b'{"x":1,"newer":%b}' % number])
    assert written == b'{"x":Infinity,"newer":%b}' % number


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (Decimal | None, "number"),
        (IntEnum("Priority", {"LOW": 9, "HIGH": 10}), "number"),
        (Literal[9, 10], "number"),
        (Literal[9, "many"], "text"),
        (Enum("Colour", {"RED": "red"}), "text"),
    ],
)
def test_every_kind_of_number_gets_a_number_index(kind, expected):
    for model in (make_dataclass("Data", [("item", kind)]), Box[kind]):
        assert TypedCodec(model).index_type("item") == expected
