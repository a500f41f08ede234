"""Both clients work with their default settings, however far away the nodes are."""

import asyncio
from typing import Any

import msgspec
import pytest

from quorate.base.limits import ATTEMPT_TIMEOUT_MIN_MS, PROBE_TIMEOUT_MS, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client.calls import asynchronous as asynchronous_calls
from quorate.client.connections import streams
from quorate.client.policy.routing import FAR_MS, Node, Router
from quorate.client.wire.commands import put_command
from tests.support.processes.delayed_links import DelayedLinks
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster, FakeNode, Script, parse_options
from tests.support.protocols.client_flavours import connected_client
from tests.unit.client.examples import ring_of, router_of

ONE_WAY_MS = 100
ROUND_TRIP_MS = 2 * ONE_WAY_MS
both_clients = pytest.mark.parametrize("flavour", ["sync", "async"])


def move_away(cluster: FakeCluster, lines: DelayedLinks) -> list[str]:
    """Make clients reach the nodes only over links with a delay. Returns the new addresses."""
    addresses = [lines.to(node.address, ONE_WAY_MS) for node in cluster.nodes]
    members = [
        msgspec.structs.replace(member, client_address=address)
        for member, address in zip(cluster.ring.members, addresses, strict=True)
    ]
    cluster.ring = msgspec.structs.replace(cluster.ring, members=members)
    return addresses


async def in_one_attempt(cluster: FakeCluster, bucket: Any, keys: range) -> None:
    before = len(cluster.sent(b"KV.PUT"))
    for key in keys:
        await bucket.put(f"k{key}", key)
    assert len(cluster.sent(b"KV.PUT")) == before + len(keys)


def fall_silent_at_a_put(cluster: FakeCluster) -> list[FakeNode]:
    """Silence the node that gets the next put. Returns a list that will hold that node."""
    silent: list[FakeNode] = []

    def script_of(node: FakeNode) -> Script:
        def script(arguments: list[bytes]) -> object:
            if not silent and arguments[0] == b"KV.PUT":
                silent.append(node)
            return NEVER_REPLY if node in silent else None

        return script

    for node in cluster.nodes:
        node.script = script_of(node)
    return silent


@pytest.mark.extended
@both_clients
def test_a_client_far_from_all_nodes_works_with_default_settings(flavour: str) -> None:
    async def main(cluster: FakeCluster, addresses: list[str]) -> None:
        async with connected_client(flavour, ",".join(addresses)) as db:
            bucket = db.bucket("b")
            await in_one_attempt(cluster, bucket, range(3))
            silent = fall_silent_at_a_put(cluster)
            await bucket.put("k", "a second attempt")
            assert len(silent) == 1
            await in_one_attempt(cluster, bucket, range(3, 5))

    with DelayedLinks() as lines, FakeCluster(3) as cluster:
        asyncio.run(main(cluster, move_away(cluster, lines)))


@pytest.mark.sources
def test_a_call_retries_at_another_node_in_time_although_its_first_request_is_unanswered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The unanswered request occupies the only in-flight slot for much longer than the call's timeout."""

    async def main(cluster: FakeCluster) -> None:
        async with connected_client("async", cluster.seeds, timeout_ms=1_500) as db:
            silent = fall_silent_at_a_put(cluster)
            await db.bucket("b").put("k", 1)
            assert len(silent) == 1

    for module in (asynchronous_calls, streams):
        monkeypatch.setattr(module, "CALLS_IN_FLIGHT_MAX", 1)
    with FakeCluster(3) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
@both_clients
def test_the_timeout_sent_to_a_distant_node_is_reduced_by_the_round_trip_time(flavour: str) -> None:
    """Otherwise the node might start a write after the client has given up on it and retried it at another node."""

    async def main(cluster: FakeCluster, addresses: list[str]) -> None:
        async with connected_client(flavour, addresses[0]) as db:
            await db.bucket("b").put("k", 1, timeout_ms=1_000)
            (arguments,) = cluster.sent(b"KV.PUT")
            limit_ms = int(parse_options(arguments, 3)[b"TIMEOUT"].partition(b"@")[0])
            assert limit_ms <= 1_000 - ROUND_TRIP_MS

    with DelayedLinks() as lines, FakeCluster(1) as cluster:
        asyncio.run(main(cluster, move_away(cluster, lines)))


def router_with_distant_nodes(distance_ms: float = ROUND_TRIP_MS) -> Router[Node]:
    source = Node("127.0.0.1:7401")
    source.distance_ms = distance_ms
    router: Router[Node] = Router(Node)
    router.install(ring_of([1, 2, 3]), source)
    return router


def test_members_learned_from_a_distant_node_are_suspected_until_they_answer() -> None:
    first, *others = router_with_distant_nodes().nodes.values()
    assert not first.suspected and all(node.suspected for node in others)
    assert {node.distance_ms for node in others} == {ROUND_TRIP_MS}, "they are presumed to be as far away"
    assert not any(node.suspected for node in router_with_distant_nodes(FAR_MS - 1).nodes.values())


def test_a_call_has_time_to_try_three_nodes_unless_they_are_very_distant() -> None:
    command = put_command(b"b", "k", b"", 10**18, None, None, None, None, None, False)
    for distance_ms in (0.0, 1.0, 50.0, 150.0, 300.0):
        router = router_with_distant_nodes(distance_ms)
        remaining_ms: float = REQUEST_TIMEOUT_DEFAULT_MS
        useful = 0
        for attempts, node in enumerate(router.nodes.values()):
            node.latency_ms = distance_ms
            attempt_ms = router.attempt_ms(node, command, REQUEST_TIMEOUT_DEFAULT_MS, remaining_ms, attempts)
            assert 0 <= attempt_ms <= remaining_ms
            remaining_ms -= attempt_ms
            useful += attempt_ms >= distance_ms + ATTEMPT_TIMEOUT_MIN_MS
        assert useful == (2 if distance_ms == 300.0 else 3)


def test_a_distant_node_is_not_picked_again_just_because_its_latency_estimate_is_old() -> None:
    router = router_of(ring_of([1, 2, 3]))
    far, *near = replicas = router.replicas(b"b", 0)
    far.distance_ms = ROUND_TRIP_MS
    far.observe(ROUND_TRIP_MS)
    for second in range(1, 1_000):
        for node in near:
            node.observe(1.0)
        router.decay_latencies(1_000.0 * second)
        assert router.pick(replicas) is not far
    far.observe(2.0)
    assert far.distance_ms == 2.0, "a quick reply shows that it has come nearer"


def test_the_probe_timeout_grows_while_a_node_stays_suspected() -> None:
    node = Node("127.0.0.1:1")
    patience = []
    for _ in range(9):
        node.suspect(0.0)
        patience.append(node.probe_ms())
    assert patience[0] == PROBE_TIMEOUT_MS and patience[-1] == 4 * PROBE_TIMEOUT_MS


def test_measured_distances_carry_over_to_another_event_loop_or_process() -> None:
    router = router_with_distant_nodes()
    next(iter(router.nodes.values())).distance_ms = 7.0
    assert [node.distance_ms for node in router.unconnected_copy().nodes.values()] == [
        7.0,
        ROUND_TRIP_MS,
        ROUND_TRIP_MS,
    ]
