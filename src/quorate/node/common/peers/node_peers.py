"""Extends the paper's `Peers` with the history of lost connections, the comparison of clocks and latency samples.

Collection types (such as sets) and TTLs use the history to decide whether unseen writes may still arrive.
"""

from collections.abc import Callable

from quorate.base.failure import Code, Failure
from quorate.base.limits import CATCH_UP_PAUSE_MS
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.view import BucketView
from quorate.metadata.view import NodeView
from quorate.node.common.peers.clocks import Clocks
from quorate.node.common.peers.indirect_requests import IndirectRequests
from quorate.node.common.peers.one_way_latencies import OneWayLatencies
from quorate.node.common.peers.outages import Outages
from quorate.node.common.peers.waiting_clients import LateWrites
from quorate.values.versions.lost_contacts import LostContacts
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS


class NodePeers(Peers):
    """The peers of a full node. A member counts as connected only after both sides have introduced themselves."""

    def __init__(self, ports: Ports, read_only_mode: ReadOnlyMode, view: NodeView) -> None:
        super().__init__(ports, read_only_mode, view)
        self._is_near = view.is_near
        self.clocks = Clocks(ports, view, self)
        self.outages = Outages(ports, view, self, self.is_alone)
        self.indirect = IndirectRequests(ports, view, self, self.outages)
        self.late_writes = LateWrites(ports, self)
        self.latencies = OneWayLatencies(ports.clock.monotonic_ms())
        self._connected_ms: dict[int, float] = {}
        self._became_unusable_ms = 0.0
        self._apart_since_ms = 0
        self._disconnected_members: set[int] = set()
        """The disconnected members that may hold writes for this node. A member that was never connected holds none."""
        self._suspected_members: set[int] = set()
        """The suspected members that `lost_contact_ms` already accounts for."""
        self.lost_contact_ms = 0
        """When (Unix ms) this node last lost contact with a member: a connection ended, or a write found that the
        failure detector had begun to suspect a replica."""
        self.losses = LostContacts(EXPIRED_KEPT_MS)
        """The recent periods in which this node had no contact with each member."""
        self._assume_earlier_losses()
        self.contact_changed_ms = ports.clock.wall_ms()
        """When (Unix ms) this node last started, stalled, or gained or lost a peer. It may have missed writes then."""
        self._incarnations: dict[int, tuple[int, float]] = {}
        """Each member's incarnation, and the monotonic time at which this node first met it."""
        self.steady_since = 0
        """The hybrid logical clock (HLC) time of this node's first write to a collection since `contact_changed_ms`, or
        0 if there was none."""

    def _assume_earlier_losses(self) -> None:
        """Record a loss of contact with every member, since any of them may have been cut off before the start."""
        clock = self._ports.clock
        for member in self._view.other_numbers:
            self.losses.on_lost(member, (0, clock.wall_ms()), (), clock.monotonic_ms())
            if self.connected(member):
                self.losses.on_returned(member, clock.monotonic_ms())

    def on_time_learned(self, correction_ms: int) -> None:
        self._assume_earlier_losses()
        self._on_contact_changed()
        if self.lost_contact_ms:
            self.lost_contact_ms += correction_ms
        if self._apart_since_ms:
            self._apart_since_ms += correction_ms

    def apart_since_ms(self, members: tuple[int, ...], after_ms: int) -> int:
        """Return the Unix time since which other nodes may hold writes that this node has not seen, or 0 if they hold
        none.

        Such writes are assumed to exist while one of `members` is unreachable, and for `after_ms` after a connection
        ends or returns.
        """
        suspects = self.detector.suspects
        if self._suspected_members:
            for member in sorted(self._suspected_members.difference(suspects)):
                self._suspected_members.remove(member)
                if self.connected(member):
                    self.losses.on_returned(member, self._ports.clock.monotonic_ms())
        if (self.disconnected or suspects) and not all(map(self.usable, members)):
            self._record_lost_contact()
            if new := [member for member in members if member in suspects and member not in self._suspected_members]:
                self._suspected_members.update(new)
                self._note_loss(new)
        elif self._apart_since_ms and self._ports.clock.monotonic_ms() - self._became_unusable_ms >= after_ms:
            self._apart_since_ms = 0
        return self._apart_since_ms

    def on_restarted(self) -> None:
        """Assume that every other member may hold writes that this node missed while it was down."""
        self._disconnected_members.update(self._view.other_numbers)

    def on_greeting(self, member: int, incarnation: int) -> None:
        if member not in self._incarnations or self._incarnations[member][0] != incarnation:
            self._incarnations = {one: known for one, known in self._incarnations.items() if one in self._view.names}
            self._incarnations[member] = (incarnation, self._ports.clock.monotonic_ms())

    def has_restarted_since(self, member: int, since_ms: float) -> bool:
        return member not in self._incarnations or self._incarnations[member][1] > since_ms

    def has_connected_since(self, member: int, since_ms: float) -> bool:
        return self._connected_ms.get(member, since_ms) > since_ms

    def on_connected(self, member: int) -> None:
        is_new = not self.connected(member)
        super().on_connected(member)
        if is_new:
            self._connected_ms[member] = self._ports.clock.monotonic_ms()
            self.outages.on_reconnected(member)
            self.indirect.on_reconnected(member)
        if member in self._disconnected_members:
            self._disconnected_members.remove(member)
            self.note_return(member)
            self._record_lost_contact()
        self.losses.on_returned(member, self._ports.clock.monotonic_ms())
        self._on_contact_changed()

    def on_disconnected(self, member: int, now_ms: float) -> None:
        self.clocks.on_disconnected(member)
        self._connected_ms.pop(member, None)
        if member in self._view.names and self.connected(member):
            super().on_disconnected(member, now_ms)
            self._on_contact_changed()
            self._disconnected_members.add(member)
            self._record_lost_contact()
            self._note_loss([member])

    def on_round_trip(self, member: int, is_read: bool, waited_ms: float, weight: int, now_ms: float) -> None:
        super().on_round_trip(member, is_read, waited_ms, weight, now_ms)
        self.latencies.observe(member, is_read, waited_ms, self.dispatch.reply_age_ms, now_ms)

    def tick(self, now_ms: float) -> None:
        super().tick(now_ms)
        self.outages.update()

    def serves_alone(self, bucket: BucketView) -> bool:
        """True if this node now serves `bucket` without a quorum: the bucket has `when_alone=accept`, and the node
        expects no answer from any other host of its region (`outages`).

        A node whose disk hangs has dropped its connections itself, and a node that has left has no host to stand for.
        """
        if not bucket.accepts_alone or self.has_withdrawn or not self._view.is_member:
            return False
        return self.is_alone(self._is_expected_in_region) and not self.is_alone(self._is_near)

    def _is_expected_in_region(self, member: int) -> bool:
        return self._is_near(member) and self.outages.expects(member, 0.0)

    def is_alone(self, is_present: Callable[[int], bool]) -> bool:
        """True if no member of another host `is_present`."""
        for member in self._view.other_numbers:  # noqa: SIM110 - a generator is slower
            if not self.shares_host(member) and is_present(member):
                return False
        return True

    def shares_host(self, member: int) -> bool:
        """True for this node, and for the other workers of its host."""
        hosts = self._view.hosts
        return hosts.get(member) == hosts.get(self.own_number)

    def reconnecting_failure(self, replicas: list[int]) -> Failure:
        """The failure of a request that needs `replicas`, which this node expects to reach in a moment."""
        text = "this node is reconnecting to the key's replicas, and nothing was done; try again"
        return Failure("unavailable", text, self.names(sorted(replicas)), CATCH_UP_PAUSE_MS, code=Code.CATCHING_UP)

    def on_stall(self, now_ms: float) -> None:
        super().on_stall(now_ms)
        self._on_contact_changed()

    def _on_contact_changed(self) -> None:
        self.contact_changed_ms, self.steady_since = self._ports.clock.wall_ms(), 0

    def _record_lost_contact(self) -> None:
        clock = self._ports.clock
        self._became_unusable_ms = clock.monotonic_ms()
        self._apart_since_ms = self._apart_since_ms or clock.wall_ms()

    def _note_loss(self, members: list[int]) -> None:
        """Record the loss of contact with `members`. `lost_contact_ms` always increases, even if the clock steps
        back."""
        self.lost_contact_ms = max(self._ports.clock.wall_ms(), self.lost_contact_ms + 1, self._apart_since_ms + 1)
        period, absent = (self.lost_contact_ms, self.lost_contact_ms), self._suspected_members.union(self.disconnected)
        for member in members:
            self.losses.on_lost(member, period, absent, self._ports.clock.monotonic_ms())
