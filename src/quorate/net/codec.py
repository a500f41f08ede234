"""The body of a frame: one msgpack list of messages, everything that was sent to a peer within one turn.

msgspec checks every type and range on arrival (`base.ranges`), and takes memory for a list or map only as its elements
turn up, so a body cannot make the decoder allocate what it merely declares. Small elements take many times as much
memory as they have bytes, so the messages of a large body are decoded one after the other. An empty list is a ping.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Any, Final

import msgspec

from quorate.base.errors import PeerError
from quorate.base.limits import (
    BUCKET_NAME_BYTES_MAX,
    CONTEXT_TOKEN_BYTES_MAX,
    KEY_BYTES_MAX,
    KIB,
    PEER_OUTPUT_BYTES_MAX,
)
from quorate.dynamo.quorum.messages import ForwardPut, ForwardReply, HintedWrite, Read, ReadReply, Write, WriteReply
from quorate.dynamo.quorum.requests import GetResult
from quorate.dynamo.repair.messages import LeafKeysReply, WriteBlock
from quorate.dynamo.versions.record import Element
from quorate.net.framing import BODY_BYTES_MAX, Body
from quorate.node.batches.messages import ReadBatch, ReadBatchReply, WriteBatch, WriteBatchReply
from quorate.node.consensus.messages import RegisterAccept, RegisterAsk, RegisterReply
from quorate.node.crdt.changes import Change
from quorate.node.crdt.messages import Edit, PartialWrite
from quorate.node.messages import Message
from quorate.node.pages.messages import PagesPush
from quorate.node.peers.messages import Published
from quorate.node.regions.messages import FarWrite

LIGHT_BYTES: Final = 5 * KIB
"""More than a message takes on the wire beside its body (its numbers, and a key), list header included."""
MESSAGES_MAX: Final = PEER_OUTPUT_BYTES_MAX // LIGHT_BYTES
"""In one frame: a sender holds no more at a time."""
ELEMENT_BYTES: Final = 48
"""More than an element or a change of one takes beside its name and value."""
_EDIT_BYTES: Final = 24
"""The most that an edit takes beside its new bytes."""
_PAIR_BYTES: Final = 12
"""More than a key and its record take beside their bytes."""
LARGE_BODY_BYTES: Final = 256 * KIB
"""The messages of a body from this size on are decoded one after the other."""
_HAS_BODY: Final[dict[type, bool]] = {
    **dict.fromkeys([FarWrite, HintedWrite, ReadReply, RegisterAccept, RegisterReply, Write, WriteBlock], True),
    **dict.fromkeys([Read, ReadBatchReply, RegisterAsk, WriteBatchReply, WriteReply], False),
}
"""The frequent messages. Apart from a `body`, each fits into `LIGHT_BYTES`."""

encode_messages: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Annotated[list[Message], msgspec.Meta(max_length=MESSAGES_MAX)]).decode
_decode_one: Final = msgspec.msgpack.Decoder(Message).decode
_split: Final = msgspec.msgpack.Decoder(Annotated[list[msgspec.Raw], msgspec.Meta(max_length=MESSAGES_MAX)]).decode

PING: Final = encode_messages([])
MESSAGE_BYTES_MAX: Final = BODY_BYTES_MAX - LIGHT_BYTES
"""A message that weighs more fits in no frame."""


def decode_messages(body: Body) -> list[Message]:
    """The messages in `body`; raises `PeerError` if it holds anything else."""
    try:
        messages: list[Message] = _decode(body)
        return messages
    except (ValueError, RecursionError) as error:
        # ValueError is the base of msgspec's errors and of UnicodeDecodeError.
        raise PeerError(f"a frame holds no valid messages: {error}") from error


def decode_large(body: Body) -> Iterator[Message]:
    """The same, one after the other: those before a message that is invalid are given out."""
    try:
        for one in _split(body):
            yield _decode_one(one)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"a frame holds no valid messages: {error}") from error


def weigh(message: Message) -> int:
    """About how many bytes `message` takes on the wire, never less: to bound queues before anything is encoded.

    What carries values is judged by them (a bound on small messages need not be tight); the others are encoded, which
    for a value of megabytes would be done twice.
    """
    # Exact types: `isinstance` on these classes is several times slower when the answer is no.
    has_body = _HAS_BODY.get(type(message))
    if has_body is not None:
        known: Any = message
        return LIGHT_BYTES + len(known.body) if has_body else LIGHT_BYTES
    if type(message) is ReadBatch:
        return LIGHT_BYTES * (1 + len(message.reads))
    if type(message) is WriteBatch:
        return LIGHT_BYTES + sum([LIGHT_BYTES + len(write[2]) for write in message.writes])
    if type(message) is PartialWrite:
        return LIGHT_BYTES + _weigh_edits(message.edits)
    if type(message) is ForwardPut:
        request = message.request
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + len(request.value) + _weigh_elements(request.changes)
    if type(message) is PagesPush:
        pages_bytes = len(message.entry) + sum([len(page) + 5 for page in message.pages])
        return LIGHT_BYTES + 20 * len(message.sources) + pages_bytes
    if type(message) is LeafKeysReply:
        records_bytes = sum([len(key) + len(body) + _PAIR_BYTES for key, body in message.records])
        return LIGHT_BYTES + records_bytes + sum([len(key) + _PAIR_BYTES for key in message.wanted])
    if type(message) is Published:
        return LIGHT_BYTES + len(message.message)
    if type(message) is ForwardReply and type(message.result) is GetResult:
        clock, siblings = message.result.context.clock, message.result.siblings
        collection = message.result.collection
        values_bytes = sum([len(one.value) for one in siblings])
        elements_bytes = 0 if collection is None else _weigh_elements(collection.elements)
        if collection is not None and collection.is_paged:
            elements_bytes = len(encode_messages(message))
        return LIGHT_BYTES * (1 + len(siblings)) + 18 * len(clock) + values_bytes + elements_bytes
    return LIGHT_BYTES + len(encode_messages(message))


def _weigh_edits(edits: tuple[Edit, ...]) -> int:
    return sum(_EDIT_BYTES + len(edit[2]) for edit in edits)


def _weigh_elements(elements: Sequence[Change] | Sequence[Element]) -> int:
    size_bytes = 0
    for one in elements:
        name: bytes = one.name
        value = one.value
        size_bytes += ELEMENT_BYTES + len(name) + (len(value) if isinstance(value, bytes) else 0)
    return size_bytes


assert KEY_BYTES_MAX + BUCKET_NAME_BYTES_MAX + 256 < LIGHT_BYTES
