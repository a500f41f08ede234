"""Finds the completion records (`completions`) of an encoded consensus record whose replies may quote a value."""

from typing import Final, NamedTuple

import msgspec

from quorate.dynamo.requests import PutResult
from quorate.values.consensus.record_types import Sender

_ABSENT: Final = msgspec.Raw()


class ReplyId(NamedTuple):
    member: int
    incarnation: int
    number: int


class _RecordSenders(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The fields of a `ConsensusRecord` up to its senders, for reading those without decoding the value."""

    clock: msgspec.Raw
    siblings: msgspec.Raw
    elements: msgspec.Raw = _ABSENT
    ballot: msgspec.Raw = _ABSENT
    operations: msgspec.Raw = _ABSENT
    refused: msgspec.Raw = _ABSENT
    senders: tuple[Sender, ...] = ()


_decode_senders: Final = msgspec.msgpack.Decoder(_RecordSenders).decode
_decode_result: Final = msgspec.msgpack.Decoder(PutResult).decode


def replies_with_values(body: bytes) -> list[ReplyId]:
    try:
        senders = _decode_senders(body).senders
    except msgspec.DecodeError:
        return []  # `node.upkeep.scrub` reports an invalid record.
    return [
        ReplyId(sender.member, sender.incarnation, one.number)
        for sender in senders
        for one in sender.results
        if _may_quote_value(one.reply)
    ]


def _may_quote_value(reply: bytes) -> bool:
    try:
        result = _decode_result(reply)
    except msgspec.DecodeError:
        return False  # The write was refused, or its reply was not stored.
    before = result.before
    has_old_value = before is not None and (before.collection is not None or any(one.value for one in before.siblings))
    # The outcomes 0 and 1 are how most writes report whether they have changed an element.
    return has_old_value or any(outcome not in (None, 0, 1) for outcome in result.outcomes)
