"""Clients that reach a seed and no advertised address (`docker -p`, `kubectl port-forward`, `ssh -L`) use the cluster
through that seed, and use the members directly as soon as they can be reached."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from quorate.base.limits import RECONNECT_DELAY_MAX_MS
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.protocol import AttemptFailure, FailureKind
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS, connected_client
from tests.unit.client.examples import ring_of

CONNECTION_REFUSED = AttemptFailure(FailureKind.NOT_SENT, "refused")


@pytest.fixture(params=["sync", "async"])
def flavour(request: pytest.FixtureRequest) -> str:
    """The kind of client: synchronous or asynchronous."""
    return str(request.param)


def behind_gateway(members: int) -> tuple[Router[Node], Node]:
    """Return a router that knows the members only from a seed's ring, and the seed itself."""
    router, seed = Router(Node), Node("localhost:9")
    router.install(ring_of(list(range(1, members + 1))), seed)
    assert router.use_gateway(seed) == []
    return router, seed


def test_the_client_uses_the_gateway_only_while_no_member_answers() -> None:
    router, seed = behind_gateway(3)
    replicas = router.replicas(b"b", 0)
    assert router.pick(replicas) is seed
    assert router.pick(replicas, [seed]) in replicas, "and the members if it fails"
    seed.suspect(0.0)
    assert router.pick(replicas) is seed, "it has answered before, and they have not"
    replicas[1].on_probe_reply()
    assert router.pick(replicas) is replicas[1]
    replicas[1].suspect(0.0)
    assert router.pick(replicas) is seed


def test_a_briefly_unreachable_member_does_not_switch_the_client_to_the_gateway() -> None:
    router, _ = behind_gateway(3)
    for node in router.nodes.values():
        node.on_probe_reply()
    first, *others = replicas = router.replicas(b"b", 0)
    router.failed(first, CONNECTION_REFUSED, 1.0, 0.0)
    assert router.pick(replicas) in others


def test_unreachable_addresses_are_probed_one_at_a_time_in_rotation() -> None:
    router, _ = behind_gateway(50)
    probed, now = [], 0.0
    while now < 200_000:
        due = router.due_probes(now)
        assert len(due) <= 1
        probed += [node.address for node in due]
        next_ms = router.next_probe_ms()
        assert next_ms is not None and next_ms > now
        now = next_ms
    assert set(probed[:50]) == set(router.nodes)
    assert len([address for address in probed[-100:] if address == probed[-1]]) == 2
    assert len(probed) < 50 * 6 + 200_000 / RECONNECT_DELAY_MAX_MS
    next(iter(router.nodes.values())).on_probe_reply()
    assert len(router.due_probes(now + RECONNECT_DELAY_MAX_MS)) == 49, "once one answers, the others may as well"


def test_a_forked_client_has_the_same_gateway() -> None:
    router, _ = behind_gateway(2)
    child = router.unconnected_copy()
    found = child.pick(child.replicas(b"b", 0))
    assert found is not None and found is child.gateway is not router.gateway
    assert found.address == "localhost:9"


def run_scenario(
    flavour: str, scenario: Callable[[Any, FakeCluster], Any], unreachable: Callable[[FakeCluster], None]
) -> None:
    """Run `scenario` with a client whose seed is the first node, while the ring lists only the other two."""

    async def main(cluster: FakeCluster) -> None:
        cluster.ring = cluster.ring_of(cluster.nodes[1:])
        unreachable(cluster)
        async with connected_client(flavour, cluster.nodes[0].address, timeout_ms=LONG_TIMEOUT_MS) as db:
            await scenario(db, cluster)

    with FakeCluster(3) as cluster:
        asyncio.run(main(cluster))


def refuse_connections(cluster: FakeCluster) -> None:
    cluster.kill(1)
    cluster.kill(2)


def never_answer(cluster: FakeCluster) -> None:
    """Never answer, like an address whose packets are dropped."""
    for node in cluster.nodes[1:]:
        node.script = lambda _: NEVER_REPLY


@pytest.mark.sample(2)
@pytest.mark.parametrize("unreachable", [refuse_connections, never_answer])
def test_calls_continue_through_the_seed_when_members_are_unreachable(
    flavour: str, unreachable: Callable[[FakeCluster], None]
) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        bucket = db.bucket("b")
        for number in range(50):
            await bucket.put(f"k{number}", number)
        assert [(await bucket.get(f"k{number}")).value for number in range(50)] == list(range(50))
        assert len([key async for key in bucket.keys("k")]) == 50
        seed, *members = cluster.nodes
        assert (len(seed.sent(b"KV.PUT")), len(seed.sent(b"KV.GET"))) == (50, 50), "no call was tried elsewhere first"
        assert seed.connections_made <= 2
        assert not any(node.sent(b"KV.PUT") for node in members)

    run_scenario(flavour, scenario, unreachable)


@pytest.mark.slow
def test_members_that_can_be_reached_again_are_used_directly(flavour: str) -> None:
    async def scenario(db: Any, cluster: FakeCluster) -> None:
        seed, *members = cluster.nodes
        bucket = db.bucket("b")
        await bucket.put("k", 1)
        for number in (1, 2):
            await asyncio.to_thread(cluster.revive, number)
        async with asyncio.timeout(20):
            while not all(node.sent(b"KV.GET") for node in members):
                await bucket.get("k")
            getattr(db, "target", db)._calls._session.router.ring_wanted = True
            while seed.sessions and not all(transport.is_closing() for transport in seed.sessions):
                await bucket.get("k")
        asked = len(seed.sent(b"KV.GET"))
        await bucket.get("k")
        assert len(seed.sent(b"KV.GET")) == asked

    run_scenario(flavour, scenario, refuse_connections)
