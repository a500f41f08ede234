"""What `replica.sizes.meter` reads in a record's encoding agrees with the decoded record."""

from operator import attrgetter

from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.replica.sizes import meter
from quorate.storage.element_types import Element, Expiry, Paged
from quorate.values.consensus.record_types import Ballot
from quorate.values.consensus.records import encode_consensus_record
from quorate.values.elements.elements import EXPIRY, HASH

BY_ACTOR = attrgetter("actor")
ACTOR = 1 << 48 | 5
NOW_MS = 1_800_000_000_000
TIME = NOW_MS << LOGICAL_BITS
EXPIRIES = st.just(0) | st.integers(NOW_MS + 1, 2 * NOW_MS)
VALUES = st.binary(max_size=8) | st.sampled_from([300, 70_000]).map(bytes)
SIBLINGS = st.builds(
    Sibling,
    st.integers(ACTOR, ACTOR + 1),
    st.integers(1, 70_000),
    st.just(TIME),
    VALUES,
    content_type=st.sampled_from(["", "text/plain", "x" * 40]),
    kind=st.sampled_from([0, TOMBSTONE]),
    expiry_ms=EXPIRIES,
)


@st.composite
def records(draw):
    clock = {ACTOR + number: 70_000 for number in range(draw(st.integers(2, 4)))}
    if siblings := draw(st.lists(SIBLINGS, max_size=2, unique_by=BY_ACTOR)):
        return Record(clock, sorted(siblings, key=BY_ACTOR))
    order = draw(st.sampled_from([b"", bytes(24)]))
    paged = Paged(bytes(16), order, 900, draw(st.integers(0, 1 << 40)), TIME, ((ACTOR, 900, 0),), 64)
    name, value = draw(st.tuples(st.sampled_from([b"f", bytes(300)]), VALUES) | st.just((b"", paged)))
    head = Element(EXPIRY, ACTOR, 1, TIME, Expiry(TIME, draw(EXPIRIES)))
    return Record(clock, [], (head, Element(HASH + name, ACTOR, 1, TIME, value)))


@given(records(), st.booleans())
def test_the_encoding_and_the_decoded_record_give_the_same_answers(written, has_ballot):
    body = encode_consensus_record(written, Ballot(1, 1, 1, 1)) if has_ballot else encode_record(written)
    record = decode_record(body)
    fast = meter.Meter()
    slow = meter.Meter()
    slow.read_decoded(b"key", body)
    if len(record.siblings) < 2:
        assert fast.read_encoded(b"key", body)
        assert (fast.size_bytes, fast.slot_ms()) == (slow.size_bytes, slow.slot_ms())
    assert fast.is_string == meter.is_plain_string(body) == (len(record.siblings) == 1)
    assert not meter.is_plain_string(body[:20])
    assert meter.has_ballot(body) == has_ballot
    assert meter.may_have_siblings(body) == bool(record.siblings)
    is_bare = fast.is_string and not has_ballot and not record.siblings[0].content_type
    assert (meter.classify_record(body) != meter.NOT_BARE) == is_bare

    expiries = [one.expiry_ms for one in record.siblings if one.kind != TOMBSTONE]
    expiries += [one.value.expiry_ms for one in record.elements[:1]]
    earliest_ms = min(filter(None, expiries), default=0)
    has_field_ttls = has_ballot and any(isinstance(one.value, Paged) and one.value.order for one in record.elements)
    if len(record.siblings) < 2 and not has_field_ttls:
        assert meter.earliest_expiry_ms(body) == earliest_ms
    elif earliest_ms or has_field_ttls:
        assert 0 < meter.earliest_expiry_ms(body) < NOW_MS, "the caller must decode the record"
