"""A restarted node accepted clients before its peers had dialled it, and answered INCR of a counter at 1000 with 1."""

from __future__ import annotations

import asyncio

from quorate.server.runtime.first_connections import awaited_peers, wait_for_peers
from tests.unit.small_cluster import SmallCluster


def test_only_peers_that_fallbacks_could_replace_are_awaited() -> None:
    assert awaited_peers(SmallCluster(3).nodes[2]) == []
    assert awaited_peers(SmallCluster(5).nodes[2]) == [1, 3, 4, 5]
    assert awaited_peers(SmallCluster(8, regions=("eu", "us")).nodes[2]) == [4, 6, 8]


def test_the_wait_ends_with_the_last_connection_or_its_time() -> None:
    cluster = SmallCluster(5)
    cluster.kill(5)

    async def story() -> None:
        await wait_for_peers(cluster.nodes[2], asyncio.Event(), wait_s=0.02)
        waiting = asyncio.create_task(wait_for_peers(cluster.nodes[2], asyncio.Event(), wait_s=3_600))
        await asyncio.sleep(0)
        assert not waiting.done()
        cluster.come_back(5)
        await asyncio.wait_for(waiting, 60)

    asyncio.run(story())
