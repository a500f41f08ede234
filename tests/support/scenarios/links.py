"""Clusters in which a test delays messages, or holds them back."""

from collections.abc import Container

from msgspec.structs import replace

from quorate.dynamo.ring.buckets import default_properties
from quorate.metadata.paxos import protocol
from quorate.net.messages import PeerMessage
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import Rule
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import Session

RING_MESSAGE_TYPES = (
    protocol.Prepare,
    protocol.Accept,
    protocol.Promise,
    protocol.Assent,
    protocol.Refusal,
    protocol.Announcement,
    protocol.RecoveryQuestion,
    protocol.RecoveryAnswer,
    protocol.RingAsk,
)
"""The message types that carry a ring. Gossip only announces that a newer one exists."""


def strict_cluster(size: int, strict: bool = True) -> MembershipCluster:
    """A cluster whose default bucket is strict, so that W acknowledgements are W replicas."""
    return MembershipCluster(size, defaults=replace(default_properties(size), strict=strict))


def ring_messages_of(members: Container[int]) -> Rule:
    """Select the messages through which these members learn of rings, or vote on them."""
    return lambda sender, target, message: (
        isinstance(message, RING_MESSAGE_TYPES) and (sender in members or target in members)
    )


class SlowLinks(RedisCluster):
    """A cluster that holds back the messages on the links in `held` until the test releases them."""

    def __init__(self, conflicts: str) -> None:
        self.held: dict[tuple[int, int], list[PeerMessage]] = {}
        super().__init__(f"conflicts={conflicts}")
        self.follow_tag()

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if (sender, target) in self.held:
            self.held[sender, target].append(message)
        else:
            super().transmit(sender, target, message)

    def shorten_retry_interval(self, node: int) -> None:
        """Shorten the node's retry interval, so that its increments stop waiting for a held put before that put tries a
        fallback."""
        self.nodes[node].router.ports.options = replace(self.options, retry_ms=10)

    def release(self, sender: int, target: int) -> None:
        for message in self.held.pop((sender, target)):
            self.transmit(sender, target, message)

    def deliver(self, sender: int, target: int) -> None:
        """Release a link, and let its messages arrive."""
        self.release(sender, target)
        self.world.run(4)

    def begin(self, node: int, line: str) -> Session:
        """Send a command without waiting for its reply. `MARKED` marks it as a retry."""
        session = session_of(self, node)
        stamp = f"1000@{self.world.now_ms:.0f}"
        session.send(line.replace("MARKED", f"TIMEOUT {stamp}:1002"))
        self.world.run(3)
        return session

    def read(self, node: int) -> tuple[str, list[bytes]]:
        context, rows = self.call(node, "KV.GET b:{k}") or (b"", [])
        return context.decode(), [row[0] for row in rows]


EU, US = 1, 2
DELAY_MS = 150


def between_regions(delay_ms: float) -> Rule:
    """Postpone each message from an odd node to an even one, and back."""
    return lambda sender, target, message: delay_ms * (sender % 2 != target % 2)


def two_regions(delay_ms: float = DELAY_MS) -> RedisCluster:
    """Odd nodes are in eu, and even ones in us. Messages between them take `delay_ms` more than the usual 40 ms."""
    places = {node: "eu" if node % 2 else "us" for node in range(1, 7)}
    cluster = RedisCluster(size=6, regions=("eu", "us"), places=places, postpones=between_regions(delay_ms))
    cluster.world.run(2_000)
    return cluster
