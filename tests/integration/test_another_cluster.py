"""A cluster ends, and another one is started on the same ports, while clients of the first live on."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.base.errors import Unavailable
from quorate.cli.nodes.local_cluster import base_port, plan_cluster
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster
from tests.support.protocols.client_flavours import connected_client

pytestmark = pytest.mark.integration

REFUSED_CALL_TIMEOUT_MS = 2_000
"""The timeout of refused calls. A node must have time to answer, or the error cannot name the cause."""


def start_on_the_same_ports(cluster: Cluster, path: Path) -> Cluster:
    """Start a new cluster on the ports of `cluster`, which must be stopped."""
    return Cluster(plan_cluster(path, nodes=3, port=base_port(cluster.plan.cluster), engine="memory", partitions=64))


async def assert_calls_refused(client: Any, ours: str, theirs: str) -> None:
    """Check that every call of the client fails as not done, with an error that names the cause."""
    words = f"belongs to cluster {theirs}, not to {ours}"
    bucket = client.bucket("b")
    # The read comes first: the client may not yet have seen that its connections are gone.
    with pytest.raises(Unavailable, match=words):
        await bucket.get("before", timeout_ms=REFUSED_CALL_TIMEOUT_MS)
    for number in range(2):  # Each call tries all nodes until it times out.
        with pytest.raises(Unavailable, match=words):
            await bucket.put(f"k{number}", number, timeout_ms=REFUSED_CALL_TIMEOUT_MS)


def test_a_client_never_writes_to_another_cluster_that_took_over_its_ports(cluster: Cluster, tmp_path: Path) -> None:
    ours = cluster.plan.cluster.ring.cluster_id

    async def main() -> None:
        async with (
            connected_client("async", ",".join(cluster.addresses), timeout_ms=PATIENT_TIMEOUT_MS) as one,
            connected_client("sync", ",".join(cluster.addresses), timeout_ms=PATIENT_TIMEOUT_MS) as two,
        ):
            clients = {"one": one, "two": two}
            for name, client in clients.items():
                await client.bucket("b").put(f"before-{name}", name)
            cluster.kill_all()
            another = start_on_the_same_ports(cluster, tmp_path / "another")
            try:
                another.start()
                for client in clients.values():
                    await assert_calls_refused(client, ours, another.plan.cluster.ring.cluster_id)
                with quorate.connect(another.address(), timeout_ms=PATIENT_TIMEOUT_MS) as newcomer:
                    assert list(newcomer.bucket("b").keys()) == [], "nothing reached the other cluster"
                    newcomer.bucket("b").put("theirs", 1)
            finally:
                another.close()
            cluster.start()
            for name, client in clients.items():
                await client.bucket("b").put(f"after-{name}", name)
                assert (await client.bucket("b").get(f"before-{name}")).value == name
        with quorate.connect(cluster.address(), timeout_ms=PATIENT_TIMEOUT_MS) as client:
            assert sorted(client.bucket("b").keys()) == ["after-one", "after-two", "before-one", "before-two"]

    asyncio.run(main())
