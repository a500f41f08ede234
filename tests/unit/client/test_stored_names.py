"""A typed write spells each field as the stored value does, or else as the indexes do, or else as its model does."""

import json
from collections import deque
from collections.abc import Sequence
from typing import Literal, NamedTuple

import msgspec
import pytest

from quorate import CallerError
from quorate.client.typed import TypedCodec

pydantic = pytest.importorskip("pydantic")  # `make lowest` runs without it.
to_camel = pytest.importorskip("pydantic.alias_generators").to_camel
Field = pydantic.Field


def model_with(field, **config):
    return pydantic.create_model("Model", __config__=config, item_count=(int, field))


def update(kind, stored, change, indexed=()):
    codec = TypedCodec(kind).for_indexes(list(indexed))
    data = json.dumps(stored).encode()
    value = codec.decode(data, "")
    change(value)
    written = codec.encode_over(value, [data])
    assert codec.decode(written, "") == value
    return json.loads(written)


def count_up(value):
    value.item_count += 1


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
@pytest.mark.parametrize("by_alias", [True, False])
@pytest.mark.parametrize(
    ("options", "template"),
    [
        ({"alias": "n"}, '{"n": %d}'),
        ({"validation_alias": "n"}, '{"n": %d}'),
        ({"serialization_alias": "n"}, '{"n": %d}'),
        ({"validation_alias": "in", "serialization_alias": "out"}, '{"in": %d}'),
        ({"validation_alias": "in", "serialization_alias": "out"}, '{"out": %d}'),
        ({"validation_alias": pydantic.AliasChoices("a", "b")}, '{"b": %d}'),
        ({"validation_alias": pydantic.AliasPath("a", 0)}, '{"a": [%d]}'),
        ({"validation_alias": pydantic.AliasPath("a", "b")}, '{"a": {"b": %d, "newer": 7}}'),
    ],
)
def test_an_update_keeps_the_stored_name_and_a_put_follows_the_model(options, template, by_alias, extra):
    model = model_with(Field(0, **options), serialize_by_alias=by_alias, extra=extra)
    for form in (template, '{"item_count": %d}'):
        assert update(model, json.loads(form % 1), count_up) == json.loads(form % 2)
    assert TypedCodec(model).encode(model())[0].decode() == model().model_dump_json()


class Line(pydantic.BaseModel, alias_generator=to_camel, extra="forbid", defer_build=True):
    item_count: int = 1
    sub_lines: list[Line] = []

    @pydantic.computed_field
    @property
    def total_price(self) -> int:
        return 10 * self.item_count


@pytest.mark.parametrize("kind", [list[Line], tuple[Line, ...], Sequence[Line | None], deque[Line]])
def test_an_update_computes_a_stored_computed_field_again_at_any_depth(kind):
    stored = [{"subLines": [{"itemCount": 1, "totalPrice": 10}]}]
    found = update(kind, stored, lambda lines: count_up(lines[0].sub_lines[0]))
    assert found == [{"itemCount": 1, "subLines": [{"itemCount": 2, "subLines": [], "totalPrice": 20}]}]


@pytest.mark.parametrize(
    ("indexed", "expected"),
    [
        (["other"], {"item_count": 1, "sub_lines": []}),
        (["itemCount"], {"itemCount": 1, "subLines": []}),
        (["item_count", "total_price"], {"item_count": 1, "sub_lines": [], "total_price": 10}),
    ],
)
def test_a_put_spells_its_fields_as_the_indexes_do(indexed, expected):
    assert json.loads(TypedCodec(Line).for_indexes(indexed).encode(Line())[0]) == expected


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]
    item_count: int = Field(alias="mice")


@pydantic.dataclasses.dataclass
class Dog:
    kind: Literal["dog"]
    item_count: int = Field(alias="bones")
    chip_id: str = Field("", alias="chipId", exclude=True)


class Basket(NamedTuple):
    cat: Cat


@pytest.mark.parametrize(
    ("kind", "stored"),
    [
        (Basket, [{"kind": "cat", "mice": 1}]),
        (Cat | dict[str, Cat], {"tom": {"kind": "cat", "mice": 1}}),
        (pydantic.Json[Cat], '{"kind":"cat","mice":1}'),
    ],
)
def test_a_model_keeps_its_names_inside_any_container(kind, stored):
    assert update(pydantic.RootModel[kind], stored, lambda _: None) == stored


def test_each_member_of_a_union_keeps_its_own_names():
    stored = {"a": {"kind": "cat", "mice": 1}, "b": {"kind": "dog", "bones": 1, "chipId": "x"}}
    found = update(dict[str, Cat | Dog], stored, lambda pets: count_up(pets["b"]))
    assert found == stored | {"b": stored["b"] | {"bones": 2}}


def test_a_name_that_is_the_alias_of_another_field_stays_with_that_field():
    model = pydantic.create_model("Model", item_count=(int, Field(alias="n")), old=(int, Field(alias="item_count")))
    assert update(model, {"n": 1, "item_count": 1}, count_up) == {"n": 2, "item_count": 1}


