"""Garbage collection matches what readers see: a hidden sibling is removed with the value that hides it, never
earlier."""

import pytest

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import BY_BUCKET, with_blind_flag
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling
from quorate.node.upkeep.tombstones.rules import after_collection
from quorate.values.expiry.strings import with_bucket_expiry, with_own_expiry
from quorate.values.versions.algebra import live_siblings


def make_sibling(actor: int, at_ms: int, kind: int, expiry_ms: int = 0) -> Sibling:
    return Sibling(actor, 1, at_ms << LOGICAL_BITS, b"", kind=kind, expiry_ms=expiry_ms)


@pytest.mark.parametrize(
    "newer",
    [
        make_sibling(2, 20, with_blind_flag(VALUE), 100),
        make_sibling(2, 20, with_blind_flag(BY_BUCKET), 100),
        with_own_expiry(make_sibling(2, 20, with_blind_flag(BY_BUCKET)), 100, now_ms=0),
        with_bucket_expiry(make_sibling(2, 20, with_blind_flag(BY_BUCKET)), 100),
    ],
)
def test_a_replaced_value_is_collected_with_its_expired_successor(newer: Sibling) -> None:
    record = Record({1: 1, 2: 1}, [make_sibling(1, 10, with_blind_flag(BY_BUCKET)), newer])
    assert (len(live_siblings(record, 99)), live_siblings(record, 100)) == (2, [])
    assert after_collection(record, 100) is record
    assert after_collection(record, 101) is None


def test_the_expiry_of_an_older_value_keeps_the_newer_one() -> None:
    newer = make_sibling(2, 20, with_blind_flag(BY_BUCKET))
    record = Record({1: 1, 2: 1}, [make_sibling(1, 10, with_blind_flag(VALUE), 100), newer])
    assert live_siblings(record, 100) == [newer]
    assert after_collection(record, 101) == Record(record.clock, [newer])


def test_the_grace_period_of_a_backdated_tombstone_counts_from_the_delete() -> None:
    record = Record({1: 1}, [make_sibling(1, 10, TOMBSTONE, 500)])
    assert after_collection(record, 500) is record
    assert after_collection(record, 501) is None
