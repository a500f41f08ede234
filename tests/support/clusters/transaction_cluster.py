"""A small cluster of `conflicts=none` buckets, with Redis clients and a way to stop a transaction at any step."""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from hiredis import ReplyError

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.intent_types import Pending
from quorate.values.request_parts import step_of
from quorate.values.requests import WriteRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

Commands = Sequence[Sequence[Any]]
TRANSFER = [("DECRBY", "b:x", 3), ("INCRBY", "c:y", 3)]


def bypass_leaders(node: Any, assign: Callable[[Any, str, Any], None] = setattr) -> None:
    """Make the node find no leader for its clients' transactions. It gets a wrapper, as compiled methods are fixed."""
    batches = node.transactions().batches
    methods = {name: getattr(batches, name) for name in dir(batches) if not name.startswith("_")}
    assign(node.transactions(), "batches", SimpleNamespace(**methods | {"group_for": lambda keys: ()}))


class TransactionCluster(MembershipCluster):
    """A cluster whose buckets have conflicts=none, with one Redis server for each node."""

    def __init__(self, size: int = 3, durability: Any = "os", **more: Any) -> None:
        super().__init__(size, defaults=BucketProperties(conflicts="none", strict=True, durability=durability), **more)
        self._servers: dict[int, Any] = {}

    def server(self, node: int) -> Any:
        if node not in self._servers or self._servers[node].store is not self.nodes[node]:
            self._servers[node] = server_of(self, node)
        return self._servers[node]

    def client(self, node: int) -> ClusterClient:
        return ClusterClient(self, self.server(node), reply_ms_max=60_000)

    def run_until(self, condition: Callable[[], bool], most_ms: int = 10_000) -> None:
        super().run_until(condition, limit_ms=most_ms, step_ms=1)

    def stop_before(self, node: int, action: int) -> list[Callable[[], None]]:
        """Hold back the node's steps with this action. The list collects functions that send them late."""
        self.use_intents(node)
        put, kept = self.nodes[node].put, list[Callable[[], None]]()

        def keep(request: WriteRequest, reply: Any) -> None:
            if type(step_of(request)) is action:
                kept.append(lambda: put(request, reply))
            else:
                put(request, reply)

        self.send_steps_by(node, keep)
        return kept

    def run_here(self, *nodes: int) -> None:
        """Make these nodes run their clients' transactions themselves, as they do when a leader declines."""
        for node in nodes:
            bypass_leaders(self.nodes[node])

    def use_intents(self, node: int) -> None:
        """Make the node commit with intents, as if its transactions spanned several replica groups."""
        self.run_here(node)
        self.nodes[node].transactions()._one_round.one_round_put = AsyncMock(return_value=None)

    def send_steps_by(self, node: int, put: Callable[[WriteRequest, Any], None]) -> None:
        """Send the steps of the node's transactions through `put`. A compiled coordinator cannot be patched
        directly."""
        committer: Any = self.nodes[node].transactions()
        coordinator = self.nodes[node].router
        parts = {name: getattr(coordinator, name) for name in ("view", "ports", "peers", "storage", "load", "grace")}
        parts |= {"place": coordinator.place, "pressure": coordinator.pressure, "parts": coordinator.parts}
        committer._node = committer._commit_records._node = committer._one_round._node = SimpleNamespace(
            put=put, **parts
        )

    def interrupt(self, node: int, action: int, commands: Commands = TRANSFER) -> None:
        """Kill the coordinator of a transaction just before that step."""
        kept = self.stop_before(node, action)
        self.client(node).send_multi(commands)
        self.run_until(lambda: bool(kept))
        self.kill(node)

    def pending(self) -> list[Pending]:
        self.apply_tails()
        alive = [node for number, node in self.nodes.items() if self.ports[number].alive]
        return [pending for node in alive for pending in node.storage.consensus_records.open.values()]


def rounds(cluster: TransactionCluster, count: int, *jobs: list[Any]) -> list[list[Any]]:
    """Run each job `count` times in a closed loop, on its own client. Returns the replies of each job."""
    clients = [cluster.client(1 + at % 3) for at in range(len(jobs))]
    replies: list[list[Any]] = [[] for _ in jobs]
    for client, job in zip(clients, jobs, strict=True):
        client.send(*job)

    def go_on() -> bool:
        for client, job, found in zip(clients, jobs, replies, strict=True):
            if len(found) < count and client.has_reply():
                found.append(client.reply())
                if len(found) < count:
                    client.send(*job)
        return all(len(found) == count for found in replies)

    cluster.run_until(go_on, 60_000)
    assert not [reply for found in replies for reply in found if isinstance(reply, ReplyError)]
    return replies
