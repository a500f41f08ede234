"""Hints expired while all replicas of their keys were down, and with them the only copies.

Hints never expire. While the homes are away nothing of the key can be collected, so its hints endanger nothing.
"""

from __future__ import annotations

import pytest

from quorate.core.store import PutResult
from quorate.node.healing.handoff import DETOUR_INTERVAL_MS
from quorate.node.options import NodeOptions
from tests.unit.collecting import GRACE_HOURS
from tests.unit.small_cluster import SmallCluster

AWAITED_MS = 5_000
OPTIONS = NodeOptions(hint_home_awaited_ms=AWAITED_MS)


@pytest.mark.parametrize("w", [1, 2, 3])
def test_a_write_that_only_fallbacks_took_outlives_any_outage(w: int) -> None:
    cluster = SmallCluster(size=6, options=OPTIONS, anti_entropy=True)
    homes, fallbacks = cluster.preference_list(b"k")
    for home in homes:
        cluster.kill(home)
    assert isinstance(cluster.put(fallbacks[0], b"k", b"acknowledged", w=w), PutResult)
    for _ in range(5):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2 * AWAITED_MS)
    cluster.come_back(*homes)
    cluster.world.run(20_000)
    assert cluster.values(homes[0], b"k", r=3) == [b"acknowledged"]
    assert cluster.hints() == {}


def test_what_is_kept_for_a_home_that_stays_away_goes_to_the_other_homes() -> None:
    """So a dead node does not fill the others with hints. It gets the write from a replica when it is back."""
    cluster = SmallCluster(size=4, options=OPTIONS)
    homes, (fallback,) = cluster.preference_list(b"k")
    for other in homes[:2]:
        cluster.cut(fallback, other)
    cluster.kill(homes[2])
    assert isinstance(cluster.put(fallback, b"k", b"v", w=1), PutResult)
    cluster.world.run(70_000)
    assert fallback in cluster.hints(), "nobody has taken it yet"
    cluster.heal()
    cluster.world.run(70_000)
    assert cluster.hints() == {}
    assert cluster.bodies(b"k")[homes[0] - 1] == cluster.bodies(b"k")[homes[1] - 1] is not None
    assert cluster.bodies(b"k")[fallback - 1] is None


def test_a_home_that_is_away_for_a_moment_keeps_its_hints() -> None:
    cluster = SmallCluster(size=4, options=OPTIONS)
    homes, (fallback,) = cluster.preference_list(b"k")
    cluster.kill(homes[2])
    assert isinstance(cluster.put(homes[0], b"k", b"v", w=3), PutResult)
    cluster.world.run(AWAITED_MS - 1_000)
    assert cluster.hints() == {fallback: {homes[2]: 1}}
    cluster.come_back(homes[2])
    cluster.world.run(1_000)
    assert cluster.counter("hints_delivered") == 1 and cluster.counter("hints_redirected") == 0


def test_a_home_that_was_away_for_long_is_awaited_again() -> None:
    """Its next absence counts from its own beginning."""
    cluster = SmallCluster(size=4, options=OPTIONS)
    homes, (fallback,) = cluster.preference_list(b"k")
    for value, expected in ((b"first", {}), (b"second", {fallback: {homes[2]: 1}})):
        cluster.kill(homes[2])
        assert isinstance(cluster.put(homes[0], b"k", value, w=3), PutResult)
        cluster.world.run(2 * AWAITED_MS if value == b"first" else AWAITED_MS - 1_000)
        assert cluster.hints() == expected
        cluster.come_back(homes[2])
        cluster.world.run(DETOUR_INTERVAL_MS)
