"""All nodes were restored from snapshots of different moments, and acknowledged writes disappeared.

It happens where a whole cluster's volumes are restored. No peer remembers a later incarnation of any store, since all
of them were set back; but each store holds events that the others issued after their own snapshots.
The nodes issued those dots once more, and the new writes were taken for old ones.
"""

from __future__ import annotations

import pytest

from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import PutResult
from tests.unit.small_cluster import SmallCluster

KEY = b"k"


def put(cluster: SmallCluster, number: int, value: bytes) -> None:
    assert isinstance(cluster.put(number, KEY, value, EMPTY_CONTEXT), PutResult)
    cluster.world.run(100)


@pytest.mark.parametrize("order", [(2, 1, 3), (3, 1, 2), (1, 3, 2)])
def test_what_the_snapshots_hold_and_what_is_written_next_stay(order: tuple[int, int, int]) -> None:
    cluster = SmallCluster(anti_entropy=True)
    put(cluster, 2, b"before")
    snapshots = {}
    for number in order:
        snapshots[number] = dict(cluster.engines[number].data)
        put(cluster, 2, b"after the snapshot of n%d" % number)
        cluster.world.run(1_000)
    for number in order:
        cluster.kill(number)
    for number in order:
        cluster.engines[number].data = snapshots[number]
        cluster.join(number)
    cluster.world.run(1_000)
    held = {value for number in order for value in cluster.values(number, KEY, r=1)}
    assert b"before" in held
    put(cluster, 2, b"new")
    cluster.world.run(60_000)
    for number in order:
        assert set(cluster.values(number, KEY, r=3)) == held | {b"new"}
