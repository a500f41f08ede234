"""The client's retry policy against real nodes in virtual time: it waits for slow disks, but not for a silent node."""

import json

import pytest
from msgspec.structs import replace

from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client.policy.housekeeping import learn_ring
from quorate.client.policy.retries import Operation, RetryBudget
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import put_command
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind, Reply
from quorate.dynamo.ring.ring import Ring
from tests.support.clusters import slow_syncs
from tests.support.clusters.slow_syncs import SlowSyncs, slow_down_disks


def sample_put() -> Command:
    return put_command(b"b", "k", b"v", 10**18, None, None, None, None, None, False)


class Client:
    """Runs the loop of both Python clients, with their default time limit."""

    def __init__(self, cluster: SlowSyncs) -> None:
        self.cluster = cluster
        self.router: Router[Node] = Router(Node)
        ring = cluster.ring
        members = [replace(one, client_address=f"127.0.0.1:{one.number}") for one in ring.members]
        self.router.install(Ring(ring.cluster_id, ring.version, members, ring.owners))

    def put(self) -> float:
        """Return how many milliseconds the put took. Raises the client's errors."""
        world = self.cluster.world
        command = sample_put()
        command.is_limit_default = True
        began_ms = world.now_ms
        operation = Operation(self.router, RetryBudget(), command, b"b", REQUEST_TIMEOUT_DEFAULT_MS, began_ms)
        while True:
            node, limit_ms = operation.next(world.now_ms)
            if node is None:
                world.run(limit_ms)
            elif command.accepts(reply := self._attempt(node, command, limit_ms)):
                return world.now_ms - began_ms
            else:
                operation.failed(node, reply, limit_ms, world.now_ms)

    def _attempt(self, node: Node, command: Command, limit_ms: float) -> Reply:
        world, number = self.cluster.world, node.port
        session = self.cluster.client(number)
        ends_ms = world.now_ms + limit_ms
        if number not in self.cluster.muted:
            session.connection.data_received(command.payload(limit_ms, world.now_ms))
        while world.now_ms < ends_ms:
            world.run(1)
            if session.has_reply():
                return session.replies()[0]
        return AttemptFailure(FailureKind.TIMED_OUT, "no answer")


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("sync_ms", [200, 300])
def test_a_put_succeeds_while_all_disks_are_slow(sync_ms: int, conflicts: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SlowSyncs(conflicts)
    monkeypatch.setattr(slow_syncs, "SYNC_MS", sync_ms)
    cluster.client(1).send("SET b:other v")
    cluster.world.run(25)
    assert sync_ms <= Client(cluster).put() < REQUEST_TIMEOUT_DEFAULT_MS


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("slow", "sync_ms"), [((1, 2, 3), 700), ((2, 3), 1_200), ((1, 2, 3), 1_800)], ids=str)
def test_the_default_limit_grows_with_a_slow_quorum(slow: tuple[int, ...], sync_ms: int, conflicts: str) -> None:
    cluster = SlowSyncs(conflicts)
    slow_down_disks(cluster, slow, sync_ms)
    cluster.client(1).send("SET b:other v")
    cluster.world.run(25)
    assert Client(cluster).put() > REQUEST_TIMEOUT_DEFAULT_MS


def test_only_the_first_put_gives_up_an_attempt_while_all_disks_are_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SlowSyncs("siblings")
    monkeypatch.setattr(slow_syncs, "SYNC_MS", 300)
    client = Client(cluster)
    client.put()

    def first_limit_ms() -> float:
        now_ms = cluster.world.now_ms
        client.router.decay_latencies(now_ms)
        return Operation(client.router, RetryBudget(), sample_put(), b"b", 1_000, now_ms).next(now_ms)[1]

    assert first_limit_ms() == 1_000
    cluster.world.run(11_000)
    assert first_limit_ms() <= 500


@pytest.mark.parametrize(("sync_ms", "limit_ms"), [(10, 125), (300, 1_000)])
def test_a_new_client_learns_of_slow_disks_with_the_ring(sync_ms: int, limit_ms: int, monkeypatch) -> None:
    cluster = SlowSyncs("siblings")
    monkeypatch.setattr(slow_syncs, "SYNC_MS", sync_ms)
    cluster.client(1).call("SET", "b:other", "v")
    ring = json.loads(cluster.client(1).call("KV.RING"))
    for member in ring["members"]:
        member["client_address"] = f"127.0.0.1:{member['number']}"
    router: Router[Node] = Router(Node)
    steps = learn_ring(router, ["127.0.0.1:1"], [])
    next(steps)
    steps.send(json.dumps(ring).encode())
    assert Operation(router, RetryBudget(), sample_put(), b"b", 1_000, 0).next(0)[1] == limit_ms


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_put_soon_leaves_a_node_that_is_silent_or_cut_off(is_cut_off: bool) -> None:
    cluster = SlowSyncs("siblings")
    client = Client(cluster)
    first = client.router.choose(b"b", sample_put())
    assert first is not None
    if is_cut_off:
        cluster.drops = lambda sender, target, message: first.port in (sender, target)
    else:
        cluster.muted.add(first.port)
    assert 100 < client.put() < 200
