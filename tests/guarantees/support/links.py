"""Clusters in which a test delays messages, or holds them back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.dynamo.ring.buckets import default_properties
from quorate.metadata.paxos import protocol
from quorate.net.messages import PeerMessage
from tests.guarantees.support.clusters import session_at
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.redis_cluster import TaggedCluster
from tests.unit.resp_session import Session, command

ABOUT_RINGS = (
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
"""All that brings a ring. Gossip only says that there is a newer one."""

Envelope = tuple[int, int, PeerMessage]
"""(sender, receiver, message)"""


class HoldingCluster(MembershipCluster):
    """Its default bucket is strict, so that W acknowledgements are W replicas."""

    def __init__(self, size: int, strict: bool = True) -> None:
        self.held: list[Envelope] = []
        self.holds: Callable[[int, int, PeerMessage], bool] = lambda sender, target, message: False
        self.deaf: tuple[int, ...] = ()
        """Members that no ring reaches, and that have no part in decisions."""
        super().__init__(size, defaults=msgspec.structs.replace(default_properties(size), strict=strict))

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, ABOUT_RINGS) and (sender in self.deaf or target in self.deaf):
            return
        if self.holds(sender, target, message):
            self.held.append((sender, target, message))
        else:
            super().transmit(sender, target, message)

    def hold(self, kind: type[Any] | tuple[type[Any], ...], milliseconds: float) -> None:
        """Keep running, and hold back the messages of this kind."""
        self.holds = lambda sender, target, message: isinstance(message, kind)
        self.world.run(milliseconds)
        self.holds = lambda sender, target, message: False

    def release(self, chosen: Callable[[Envelope], bool] = lambda envelope: True) -> None:
        """Deliver what was held and is `chosen`; the rest stays."""
        going = [envelope for envelope in self.held if chosen(envelope)]
        self.held = [envelope for envelope in self.held if not chosen(envelope)]
        for envelope in going:
            self.transmit(*envelope)


class SlowLinks(TaggedCluster):
    """Messages on the links in `held` wait there."""

    def __init__(self, conflicts: str) -> None:
        self.held: dict[tuple[int, int], list[PeerMessage]] = {}
        super().__init__(f"conflicts={conflicts}")

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if (sender, target) in self.held:
            self.held[sender, target].append(message)
        else:
            super().transmit(sender, target, message)

    def be_impatient(self, node: int) -> None:
        """The node's increments stop waiting for a put before that put turns from the held links to a fallback."""
        self.nodes[node].coordinator.ports.options = replace(self.options, retry_ms=10)

    def release(self, sender: int, target: int) -> None:
        for message in self.held.pop((sender, target)):
            self.transmit(sender, target, message)

    def deliver(self, sender: int, target: int) -> None:
        """Release a link, and let its messages arrive."""
        self.release(sender, target)
        self.world.run(4)

    def begin(self, node: int, line: str) -> Session:
        """Send a command without waiting for its reply. `MARKED` marks it as a retry."""
        session = session_at(self, node)
        stamp = f"1000@{self.world.now_ms:.0f}"
        session.connection.data_received(command(*line.replace("MARKED", f"TIMEOUT {stamp}:1002").split()))
        self.world.run(3)
        return session

    def read(self, node: int) -> tuple[str, list[bytes]]:
        context, rows = self.call(node, "KV.GET b:{k}") or (b"", [])
        return context.decode(), [row[0] for row in rows]


EU, US = 1, 2
DELAY_MS = 150


class Regions(MembershipCluster):
    """Odd nodes are in eu, and even ones in us. Nothing fails."""

    call = TaggedCluster.call
    between_regions_ms = DELAY_MS

    def __init__(self) -> None:
        places = {node: "eu" if node % 2 else "us" for node in range(1, 7)}
        super().__init__(6, anti_entropy=True, regions=("eu", "us"), places=places)
        self.world.run(5_000)

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if sender % 2 == target % 2:
            super().transmit(sender, target, message)
        else:
            self.world.at(self.between_regions_ms, lambda: MembershipCluster.transmit(self, sender, target, message))


class NearRegions(Regions):
    between_regions_ms = 60
