"""An expiry that had passed when it was stored became the present time of the writing node. A node with a slower clock
still returned the key, with an expiry that no command had set."""

from __future__ import annotations

import pytest

from quorate.core.causality.dotted_version_vectors import change_lifetime
from quorate.core.limits import CLOCK_SKEW_MAX_MS
from quorate.core.record import Record, Sibling
from quorate.core.store import LifetimeRequest, LifetimeResult
from quorate.core.tombstone_collection import collectable
from tests.unit.node.serving.test_resets_and_lifetimes import Cluster

KINDS = ["siblings", "lww", "none"]


def with_a_slow_clock(conflicts: str) -> Cluster:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.ports[cluster.second].skew_ms -= 500
    return cluster


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("written", ["SET b:k v", "SET b:k 1; INCR b:k", "INCR b:k", "SADD b:k a"])
def test_a_change_that_was_delayed_beyond_its_expiry_ends_the_key(conflicts: str, written: str) -> None:
    cluster = with_a_slow_clock(conflicts)
    cluster.call(cluster.first, f"wait 2000; {written}")
    replies: list[object] = []
    request = LifetimeRequest(b"b", b"k", cluster.ports[cluster.first].wall_ms() - 1_000)
    cluster.nodes[cluster.first].change_lifetime(request, replies.append)
    cluster.world.run(50)
    assert isinstance(replies[0], LifetimeResult)
    assert cluster.call(cluster.second, "PEXPIRETIME b:k") == -2


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("written", ["SET b:k v", "SET b:k 1; INCR b:k"])
@pytest.mark.parametrize("command", ["SET b:k w PXAT 1", "SET b:k w GET EXAT 1", "GETEX b:k PXAT 1"])
def test_a_time_in_the_past_ends_the_key_at_once(conflicts: str, written: str, command: str) -> None:
    cluster = with_a_slow_clock(conflicts)
    if conflicts == "none":
        assert cluster.call(cluster.first, f"{written}; MULTI; {command}; EXISTS b:k; EXEC")[1] == 0
        assert cluster.call(cluster.second, "EXISTS b:k") == 0
    cluster.call(cluster.first, f"{written}; {command}")
    assert cluster.call(cluster.second, "EXISTS b:k") == 0
    assert cluster.call(cluster.first, "INCR b:k") == 1
    assert cluster.call(cluster.second, "PEXPIRETIME b:k") == -1


def test_an_expiry_long_ago_does_not_skip_the_grace_period() -> None:
    now_ms = 1_000 * CLOCK_SKEW_MAX_MS
    ended = change_lifetime(Record({1: 1}, [Sibling(1, 1, 1 << 16, b"v")]), 1, now_ms, False, 3)
    assert not collectable(ended, now_ms - CLOCK_SKEW_MAX_MS)
    assert collectable(ended, now_ms)
