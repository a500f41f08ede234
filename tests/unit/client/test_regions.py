"""Both clients in a cluster with several regions: they use the nearest region, and another only if that one is down."""

import asyncio
from time import monotonic
from typing import Any

import pytest

from quorate.base.errors import CallerError
from quorate.base.limits import SLOTS
from quorate.base.members import Member
from quorate.client.policy.regions import Regions
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import bucket_command, get_command, put_command
from quorate.client.wire.protocol import NO_SLOT
from quorate.client.wire.ring_reply import Placement
from quorate.dynamo.ring.ring import Ring
from quorate.metadata.placement.create import claim_regions
from tests.support.processes.delayed_links import DelayedLinks
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster, FakeNode
from tests.support.protocols.client_flavours import connected_client

REGION_NAMES = ("eu", "us", "ap")
DISTANCES_MS = {"eu": 1.0, "us": 80.0, "ap": 300.0}
both_clients = pytest.mark.parametrize("flavour", ["sync", "async"])


def regional_ring(addresses: list[str], cluster_id: str = "c" * 32, per_region: int = 3) -> Ring:
    """Return a ring whose first `per_region` nodes are in eu, the next in us, and the last in ap."""
    members = [
        Member(n, f"{n:032x}", f"n{n}", f"h{n}", "", 1, "", address, "", REGION_NAMES[(n - 1) // per_region])
        for n, address in enumerate(addresses, 1)
    ]
    side = claim_regions(None, members, 16, 3)
    return Ring(cluster_id, 1, members, side.owners, side.further)


def measured_router(region: str | None = None, distances_ms: dict[str, float] = DISTANCES_MS) -> Router[Node]:
    router: Router[Node] = Router(Node, region)
    router.install(regional_ring([f"127.0.0.1:{7400 + n}" for n in range(1, 10)]))
    for name, distance_ms in distances_ms.items():
        node = router.regions.nodes[name][0]
        node.measured, node.distance_ms, node.latency_ms = True, distance_ms, distance_ms
    router.settle()
    return router


def region_of(router: Router[Node], node: Node | None) -> str:
    return next(name for name, nodes in router.regions.nodes.items() if node in nodes)


def sample_put() -> Any:
    return put_command(b"b", "k", b"", 10**18, None, None, None, None, None, False)


@pytest.mark.parametrize(
    ("wanted", "distances_ms", "own"),
    [
        (None, DISTANCES_MS, "eu"),
        (None, {"eu": 200.0, "us": 2.0, "ap": 90.0}, "us"),
        (None, {"ap": 90.0}, "ap"),
        ("ap", DISTANCES_MS, "ap"),
    ],
)
def test_a_client_uses_the_named_region_or_else_the_nearest(
    wanted: str | None, distances_ms: dict[str, float], own: str
) -> None:
    router = measured_router(wanted, distances_ms)
    for slot in range(0, SLOTS, SLOTS // 16):
        replicas = router.replicas(b"b", slot)
        assert len(replicas) == 3 and {region_of(router, node) for node in replicas} == {own}
    assert {region_of(router, node) for node in router.replicas(b"b", NO_SLOT)} == {own}


def test_other_regions_are_tried_nearest_first_when_the_clients_own_does_not_answer() -> None:
    router = measured_router()
    asked = []
    while (node := router.choose(b"b", sample_put(), asked)) is not None:
        asked.append(node)
    assert [region_of(router, node) for node in asked] == ["eu"] * 3 + ["us"] * 3 + ["ap"] * 3
    assert asked[3] is router.regions.nodes["us"][0], "first the node that is connected"
    for node in asked[:3]:
        node.suspect(0.0)
    assert region_of(router, router.choose(b"b", sample_put())) == "us"
    asked[1].on_probe_reply()
    assert router.choose(b"b", sample_put()) is asked[1], "and back once the own region answers"


def test_a_call_has_time_to_try_another_region_if_its_own_is_silent() -> None:
    for far_ms in (80.0, 300.0):
        router = measured_router(distances_ms={"eu": 1.0, "us": far_ms})
        remaining_ms, tried = 1_000.0, []
        for attempts in range(4):
            node = router.choose(b"b", sample_put(), tried)
            assert node is not None
            attempt_ms = router.attempt_ms(node, sample_put(), 1_000.0, remaining_ms, attempts)
            remaining_ms -= attempt_ms
            tried.append(node)
        assert region_of(router, node) == "us" and attempt_ms >= far_ms + 50


def test_a_client_stays_in_its_region_unless_another_is_much_nearer() -> None:
    router = measured_router(distances_ms={"eu": 10.0, "us": 12.0})
    (eu, us) = (router.regions.nodes[name][0] for name in ("eu", "us"))
    for eu.distance_ms, us.distance_ms in ((10.0, 8.0), (2.0, 0.1), (10.0, 2.0)):
        assert router.regions.own == "eu", "also if all regions are on one machine"
        router.settle()
    assert router.regions.own == "us"
    assert region_of(router, router.choose(b"b", sample_put())) == "us"
    assert eu.abroad == 1


def test_the_chosen_region_carries_over_to_another_event_loop_or_process() -> None:
    router = measured_router(distances_ms={"eu": 80.0, "us": 2.0, "ap": 300.0}).unconnected_copy()
    assert router.regions.own == "us"
    assert {region_of(router, node) for node in router.replicas(b"b", 0)} == {"us"}
    router.set_buckets({b"together": Placement(3, conflicts="none", regions="eu,us,ap")})
    assert region_of(router, router.choose(b"together", sample_put())) == "us"


def test_requests_for_a_bucket_stored_in_another_region_go_to_that_region() -> None:
    router = measured_router()
    placement = {
        b"american": Placement(3, regions="us,ap"),
        b"decided": Placement(3, conflicts="none", regions="ap"),
        b"together": Placement(3, conflicts="none", regions="eu,us,ap"),
        b"each": Placement(3, every_region=True),
    }
    router.set_buckets(placement)
    found = {name: {region_of(router, node) for node in router.replicas(name, 0)} for name in placement}
    assert found == {b"american": {"us"}, b"decided": {"ap"}, b"together": {*REGION_NAMES}, b"each": {"eu"}}
    chosen = router.choose(b"together", sample_put())
    assert chosen is not None and region_of(router, chosen) == "eu"
    read = get_command(b"each", "k", None)
    waits = {name: (router.far_ms(name, sample_put()), router.far_ms(name, read)) for name in (b"b", *placement)}
    change = bucket_command(b"b", {"n": 1})
    assert router.attempt_ms(chosen, change, 5_000.0, 5_000.0, 0, router.far_ms(b"", change)) == 5_000.0
    assert waits == {
        b"b": (0.0, 0.0),
        b"american": (0.0, 0.0),
        b"decided": (0.0, 0.0),
        b"together": (600.0, 600.0),
        b"each": (300.0, 0.0),
    }


def test_an_unknown_region_is_refused_with_the_list_of_regions() -> None:
    with pytest.raises(CallerError, match=r"'mars'\. The cluster has these regions: ap, eu, us"):
        measured_router("mars").regions.to_measure(0)
    regions: Regions[Node] = Regions("mars")
    with pytest.raises(CallerError, match="regions: none"):
        regions.to_measure(0)


def test_different_clients_measure_latency_to_different_nodes() -> None:
    router = measured_router(distances_ms={"eu": 1.0})
    measured = {tuple(node.address for node in router.regions.to_measure(number)) for number in range(9)}
    assert len(measured) == 3 and all(len(addresses) == 4 for addresses in measured)


def count_gets(nodes: list[FakeNode]) -> int:
    return sum(len(node.sent(b"KV.GET")) for node in nodes)


@pytest.mark.extended
@pytest.mark.sample(2)
@both_clients
@pytest.mark.parametrize("region", [None, "eu"])
def test_requests_go_to_the_clients_own_region_whichever_seed_answers(flavour: str, region: str | None) -> None:
    """The seeds are on another continent."""

    async def main(cluster: FakeCluster, seeds: list[str]) -> None:
        near, far = cluster.nodes[:3], cluster.nodes[3:]
        async with connected_client(flavour, ",".join(seeds), region=region) as db:
            bucket = db.bucket("b")
            for number in range(9):
                await bucket.put(f"k{number}", number)
            assert not any(node.sent(b"KV.PUT") for node in far)
            for node in near:
                node.script = lambda arguments: NEVER_REPLY
            await bucket.put("k", "while the region is silent")
            for index, node in enumerate(near):
                cluster.kill(index)
                node.script = None
                cluster.revive(index)
            deadline = monotonic() + 10
            while not any(node.sent(b"KV.GET") for node in near):
                assert monotonic() < deadline
                await bucket.get("k")
            before = count_gets(far)
            await bucket.get("k")
            assert count_gets(far) == before, "the own region is back"

    with DelayedLinks() as lines, FakeCluster(9) as cluster:
        far = [lines.to(node.address, 40) for node in cluster.nodes[3:]]
        cluster.ring = regional_ring([*(node.address for node in cluster.nodes[:3]), *far])
        asyncio.run(main(cluster, far[:3]))
