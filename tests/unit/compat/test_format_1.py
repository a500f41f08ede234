"""Records, contexts, rings and exports of data format 1 mean the same after their conversion."""

import hashlib
import io
from functools import reduce
from itertools import combinations
from pathlib import Path

import msgspec
import pytest

from quorate.base.errors import NewerFormat
from quorate.cli.import_export.export_format import Value, with_format_marker, write_line
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import open_rows
from quorate.compat.format_1.records import converted_record
from quorate.compat.format_1.ring import converted_ring, founding_ring
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.versions.actor import epoch_of, first_epoch, member_of
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, decode_record, encode_record
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.server.configuration import decode_secret
from quorate.server.directory.json_files import write_document
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import decode_consensus_record, encode_consensus_record
from quorate.values.versions.algebra import sync, update
from quorate.values.versions.context_tokens import decode_context, encode_context
from quorate.values.versions.contexts import context_after, context_of
from quorate_testing.sim.observers.record_invariants import check
from tests.unit.compat import format_1
from tests.unit.compat.format_1 import A, B, context_token, record, sibling

SECRET = bytes.fromhex(format_1.SECRET)
NEW_ACTOR = 3 << 48 | 1
LEFT, MIDDLE, RIGHT = (sibling(A, counter, value) for counter, value in ((2, b"left"), (3, b"middle"), (4, b"right")))
THREE_SIBLINGS = record({A: 4}, LEFT, MIDDLE, RIGHT)
REPLICA_STATES = [
    ({A: 1}, [sibling(A, 1, b"base")]),
    ({A: 2}, [LEFT]),
    ({A: 3}, [LEFT, MIDDLE]),
    ({A: 4}, [LEFT, MIDDLE, RIGHT]),
    ({A: 2, B: 1}, [sibling(B, 1, b"over left")]),
    ({A: 4, B: 2}, [sibling(B, 2, b"", TOMBSTONE)]),
    ({A: 5}, [RIGHT, sibling(A, 5, b"over two")]),
]
"""States that replicas of one key can be in."""


def convert_and_decode(body):
    return decode_record(converted_record(body))


def sibling_values(found):
    return sorted(one.value for one in found.siblings)


def put_with_context(found, seen):
    return update(found, seen, NEW_ACTOR, seen.time + 1, b"new", "", VALUE, 0, 0)


@pytest.mark.parametrize("states", [*combinations(REPLICA_STATES, 2), *combinations(REPLICA_STATES, 3)])
def test_converted_replicas_merge_as_they_did_in_format_1(states):
    survivors = {
        one[3]
        for _, siblings in states
        for one in siblings
        if all(one in others or clock.get(one[0], 0) < one[1] for clock, others in states)
    }
    records = [convert_and_decode(record(clock, *siblings)) for clock, siblings in states]
    merged = reduce(lambda left, right: decode_record(encode_record(sync(left, right))), records)
    check(merged)
    assert sibling_values(merged) == sorted(survivors)
    assert encode_record(merged) == encode_record(reduce(sync, reversed(records)))


@pytest.mark.parametrize(("seen", "left"), [(1, 3), (2, 2), (3, 1), (4, 0)])
def test_a_put_with_a_format_1_context_replaces_only_the_siblings_that_the_context_covered(seen, left):
    after = put_with_context(convert_and_decode(THREE_SIBLINGS), decode_context(context_token({A: seen})))
    assert sibling_values(decode_record(encode_record(after))) == sorted(
        [b"new", *[b"right", b"middle", b"left"][:left]]
    )


def test_a_context_made_from_a_converted_record_round_trips_and_replaces_its_values():
    found = convert_and_decode(THREE_SIBLINGS)
    assert sibling_values(put_with_context(found, decode_context(encode_context(context_of(found))))) == [b"new"]
    assert decode_context(encode_context(context_of(found))) == context_of(found)


def test_a_converted_context_does_not_cover_unseen_siblings():
    seen = decode_context(context_token({A: 1}))
    first = put_with_context(convert_and_decode(THREE_SIBLINGS), seen)
    second = put_with_context(first, context_after(first, seen.clock, first.siblings[-1], 0))
    assert sibling_values(second) == [b"left", b"middle", b"new", b"right"]


def test_format_1_siblings_of_one_writer_get_different_actor_ids_when_converted():
    found = convert_and_decode(THREE_SIBLINGS)
    for body in (encode_record(found), encode_consensus_record(found, NO_BALLOT)):
        raw = msgspec.msgpack.decode(body, type=Record)
        assert len({one.actor for one in raw.siblings}) == 3
        assert decode_consensus_record(body).siblings == found.siblings


def test_the_conversion_keeps_ttls_and_tombstones():
    found = convert_and_decode(record({A: 1, B: 1}, sibling(A, 1, b"v", expiry_ms=77), sibling(B, 1, b"", TOMBSTONE)))
    assert [(member_of(one.actor), one.kind, one.expiry_ms) for one in found.siblings] == [(1, 0, 77), (2, 1, 0)]


