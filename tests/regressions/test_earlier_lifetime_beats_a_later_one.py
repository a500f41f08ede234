"""One side changes a string's lifetime and replaces the string, while the other edits it and gets that change. The edit
then reached the first side without the change, and a later change there lost to the earlier one."""

from __future__ import annotations

import pytest

from quorate.core.record import LIFETIME_CHANGED, Sibling, encode_record
from quorate.node.storage.recent_lifetimes import GENERATION_ENTRIES_MAX, RecentLifetimes
from tests.unit.exchange_cluster import stored_key
from tests.unit.node.serving.test_resets_and_lifetimes import Cluster


def held(cluster: Cluster, node: int) -> bytes:
    record = cluster.nodes[node].storage.records.previous(stored_key(cluster, b"k"))[0]
    assert record is not None
    return encode_record(record)


def deliver(cluster: Cluster, body: bytes, node: int, conflicts: str) -> None:
    records = cluster.nodes[node].storage.records
    records.merge(stored_key(cluster, b"k"), body, conflicts == "lww", False, lambda argument, durable: None, None)


def race(conflicts: str, created: str, earlier: str, replacement: str, later: str, at_replica: bool = True) -> int:
    """The edit's lifetime in the end. One record crosses the partition in each direction."""
    cluster = Cluster(f"conflicts={conflicts}", "w=1", "r=1")
    editor, replica = cluster.first, cluster.second
    cluster.call(editor, created)
    cluster.part(editor)
    cluster.world.run(10_000)
    cluster.call(replica, f"{earlier}; wait 50; PING")
    changed = held(cluster, replica)
    assert not isinstance(cluster.call(replica, replacement), Exception)
    cluster.world.run(100)
    assert cluster.call(editor, "SET b:k 12 KEEPTTL" if conflicts == "lww" else "APPEND b:k 2") in (b"OK", 2)
    edited = held(cluster, editor)
    deliver(cluster, changed, editor, conflicts)
    for node in set(cluster.nodes) - {editor, cluster.fallback}:
        deliver(cluster, edited, node, conflicts)
    assert not isinstance(cluster.call(replica if at_replica else cluster.fallback, later), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.call(editor, "GET b:k") == b"12"
    ttl_s: int = cluster.call(editor, "TTL b:k")
    return round(ttl_s, -2) if ttl_s > 0 else ttl_s


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("replacement", ["SET b:k new PX 60", "SET b:k x; SET b:k y", "DEL b:k", "RENAME b:k b:{k}"])
def test_the_later_change_wins_whatever_has_replaced_the_value(conflicts: str, replacement: str) -> None:
    assert race(conflicts, "SET b:k 1 EX 300", "PERSIST b:k", replacement, "EXPIRE b:k 600") == 600


@pytest.mark.parametrize(
    ("created", "earlier", "later", "at_replica", "ttl_s"),
    [
        ("SET b:k 1", "EXPIRE b:k 7200", "GETEX b:k EX 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "EXPIRE b:k 600", False, 600),
        ("SET b:k 1", "INCR b:k; EXPIRE b:k 7200", "EXPIRE b:k 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "INCRBY b:k 0; EXPIRE b:k 600", True, 600),
        ("SET b:k 1; EXPIRE b:k 900; PERSIST b:k", "EXPIRE b:k 300", "PERSIST b:k", True, -1),
    ],
)
def test_the_later_change_wins_however_it_is_made(
    created: str, earlier: str, later: str, at_replica: bool, ttl_s: int
) -> None:
    assert race("siblings", created, earlier, "DEL b:k", later, at_replica) == ttl_s


def test_a_node_remembers_the_highest_counts_of_a_bounded_number_of_values() -> None:
    memory = RecentLifetimes()
    high, low = (Sibling(1, 1, 1, b"", kind=count * LIFETIME_CHANGED, deleted=(7, 64)) for count in (9, 5))
    memory.note(b"k", high)
    memory.note(b"k", low)
    assert (memory.highest(b"k", (7, 128)), memory.highest(b"other", (7, 64))) == (0, 0)
    for generation, expected in enumerate((9, 0)):
        for number in range(GENERATION_ENTRIES_MAX):
            memory.note(b"%d %d" % (generation, number), low)
        assert memory.highest(b"k", (7, 64)) == expected
