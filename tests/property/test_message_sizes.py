"""The estimated size of a message is never below its real size, or a bounded queue would overflow."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.base.limits import CONTENT_TYPE_BYTES_MAX, CONTEXT_ENTRIES_MAX, KEY_BYTES_MAX
from quorate.dynamo.quorum.messages import ForwardReply, HintedWrite, Write
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.record import Context, Sibling
from quorate.net.codec import encode_messages
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.consensus.record_types import Ballot
from quorate.values.crdt.messages import PartialWrite
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from quorate.values.write_encoding import flatten
from tests.support.project.sampling import examples

UINT64_MAX = (1 << 64) - 1
LONGEST_KEY = b"k" * KEY_BYTES_MAX
LARGEST_BALLOT = Ballot(UINT64_MAX, UINT64_MAX, UINT64_MAX, UINT64_MAX)
LONGEST_CONTENT_TYPE = "t" * CONTENT_TYPE_BYTES_MAX


@examples(30)
@given(st.binary(max_size=5_000), st.integers(0, CONTEXT_ENTRIES_MAX), st.integers(0, 100))
def test_no_message_is_larger_than_its_estimated_size(value: bytes, entries: int, siblings: int) -> None:
    context = Context({ACTOR_MAX - number: UINT64_MAX for number in range(entries)}, UINT64_MAX)
    sibling = Sibling(
        ACTOR_MAX, UINT64_MAX, UINT64_MAX, value, LONGEST_CONTENT_TYPE, UINT64_MAX, UINT64_MAX, UINT64_MAX
    )
    messages: list[PeerMessage] = [
        Write(UINT64_MAX, UINT64_MAX, UINT64_MAX, LONGEST_KEY, value, UINT64_MAX, UINT64_MAX),
        PartialWrite(
            UINT64_MAX,
            UINT64_MAX,
            UINT64_MAX,
            LONGEST_KEY,
            ((UINT64_MAX, UINT64_MAX, value),) * 2 * siblings,
            UINT64_MAX,
            UINT64_MAX,
            UINT64_MAX,
        ),
        HintedWrite(UINT64_MAX, UINT64_MAX, UINT64_MAX, UINT64_MAX, LONGEST_KEY, value, UINT64_MAX),
        ForwardPut(
            UINT64_MAX,
            UINT64_MAX,
            UINT64_MAX,
            flatten(PutRequest(b"b" * 64, LONGEST_KEY, value, LONGEST_CONTENT_TYPE, context, operation=UINT64_MAX)),
        ),
        ForwardReply(UINT64_MAX, GetResult(context, [sibling] * siblings)),
        ForwardReply(UINT64_MAX, PutResult(context, siblings)),
    ]
    for message in messages:
        assert CODEC.weigh(message) >= len(encode_messages([message]))