def test_a_new_disk_gets_a_higher_epoch_than_any_converted_record():
    minted_ms = 1_577_836_800_000 + (format_1.EPOCH >> 17) * 1000
    assert max(map(epoch_of, [one.actor for one in convert_and_decode(THREE_SIBLINGS).siblings])) < first_epoch(
        minted_ms, 0
    )


@pytest.mark.parametrize(
    "body", [b"", b"\x92", b"\x92\x01\x02", record({A: 1}, LEFT), converted_record(THREE_SIBLINGS)]
)
def test_only_records_of_format_1_are_converted(body):
    assert converted_record(body) is None


def make_converted_ring(*arguments, secret=SECRET, **more):
    return converted_ring(msgspec.convert(format_1.ring(*arguments, **more), RingValue), secret)


@pytest.mark.parametrize("members", [1, 2, 3, 5])
def test_the_cluster_file_and_the_store_give_the_same_first_ring(members):
    from_file = founding_ring(msgspec.convert(format_1.plain_ring(members), Ring), SECRET)
    assert from_file == make_converted_ring(members, copies=min(3, members))


def test_the_converted_ring_is_byte_for_byte_stable_across_releases():
    """Nodes may be upgraded by different releases, and identify the ring by this digest."""
    value = make_converted_ring(buckets={b"b": {"ttl": 5}})
    assert value.id.digest == 15906824671575166261
    assert converted_ring(value, b"another secret") == value


@pytest.mark.parametrize("copies", [1, 3])
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"n": 2, "r": 1, "w": 2},
        {"r": 1, "w": 1},
        {"conflicts": "lww", "ttl": 9, "durability": "fsync", "strict": True},
    ],
)
def test_the_conversion_keeps_bucket_properties(copies, changes):
    table = decode_ring_value(make_converted_ring(buckets={b"b": changes}, copies=copies)).buckets
    defaults = {**format_1.DEFAULT_PROPERTIES, "n": copies, "r": copies // 2 + 1, "w": copies // 2 + 1}
    assert msgspec.to_builtins(table.properties(b"other")) == defaults
    assert msgspec.to_builtins(table.properties(b"b")) == {**defaults, **changes}


@pytest.mark.parametrize("text", ["AB" * 16, "a text of sixteen bytes", (b"ab" * 16).hex()])
def test_the_conversion_keeps_the_secret_and_derives_the_membership_key_from_it(text):
    (pair,) = decode_ring_value(make_converted_ring(secret=decode_secret(text))).secrets
    assert decode_secret(pair.secret) == decode_secret(text)
    assert pair.membership_key != decode_ring_value(make_converted_ring()).secrets[0].membership_key


OLD_LINE = b'{"key":"a","content_type":"text/plain","value":"x"}\n'


@pytest.mark.parametrize(
    ("other", "has_lifetimes"),
    [
        (b'{"key":"j","content_type":"application/json","value":{"a":[1,2]}}\n', False),
        (b'{"key_base64":"/w==","siblings":[{"content_type":"a/b","value_base64":"/w=="}]}\r\n', False),
        (with_format_marker(OLD_LINE), True),
        (write_line(b"b", [Value(b"x", "text/plain", 0), Value(b"y", "text/plain", 1_000)]), True),
        (write_line(b"b", [Value(b"x", "", 0)]), True),
        (write_line(b"b", [Value(b'{"a": 1}', "application/json", 0)]), True),
    ],
)
def test_import_applies_the_bucket_ttl_only_to_exports_that_record_no_expiry_times(other, has_lifetimes):
    rows = open_rows(Path("f"), io.BytesIO(OLD_LINE + other), None)
    assert rows.has_expiries() == has_lifetimes
    rows.bucket_ttl = not has_lifetimes
    first, _ = rows
    assert first.values == [Value(b"x", "text/plain", 0 if has_lifetimes else None)]


@pytest.mark.parametrize("key_field", [None, "key"])
def test_an_export_of_a_later_format_is_refused(key_field):
    with pytest.raises(NewerFormat):
        open_rows(Path("f"), io.BytesIO(b'{"export_format":4,"key":"a"}\n' + OLD_LINE), key_field)


def test_an_import_that_the_first_release_began_is_resumed(tmp_path):
    source, path = io.BytesIO(OLD_LINE * 3), tmp_path / "journal"
    former = hashlib.blake2b(OLD_LINE * 3, digest_size=16).hexdigest()
    position = {"offset": len(OLD_LINE), "line": 1}
    write_document(path, {"run": "r", "fingerprint": former, "bucket": "b", "key_field": "id", **position})
    wanted = Progress("b", "id", fingerprint(source), 0, 0, "cluster")
    assert (
        Journal.open(path, tmp_path / "rejects", wanted, False, fingerprint(source, format_1=True)).progress.line == 1
    )
