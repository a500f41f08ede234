"""Bucket settings, and the effective properties that follow from them."""

import pytest

from quorate.base.errors import CallerError
from quorate.dynamo.ring.buckets import (
    DEFAULTS,
    BucketProperties,
    BucketSettings,
    BucketTable,
    default_properties,
)


def n_r_w_of_bucket(table: BucketTable, bucket: bytes) -> tuple[int, int, int]:
    found = table.properties(bucket)
    return found.n, found.r, found.w


def test_the_default_n_follows_the_number_of_hosts_and_r_and_w_are_a_majority() -> None:
    found = [default_properties(hosts) for hosts in (1, 2, 3, 4, 50)]
    assert [(one.n, one.r, one.w) for one in found] == [(1, 1, 1), (2, 2, 2), (3, 2, 2), (3, 2, 2), (3, 2, 2)]


def test_a_bucket_follows_the_defaults_for_every_unset_property() -> None:
    table = BucketTable(1).changed(b"a", {"ttl": "9"}).changed(b"b", {"n": "5"}).changed(b"c", {"w": "1"})
    for copies, a, c in ((1, (1, 1, 1), (1, 1, 1)), (3, (3, 2, 2), (3, 2, 1))):
        now = BucketTable(copies, table.defaults, table.buckets)
        assert (n_r_w_of_bucket(now, b"a"), n_r_w_of_bucket(now, b"b"), n_r_w_of_bucket(now, b"c")) == (a, (5, 3, 3), c)
        assert now.properties(b"a").ttl == 9
    durable = table.changed(DEFAULTS, {"durability": "fsync", "n": "4"})
    assert durable.properties(b"a").durability == "fsync"
    assert (n_r_w_of_bucket(durable, b"a"), n_r_w_of_bucket(durable, b"c")) == ((4, 3, 3), (4, 3, 1))


def test_setting_a_bucket_property_to_the_word_default_resets_it() -> None:
    table = BucketTable(3).changed(b"a", {"n": "1", "ttl": "9"}).changed(DEFAULTS, {"n": "2", "r": "1"})
    assert n_r_w_of_bucket(table, b"a") == (1, 1, 1) and n_r_w_of_bucket(table, b"other") == (2, 1, 2)
    table = table.changed(b"a", {"n": "default"})
    assert n_r_w_of_bucket(table, b"a") == (2, 1, 2) and table.buckets == {b"a": BucketSettings(ttl=9)}
    assert table.changed(b"a", {"ttl": "default"}).buckets == {}
    assert n_r_w_of_bucket(table.changed(DEFAULTS, {"n": "default", "r": "default"}), b"a") == (3, 2, 2)


@pytest.mark.parametrize(
    ("bucket", "changes", "text"),
    [
        (b"a", {"n": "17"}, "n must be from 1 to 16"),
        (b"a", {"r": "4"}, "r=4 is above n=3, so no request could succeed"),
        (b"a", {"n": "1", "w": "2"}, "w=2 is above n=1"),
        (b"a", {"m": "1"}, "unknown bucket property 'm'"),
        (b"a", {"conflicts": "many"}, "conflicts must be siblings or lww or none"),
        (b"a", {"conflicts": "none", "r": "1"}, "r cannot be set. .* r=default$"),
        (b"wide", {"conflicts": "none", "strict": "false"}, "r and strict cannot be set. .* r=default strict=default$"),
        (b"a", {"n": "many"}, "n must be a whole number"),
        (b"a", {"ttl": "1h"}, "ttl must be a whole number of seconds; got '1h'"),
        (b"a", {"ttl": "-1"}, "ttl must be from 0 to 3153600000 seconds; got -1"),
        (DEFAULTS, {"n": "2"}, "invalid for bucket 'wide': r=3 is above n=2"),
    ],
)
def test_invalid_properties_are_refused(bucket: bytes, changes: dict[str, str], text: str) -> None:
    table = BucketTable(buckets={b"wide": BucketSettings(r=3)})
    with pytest.raises(CallerError, match=text):
        table.changed(bucket, changes)


def test_explicitly_set_defaults_apply_to_every_bucket() -> None:
    wanted = BucketProperties(n=1, r=1, w=1, strict=True)
    assert BucketTable(defaults=BucketSettings(n=1, r=1, w=1, strict=True)).properties(b"any") == wanted


def test_a_conflicts_none_bucket_does_not_inherit_a_default_of_w_each() -> None:
    for steps in ((DEFAULTS, b"locks"), (b"locks", DEFAULTS)):
        table = BucketTable()
        for bucket in steps:
            table = table.changed(bucket, {"w": "each"} if bucket == DEFAULTS else {"conflicts": "none"})
        assert table.properties(b"carts").every_region
        assert not table.properties(b"locks").every_region
