"""Members change while they are 1, 40 and 150 ms apart: candidates, votes on the ring, introductions, gossip."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.interface.store import MembershipChange
from tests.unit.membership_cluster import KEYS, MembershipCluster

PLACES = {1: "eu", 2: "us", 3: "ap"}


class DistantCluster(MembershipCluster):
    """The members after those of `places` are in `newcomers_at`."""

    def __init__(self, newcomers_at: str) -> None:
        super().__init__(len(PLACES), places=PLACES)
        self.places |= dict.fromkeys(range(4, 10), newcomers_at)

    def _call(self, start: Any) -> Any:
        """Commands of operators may take some seconds."""
        replies: list[Any] = []
        start(replies.append)
        self.run_until(lambda: bool(replies), "the command is answered", 20_000, 1)
        return replies[0]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("place", ["eu", "ap"])
def test_distant_nodes_join_and_leave(place: str) -> None:
    cluster = DistantCluster(place)
    cluster.stock()
    found = cluster.wait_to_join(4)
    cluster.begin(1, MembershipChange("join", found.name))
    cluster.check_agreement()
    assert len(cluster.ring_now().members) == 4
    cluster.begin(3, MembershipChange("leave", "n1"))
    cluster.check_agreement()
    assert [member.number for member in cluster.ring_now().members] == [2, 3, 4]
    cluster.check_data(KEYS, lambda key: b"v-" + key)
