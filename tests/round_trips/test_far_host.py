"""No request of the tables waits for a host that is far from the others."""

from collections.abc import Callable

import pytest

from tests.round_trips.far_cluster import REFUSED, Count, FarCluster
from tests.round_trips.tables import TABLES

_FAR_MS = 100
_ASK_ALL_REPLICAS = {"KV.WHERE s"}


class _OneFarHost(FarCluster):
    """Three hosts. `far` would coordinate or lead the keys of the one-key tables. Only its round trips count."""

    far = 0

    def move_away(self, far: int) -> None:
        self.far, near = far, far % 3 + 1
        for number in range(40):
            self.client(near).call("SET", f"b:warm{number}", "v")
            self.world.run(200)

    def one_way_ms(self, sender: int, target: int) -> float:
        return _FAR_MS if self.far in (sender, target) else 1

    def nodes_by_role(self, bucket: bytes, key: bytes) -> list[int]:
        return [node for node in self.nodes if node != self.far]

    def count[T](self, request: Callable[[], T]) -> tuple[Count, T]:
        self.world.run(20)
        began_ms = self.world.now_ms
        result = request()
        return Count(2 * int((self.world.now_ms - began_ms) // (2 * _FAR_MS)), 0, 0), result


@pytest.mark.extended
@pytest.mark.parametrize(("title", "conflicts"), [(title, kind) for title in TABLES for kind in TABLES[title].kinds])
def test_no_request_at_a_near_host_waits_for_the_far_one(title: str, conflicts: str) -> None:
    cluster = _OneFarHost(3, conflicts)
    # The tables of many keys use node 2.
    cluster.move_away(FarCluster.nodes_by_role(cluster, b"b", b"{k}")[0] if "one key" in title else 1)
    prompt = {str(Count(0, 0, 0)), REFUSED}
    slow = {request for request, cells in TABLES[title].rows(cluster) if not prompt.issuperset(cells)}
    assert slow <= _ASK_ALL_REPLICAS
