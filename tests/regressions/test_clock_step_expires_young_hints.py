"""A clock jumped forward by hours, and new hints expired.

Two of six nodes came up with a clock that was 13 hours behind, as after a real-time clock in local time or a day's
sleep. No clock decides about a hint any more.
"""

from __future__ import annotations

import pytest

from quorate.core.store import PutResult
from tests.unit.small_cluster import SmallCluster

HOUR_MS = 3_600_000


@pytest.mark.parametrize("step_hours", [-1_000, -13, 13, 1_000])
def test_a_clock_that_is_set_right_drops_no_hint(step_hours: int) -> None:
    cluster = SmallCluster(size=6, anti_entropy=True)
    homes, fallbacks = cluster.preference_list(b"k")
    for number in fallbacks:
        cluster.ports[number].skew_ms = -step_hours * HOUR_MS
    for home in homes:
        cluster.kill(home)
    assert isinstance(cluster.put(fallbacks[0], b"k", b"acknowledged", w=2), PutResult)
    cluster.world.run(30_000)
    for number in fallbacks:
        cluster.ports[number].skew_ms = 0
    cluster.world.run(30_000)
    cluster.come_back(*homes)
    cluster.world.run(20_000)
    assert cluster.values(homes[0], b"k", r=3) == [b"acknowledged"]
