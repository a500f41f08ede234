"""Every field that a peer can send has a range (`base.ranges`), so that the decoder rejects absurd values."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from quorate.dynamo.gossip.gossip import MemberState
from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.versions.record import Context, Record
from quorate.metadata.contents import ClusterMetadata
from quorate.net.messages import PeerMessage
from quorate.node.admin.peers.incarnations import Greeting
from quorate.node.messages import CODEC

LIMITED_BY_THE_FRAME = [
    "Record.clock",
    "Record.siblings",
    "Record.elements",
    "Context.clock",
    "FlatWrite.read_clock",
    "Intent.version",
    "Commit.keys",
    "OldStep.keys",
    "Promise.entries",
    "Accept.entries",
    "EditedAccept.entries",
    "EditedAccept.edited",
    "Entry.records",
    "LoggedPublication.parts",
    "GetResult.siblings",
    "Collection.elements",
    "ClusterMetadata.grace_marks",
]
"""Fields without a range, because it must always be possible to send a record that was once accepted."""
VALIDATED_ELSEWHERE = ["BucketTable", "BucketSettings"]
"""`metadata.contents.decode_ring_value` validates these."""


def find_unbounded_fields(kind: inspect.Type, where: str) -> Iterator[str]:
    """Return the places in a type that allow a number or text of any size, or any number of elements."""
    match kind:
        case inspect.IntType() | inspect.FloatType():
            if kind.ge is None:
                yield where
        case inspect.StrType():
            if kind.max_length is None:
                yield where
        case inspect.BytesType():
            if kind.max_length is None and kind.min_length is None:
                yield where
        case inspect.ListType() | inspect.VarTupleType():
            if kind.max_length is None:
                yield where
            yield from find_unbounded_fields(kind.item_type, f"{where}[]")
        case inspect.TupleType():
            for item in kind.item_types:
                yield from find_unbounded_fields(item, f"{where}[]")
        case inspect.DictType():
            if kind.max_length is None:
                yield where
            yield from find_unbounded_fields(kind.key_type, f"{where}[key]")
            yield from find_unbounded_fields(kind.value_type, f"{where}[value]")
        case inspect.UnionType():
            for one in kind.types:
                yield from find_unbounded_fields(one, where)
        case inspect.StructType():
            if kind.cls.__name__ not in VALIDATED_ELSEWHERE:
                for field in kind.fields:
                    yield from find_unbounded_fields(field.type, f"{kind.cls.__name__}.{field.name}")
        case inspect.BoolType() | inspect.NoneType() | inspect.LiteralType() | inspect.EnumType():
            pass
        case _:
            yield f"{where}: {kind}"


@pytest.mark.parametrize("kind", [CODEC.union, Record, Context, Greeting, MemberState, ClusterMetadata])
def test_every_message_field_declares_a_valid_range(kind: Any) -> None:
    found = dict.fromkeys(find_unbounded_fields(inspect.type_info(kind), "it"))
    assert [place for place in found if place not in LIMITED_BY_THE_FRAME] == []


def test_a_message_field_without_a_range_is_detected() -> None:
    class Bad(msgspec.Struct):
        number: int
        texts: list[str]

    assert list(find_unbounded_fields(inspect.type_info(Bad), "it")) == ["Bad.number", "Bad.texts", "Bad.texts[]"]


@pytest.mark.parametrize(
    "message",
    [
        Write(-1, 1_000, 1, b"\x00\x01\x01bk", b"", 0),
        Write(1, 10**9, 1, b"\x00\x01\x01bk", b"", 0),
        Write(1, 1_000, 1, b"", b"", 0),
        Read(1, 1_000, 2**63, b"\x00\x01\x01bk", True),
        Read(1, 1_000, 1, bytes(4_200), True),
    ],
)
def test_the_decoder_refuses_values_out_of_range(message: PeerMessage) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=CODEC.union)
