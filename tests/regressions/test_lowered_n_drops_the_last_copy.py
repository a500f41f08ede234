"""The `n` of a bucket was lowered while a replica was incomplete, and acknowledged values were lost.

The nodes that kept the records no more gave them to the one that should, which took note of them and did not take them
in: they were older than `grace`. Then the last who had them forgot them. Now a copy goes only when a replica has
confirmed that it holds the same or newer.
"""

from __future__ import annotations

import pytest

from quorate.core.store import Admin, PutResult
from quorate.node.options import NodeOptions
from tests.unit.collecting import GRACE_HOURS, lose_hints
from tests.unit.small_cluster import SmallCluster

KEYS = [b"k%d" % index for index in range(60)]


@pytest.mark.parametrize("n", [1, 2])
@pytest.mark.parametrize("hours", [1, 2 * GRACE_HOURS])
@pytest.mark.parametrize("absent", ["lost its disk", "was away"])
def test_values_of_any_age_survive_a_lower_n(absent: str, hours: float, n: int) -> None:
    cluster = SmallCluster(options=NodeOptions(sweep_interval_ms=10_000), anti_entropy=True)
    if absent == "was away":
        cluster.kill(2)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v"), PutResult)
    cluster.wait(hours=hours)
    if absent == "lost its disk":
        cluster.wipe(2)
    else:
        for number in (1, 3):
            lose_hints(cluster, number)
    cluster.join(2)
    changes = {"n": f"{n}", "r": "1", "w": f"{n}"}
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", changes, reply)), Admin)
    cluster.world.run(120_000)
    for number in cluster.nodes:
        assert [key for key in KEYS if cluster.values(number, key) != [b"v"]] == []
    assert all(sum(body is not None for body in cluster.bodies(key)) == n for key in KEYS), "and the others forget them"
