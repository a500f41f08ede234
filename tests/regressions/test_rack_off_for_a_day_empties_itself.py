"""Three of six nodes were off for longer than `grace` and deleted their data when they returned. No disk
was lost.

The others had collected something of their own meanwhile, and a node that had been away asked only whether *anything*
had been collected. Now nothing is collected without the word of every member, so a store that was merely off has missed
nothing, and empties nothing.
"""

from __future__ import annotations

import pytest

from quorate.core.store import GetResult, PutResult
from quorate.node.options import NodeOptions
from tests.unit.collecting import GRACE_HOURS, QUIET_MS, collect
from tests.unit.small_cluster import SmallCluster

OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS)
KEYS = [b"k%d" % index for index in range(200)]
RACK, OTHERS = (1, 2, 3), (4, 5, 6)


@pytest.mark.parametrize("how", ["killed", "stopped", "cut off"])
def test_a_rack_comes_back_complete(how: str) -> None:
    cluster = SmallCluster(size=6, partitions=64, options=OPTIONS, anti_entropy=True)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"years old", w=3), PutResult)
    on_the_others = next(key for key in KEYS if sorted(cluster.preference_list(key)[0]) == list(OTHERS))
    assert any(sorted(cluster.preference_list(key)[0]) == list(RACK) for key in KEYS)
    for number in RACK:
        if how == "stopped":
            cluster.nodes[number].stop()
        if how == "cut off":
            for other in OTHERS:
                cluster.cut(number, other)
        else:
            cluster.kill(number)
    read = cluster.get(4, on_the_others, r=3)
    assert isinstance(read, GetResult)
    assert isinstance(cluster.delete(4, on_the_others, read.context), PutResult)
    for _ in range(3):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2_000)
    collect(cluster, *OTHERS)
    assert cluster.counter("records_collected") == 0, "three members have not given their word"
    assert set(cluster.nodes[4].report()["sweep"]["waits_for"]) <= {"n1", "n2", "n3"}
    if how == "cut off":
        cluster.heal()
    else:
        cluster.come_back(*RACK)
    cluster.world.run(60_000)
    for key in KEYS:
        assert cluster.values(1, key, r=3) == ([] if key == on_the_others else [b"years old"])
    collect(cluster)
    assert cluster.bodies(on_the_others) == [None] * 6, "now it may be forgotten"
