"""Requests after a cancelled put. The node may still apply that put, and requests are ordered only within one node."""

import asyncio
from typing import Any

import pytest

import quorate.aio
from tests.support.protocols.client_fakes import FakeCluster
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS

# Applications may turn warnings into errors, and must still get the cancellation. See `throw_one_argument`.
pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")


def set_latencies(db: Any, address: str, own_ms: float, others_ms: float) -> None:
    """Set the latencies that the client has measured for the node at `address` and for the other nodes."""
    for node in db._calls._session.router.nodes.values():
        node.latency_ms = own_ms if node.address == address else others_ms


@pytest.mark.parametrize("silent_ms", [0.0, 30.0])
def test_a_put_follows_a_cancelled_put_to_the_same_responsive_node(silent_ms: float) -> None:
    async def main(cluster: FakeCluster) -> None:
        first = cluster.nodes[1]
        async with quorate.aio.connect(cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
            bucket = db.bucket("b")
            set_latencies(db, first.address, 0.1, 1_000)
            await bucket.put("k", b"connected")
            set_latencies(db, first.address, 0.1, 1_000)
            cancelled = asyncio.create_task(bucket.put("k", b"1"))
            await asyncio.sleep(0)  # The put is queued.
            await asyncio.sleep(0)  # It is written.
            cancelled.cancel()
            with pytest.raises(asyncio.CancelledError):
                await cancelled
            await bucket.get("k")
            set_latencies(db, first.address, 1_000, 0.1)
            db._calls._session.router.nodes[first.address].silent_ms = silent_ms
            await bucket.put("k", b"2")
        sent = [arguments[2] for arguments in first.sent(b"KV.PUT")]
        assert sent == ([b"connected", b"1"] if silent_ms else [b"connected", b"1", b"2"])

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


def test_a_put_that_is_cancelled_before_it_is_written_is_never_sent() -> None:
    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds, timeout_ms=LONG_TIMEOUT_MS) as db:
            puts = [asyncio.create_task(db.bucket("b").put(key, b"")) for key in "abcde"]
            await asyncio.sleep(0)
            for put in puts[::2]:
                put.cancel()
            assert await asyncio.gather(*puts[1::2]) == ["c1", "c2"]

    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))
        assert list(cluster.values) == [b"b:b", b"b:d"]