def test_an_unused_choice_of_alias_keeps_its_own_value():
    model = model_with(Field(validation_alias=pydantic.AliasChoices("a", "b")))
    assert update(model, {"a": 1, "b": 7}, count_up) == {"a": 2, "b": 7}


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
def test_siblings_with_different_names_can_be_merged(extra):
    model = model_with(Field(alias="n"), extra=extra)
    written = TypedCodec(model).encode_over(model(n=3), [b'{"n":1}', b'{"item_count":2}'])
    assert json.loads(written) == {"n": 3, "item_count": 3}


@pytest.mark.parametrize("position", [0, 1, -1])
def test_an_update_of_one_item_of_a_longer_list_is_refused(position):
    with pytest.raises(CallerError):
        update(model_with(Field(validation_alias=pydantic.AliasPath("a", position))), {"a": [1, 5]}, count_up)


class Sparse(msgspec.Struct, rename="camel", omit_defaults=True):
    item_count: int
    gift_note: str | None = None
    state: str = "new"


class Chain(msgspec.Struct):
    links: dict[str, Chain] = {}
    order: Sparse | None = None


def test_an_indexed_default_is_not_omitted():
    def reopen(chain):
        chain.links["a"].order.state = Sparse(1).state

    stored = {"links": {"a": {"order": {"itemCount": 1, "state": "paid"}}}}
    found = update(Chain, stored, reopen, ["links.a.order.state", "links.a.order.giftNote", "order.state", "other"])
    assert found == {"links": {"a": {"links": {}, "order": {"itemCount": 1, "state": "new"}}}, "order": None}
    assert TypedCodec(Sparse).for_indexes(["itemCount"]).encode(Sparse(1))[0] == b'{"itemCount":1}'


def test_every_member_of_a_union_follows_the_indexes():
    members = [pydantic.create_model(tag, __base__=Line, line_kind=(Literal[tag], tag)) for tag in "AB"]
    codec = TypedCodec(members[0] | members[1])
    for member in members:
        assert json.loads(codec.for_indexes(["totalPrice"]).encode(member())[0])["totalPrice"] == 10
        assert "lineKind" in json.loads(codec.for_indexes(["lineKind"]).encode(member())[0])


def test_a_model_whose_validator_needs_aliases_must_store_them():
    class Picky(Line):
        @pydantic.model_validator(mode="before")
        @classmethod
        def keep_only_count(cls, data):
            return {"itemCount": data["itemCount"]}

    class Mended(Picky, serialize_by_alias=True):
        pass

    with pytest.raises(CallerError, match="serialize_by_alias"):
        TypedCodec(Picky).encode(Picky(itemCount=2))
    assert json.loads(TypedCodec(Mended).encode(Mended(itemCount=2))[0])["itemCount"] == 2


def tagged(name, **options):
    return msgspec.defstruct(name, [("item_count", int, 1)], tag=True, **options)


class Home(pydantic.BaseModel):
    basket: Basket
    embedded: pydantic.Json[Cat]

    @property
    def size(self):
        return 1


@pytest.mark.parametrize(
    ("kind", "path", "stored", "index_type"),
    [
        (Sparse, "item_count", "itemCount", "number"),
        (dict[str, Sparse | None], "a.gift_note", "a.giftNote", "text"),
        (dict[str, Line], "a.itemCount", "a.itemCount", "number"),
        (model_with(Field(alias="n"), serialize_by_alias=True), "item_count", "n", "number"),
        (model_with(Field(validation_alias=pydantic.AliasPath("a", "b"))), "a.b", "a.b", "number"),
    ],
)
def test_an_index_finds_a_field_by_any_of_its_names(kind, path, stored, index_type):
    codec = TypedCodec(kind)
    field = codec.find_field(path)
    assert (field.spellings[0], field.obstacle, codec.index_type(path)) == (stored, "", index_type)


@pytest.mark.parametrize(
    ("kind", "path"),
    [
        (Sparse, "state"),
        (Line, "totalPrice"),
        (Dog, "chip_id"),
        (msgspec.defstruct("Row", ["a"], array_like=True), "a"),
        (msgspec.defstruct("Row", ["a"], array_like=True, tag=True), "type"),
        (msgspec.defstruct("Dotted", ["a"], rename={"a": "a.b"}), "a.b"),
        (tagged("A") | tagged("B", rename="camel"), "item_count"),
        (tagged("A", rename="camel") | tagged("B", rename="camel", omit_defaults=True), "item_count"),
        (model_with(Field(alias="a.b")), "a.b"),
        (model_with(Field()) | model_with(Field(exclude=True)), "item_count"),
        (Home, "size"),
        (Home, "basket.cat"),
        (Home, "embedded.kind"),
    ],
)
def test_a_field_that_is_not_always_stored_cannot_be_indexed(kind, path):
    assert TypedCodec(kind).find_field(path).obstacle
