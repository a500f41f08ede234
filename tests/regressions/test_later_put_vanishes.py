"""In a last-write-wins bucket, the later of two puts disappeared.

The clock of the first put's coordinator was 20 ms ahead, and the second passed no context. In the same way a key that
was created again after a delete stayed deleted. An acknowledged put now stands over everything that was acknowledged
before it began: its time is later than all that its coordinator holds, and than all that W replicas hold.
"""

from __future__ import annotations

import pytest

from quorate.core.buckets import BucketProperties
from quorate.core.record import EMPTY_CONTEXT, Context
from quorate.core.store import GetResult, PutResult
from tests.regressions.test_pipelined_commands_overtake import Client
from tests.unit.small_cluster import SmallCluster

AHEAD_MS = [20, 30_000, 3_600_000]


def last_write_wins() -> SmallCluster:
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": "lww", "strict": "true"}, reply))
    cluster.world.run(20)
    return cluster


@pytest.mark.parametrize("ahead_ms", AHEAD_MS)
@pytest.mark.parametrize("context", [None, EMPTY_CONTEXT])
@pytest.mark.parametrize("late_ms", [1, 40])
def test_the_later_of_two_puts_stays(ahead_ms: int, context: Context | None, late_ms: int) -> None:
    """`late_ms` 40: the second coordinator has not heard of the first put."""
    cluster = last_write_wins()
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[2] = late_ms
    assert isinstance(cluster.put(1, b"k", b"first"), PutResult)
    assert isinstance(cluster.put(2, b"k", b"second", context), PutResult)
    assert cluster.values(3, b"k") == [b"second"]
    cluster.world.run(200)
    assert cluster.values(3, b"k", r=3) == [b"second"]


@pytest.mark.parametrize("ahead_ms", AHEAD_MS)
def test_a_key_that_is_created_again_after_a_delete_is_there(ahead_ms: int) -> None:
    cluster = last_write_wins()
    cluster.ports[1].skew_ms = ahead_ms
    cluster.put(1, b"k", b"old", w=3)
    read = cluster.get(1, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.delete(1, b"k", read.context), PutResult)
    cluster.delay_ms[2] = 40
    assert isinstance(cluster.put(2, b"k", b"new"), PutResult)
    cluster.world.run(200)
    assert cluster.values(3, b"k", r=3) == [b"new"]


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize(
    ("line", "left"),
    [
        ("DEL b:k", []),
        ("UNLINK b:k", []),
        ("GETDEL b:k", []),
        ("EXPIRE b:k 0", []),
        ("GETSET b:k newest", [b"newest"]),
        ("SET b:k newest GET", [b"newest"]),
    ],
)
def test_a_command_that_reads_first_replaces_what_was_acknowledged_where_reads_ask_one_replica(
    line: str, left: list[bytes], known: bool
) -> None:
    """The node that executes it has not heard of the latest value, or (`known` false) of the key."""
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=2))
    if known:
        assert isinstance(cluster.put(1, b"k", b"old", w=3), PutResult)
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"new"), PutResult)
    assert Client(cluster, 3).send(line) in ([1], [b"new"])
    cluster.world.run(200)
    assert cluster.values(1, b"k", r=3) == left


def test_a_lifetime_is_kept_that_the_executing_node_has_not_heard_of() -> None:
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=2))
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"new", ttl_ms=100_000), PutResult)
    assert Client(cluster, 3).send("SET b:k newest KEEPTTL") == [b"OK"]
    assert Client(cluster, 1).send("TTL b:k")[0] > 0
