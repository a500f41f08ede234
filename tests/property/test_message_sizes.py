"""The estimated size of a message is never below its real size, or a bounded queue would overflow."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from quorate.base.limits import CONTENT_TYPE_BYTES_MAX, CONTEXT_ENTRIES_MAX, KEY_BYTES_MAX
from quorate.dynamo.quorum.messages import ForwardReply, HintedWrite, Write
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.record import Context, Sibling
from quorate.net.codec import encode_messages
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.crdt.messages import PartialWrite
from quorate.values.registers.register_types import Ballot
from quorate.values.requests import ForwardPut, PutRequest
from tests.sampling import examples

MOST = (1 << 64) - 1
KEY = b"k" * KEY_BYTES_MAX
BALLOT = Ballot(MOST, MOST, MOST, MOST)
TYPE = "t" * CONTENT_TYPE_BYTES_MAX


@examples(30)
@given(st.binary(max_size=5_000), st.integers(0, CONTEXT_ENTRIES_MAX), st.integers(0, 100))
def test_no_message_is_larger_than_its_estimated_size(value: bytes, entries: int, siblings: int) -> None:
    context = Context({ACTOR_MAX - number: MOST for number in range(entries)}, MOST)
    sibling = Sibling(ACTOR_MAX, MOST, MOST, value, TYPE, MOST, MOST, MOST)
    messages: list[PeerMessage] = [
        Write(MOST, MOST, MOST, KEY, value, MOST, MOST),
        PartialWrite(MOST, MOST, MOST, KEY, ((MOST, MOST, value),) * 2 * siblings, MOST, MOST, MOST),
        HintedWrite(MOST, MOST, MOST, MOST, KEY, value, MOST),
        ForwardPut(MOST, MOST, MOST, PutRequest(b"b" * 64, KEY, value, TYPE, context, operation=MOST)),
        ForwardReply(MOST, GetResult(context, [sibling] * siblings)),
    ]
    for message in messages:
        assert CODEC.weigh(message) >= len(encode_messages([message]))
