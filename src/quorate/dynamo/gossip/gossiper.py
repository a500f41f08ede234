"""Runs the gossip protocol (`gossip`) on a node: one exchange a second with a random member (the paper's §4.8.1).

The node's gossip generation is stored before the first round, so that its state supersedes those from before a restart.
"""

import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.members import Member
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.ranges import CLOCKS_APART_MAX_MS
from quorate.dynamo.gossip.gossip import (
    ROUND_INTERVAL_MS,
    Gossip,
    GossipDigest,
    GossipMessage,
    GossipStates,
    GossipSyn,
    MemberFacts,
    RingRank,
    next_generation,
)
from quorate.dynamo.ring.local_ring import LocalRing
from quorate.net.dispatch import Handler
from quorate.storage.documents import add_checksum, load_if_intact

log = logging.getLogger(__name__)

GENERATION_KEY: Final = b"gossip_generation"
NOT_BOOTSTRAPPED: Final[RingRank] = (0, 0)


class GossipRounds:
    """Publishes this node's state (`MemberFacts`) through gossip, and collects the states of the other members."""

    def __init__(
        self,
        ports: Ports,
        rings: LocalRing,
        own: Member,
        software: str,
        lacks_writes: Callable[[], bool],
        on_time: Callable[[int, int], None],
    ) -> None:
        """`lacks_writes()` is true while this node may have missed writes.

        `on_time(member, wall_ms)` is called with the wall clock time that a peer has sent.
        """
        self._ports = ports
        self._view = rings.view
        self._rings = rings
        self._lacks_writes = lacks_writes
        self._on_peer_clock = on_time
        self.on_arrival: list[Callable[[int, float], None]] = []
        """Called with the sender of each gossip message, and the time by which the message is late."""
        self._own_member = own
        self._software_version = software
        self.bootstrapped: RingRank = NOT_BOOTSTRAPPED
        """The last membership change for which this node has copied all data, as the rank of the ring that began it."""
        self._gossip = Gossip(ports.number, own.id, self._next_generation(), self._build_own_facts())
        self.on_ring()
        ports.tasks.add("gossip", self._run_round, ROUND_INTERVAL_MS * ports.rng.random())

    def on_ring(self) -> None:
        """Publish the node's current ring and bootstrap progress with the next exchange."""
        self._gossip.set_ring(self._rings.position, {member.number: member.id for member in self._view.ring.members})
        self._gossip.announce(self._build_own_facts())

    def handlers(self) -> dict[type, Handler]:
        return dict.fromkeys((GossipSyn, GossipDigest, GossipStates), self.on_gossip)

    def on_gossip(self, member: int, message: GossipMessage, age_ms: float = 0.0) -> None:
        """Handle a gossip message from `member`. Raises `PeerError` if it is malformed."""
        if isinstance(message, GossipSyn):
            self._on_peer_clock(member, message.wall_ms)
        for listener in self.on_arrival:
            listener(member, age_ms)
        heard = self._gossip.receive(message, self._ports.clock.wall_ms() + CLOCKS_APART_MAX_MS)
        if heard.answer is not None:
            self._ports.transport.send(member, heard.answer)
        if heard.ring_newer:
            self._rings.ask(member, message.ring[1])
        if heard.refuted:
            self._store_generation(self._gossip.own.generation)
        if heard.ignored:
            self._ports.count("gossip_states_ignored", heard.ignored)

    def facts_of(self, member: int) -> MemberFacts | None:
        """Return the latest facts that this node has about `member`, or None if it has none."""
        if member == self._ports.number:
            return self._build_own_facts()
        state = self._gossip.table.state(member)
        return None if state is None else state.facts

    def _build_own_facts(self) -> MemberFacts:
        own = self._own_member
        return MemberFacts(
            confirmed=self._rings.position,
            bootstrapped=self.bootstrapped,
            leaving=False,
            peer_address=own.peer_address,
            client_address=own.client_address,
            http_address=own.http_address,
            software=self._software_version,
            lacks_writes=self._lacks_writes(),
        )

    def _run_round(self) -> float:
        self._gossip.announce(self._build_own_facts())
        down = [other for other in self._view.other_numbers if not self._ports.transport.connected(other)]
        begun = self._gossip.round(self._ports.rng, down)
        if begun is not None:
            self._ports.transport.send(begun[0], replace(begun[1], wall_ms=self._ports.clock.system.wall_ms()))
        return ROUND_INTERVAL_MS

    def _next_generation(self) -> int:
        """Choose and store the gossip generation for this start of the node."""
        # A damaged stored generation reads as None. The new generation then comes from the wall clock alone.
        raw = load_if_intact(self._ports.engine, GENERATION_KEY)
        previous = 0 if raw is None else int.from_bytes(raw, "big")
        generation = next_generation(previous, self._ports.clock.wall_ms())
        self._store_generation(generation)
        return generation

    def _store_generation(self, generation: int) -> None:
        try:
            self._ports.engine.write([(Space.META, GENERATION_KEY, add_checksum(generation.to_bytes(8, "big")))])
        except StorageError as error:
            log.error("could not store the gossip generation: %s", error)
