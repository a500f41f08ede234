"""The Python clients and a cluster that is 100 ms away, one way. The nodes are beside each other.

`tests/unit/client/test_distance.py` shows that the default time limit is enough at this distance.
"""

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

import quorate
import quorate.aio
from quorate.base.members import Member
from quorate.cli.nodes.local_cluster import LocalCluster
from quorate.server.cluster.cluster_file import write_cluster_file
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster, plan_on_free_ports
from tests.support.processes.delayed_links import DelayedLinks

pytestmark = pytest.mark.integration

ONE_WAY_MS = 100


@pytest.fixture
def far_cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Each node listens on its own address, and clients reach it through a link with a delay."""
    plan = plan_on_free_ports(tmp_path / "far", nodes=3, engine="memory", partitions=64)
    ring = plan.cluster.ring
    listening = {member.number: member.client_address for member in ring.members}

    def listen_behind_link(member: Member, command: list[str]) -> list[str]:
        return [*command, "--client-listen", listening[member.number], "--client-advertise", member.client_address]

    with DelayedLinks() as lines:
        members = [
            msgspec.structs.replace(member, client_address=lines.to(member.client_address, ONE_WAY_MS))
            for member in ring.members
        ]
        known = msgspec.structs.replace(plan.cluster, ring=msgspec.structs.replace(ring, members=members))
        write_cluster_file(plan.cluster_path, known)
        cluster = Cluster(LocalCluster(plan.path, known, created=True), patient=True, adapt_command=listen_behind_link)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.close()
            sys.stderr.write(cluster.logs())


def test_the_synchronous_client_keeps_working_when_a_distant_node_is_killed(far_cluster: Cluster) -> None:
    with quorate.connect(far_cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        assert db.ring().version == 1, "the nodes have kept their addresses"
        bucket = db.bucket("b")
        for number in range(5):
            bucket.put(f"k{number}", number)
        far_cluster.node(1).kill()
        for number in range(5):
            assert bucket.get(f"k{number}").value == number
            bucket.put(f"k{number}", number)


def test_the_asynchronous_client_keeps_working_when_a_distant_node_is_paused(far_cluster: Cluster) -> None:
    async def main() -> None:
        async with quorate.aio.connect(far_cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            bucket = db.bucket("b")
            await asyncio.gather(*(bucket.put(f"k{number}", number) for number in range(40)))
            while any(node.suspected for node in db._calls._session.router.nodes.values()):
                await bucket.put("until it is connected with all", 0)
            far_cluster.node(1).stop()
            found = await asyncio.gather(*(bucket.get(f"k{number}") for number in range(40)))
            assert [one.value for one in found] == list(range(40))
            await asyncio.gather(*(bucket.put(f"k{number}", number) for number in range(40)))

    asyncio.run(main())
