"""A founding node was restored to when it was alone, and did not find acknowledged values.

By its disk it is the whole cluster, and has nobody to ask. So it answered "not found" for
acknowledged keys, and took writes that no other node had, until one of the others connected.

The others dial it once a second. A store that may be an older copy of itself, and knows no other host, gives them the
time to do so before it serves.
"""

from __future__ import annotations

import pytest

from quorate.core.store import Failure, MembershipChange, PutResult
from quorate.node.ring.keeper import HESITATION_MS, NOT_TOLD
from tests.unit.membership_cluster import MembershipCluster

KEY = b"k"


def set_back(machine_restarts: bool) -> MembershipCluster:
    """n1 runs again as it was when it was alone; n2 and n3 run, and are cut off from it."""
    cluster = MembershipCluster(1, anti_entropy=True)
    snapshot = dict(cluster.engines[1].data)
    for number in (2, 3):
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    assert isinstance(cluster.put(2, KEY, b"v"), PutResult)
    cluster.kill(1)
    cluster.set_back(1, snapshot, machine_restarts)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    assert cluster.nodes[1].ring().version == 1
    return cluster


@pytest.mark.parametrize("machine_restarts", [False, True])
def test_it_serves_when_the_others_have_connected(machine_restarts: bool) -> None:
    cluster = set_back(machine_restarts)
    cluster.world.run(HESITATION_MS / 2)
    for result in (cluster.get(1, KEY, 1), cluster.put(1, KEY, b"second", w=1)):
        assert isinstance(result, Failure) and (result.kind, result.message) == ("unavailable", NOT_TOLD)
    cluster.heal()
    cluster.run_until(lambda: cluster.nodes[1].serves, "it has the newest ring", HESITATION_MS / 4)
    assert cluster.nodes[1].ring() == cluster.nodes[2].ring()
    assert cluster.values(1, KEY) == [b"v"]


@pytest.mark.parametrize("machine_restarts", [False, True])
def test_it_serves_alone_if_there_are_no_others(machine_restarts: bool) -> None:
    """A cluster of one node is restored from a backup like any other. What others have is merged when they connect."""
    cluster = set_back(machine_restarts)
    cluster.run_until(lambda: cluster.nodes[1].serves, "nobody has connected", HESITATION_MS + 100)
    assert isinstance(cluster.put(1, b"alone", b"v"), PutResult)
    cluster.heal()
    cluster.run_until(lambda: cluster.nodes[1].ring() == cluster.nodes[2].ring(), "it has the newest ring")
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert (cluster.values(number, KEY), cluster.values(number, b"alone")) == ([b"v"], [b"v"])
