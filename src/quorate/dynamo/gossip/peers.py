"""The other members, as far as this node can use them: who is connected, and who answers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial

from quorate.base.failure import Failure, FailureKind
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.failure_detector import FailureDetector
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.gossip.silence_check import check_silence
from quorate.dynamo.ring.view import ClusterView
from quorate.net.checks import Checks
from quorate.net.dispatch import Dispatch
from quorate.net.messages import PeerMessage
from quorate.net.requests import RequestTable
from quorate.node.peers.clocks import Clocks
from quorate.node.peers.lost_contacts import LostContacts
from quorate.node.reports.staleness.one_way_latencies import OneWayLatencies
from quorate.node.versions.write_rules import EXPIRED_KEPT_MS


class Peers:
    """Of one node."""

    __slots__ = (
        "_apart_since_ms",
        "_lost",
        "_ports",
        "_read_only_mode",
        "_suspected",
        "_unusable_ms",
        "_view",
        "clocks",
        "contact_changed_ms",
        "detector",
        "disconnected",
        "dispatch",
        "latencies",
        "losses",
        "lost_contact_ms",
        "own_number",
        "requests",
        "steady_since",
    )

    def __init__(self, ports: Ports, read_only_mode: ReadOnlyMode, view: ClusterView) -> None:
        self._ports = ports
        self.own_number = ports.number
        self._read_only_mode = read_only_mode
        self._unusable_ms = 0.0
        self._apart_since_ms = 0
        self._lost: set[int] = set()
        """Disconnected members that may hold writes for this node. Those of a new node, and new members, do not."""
        self._suspected: set[int] = set()
        """Suspects that `lost_contact_ms` already accounts for."""
        self.lost_contact_ms = 0
        """When (Unix milliseconds) a connection last ended, or a write found a newly suspected replica."""
        self.losses = LostContacts(EXPIRED_KEPT_MS)
        for member in view.other_numbers:  # Any of them may have been cut off before this node started.
            self.losses.on_lost(member, (0, ports.clock.wall_ms()), (), ports.clock.monotonic_ms())
        self._view = view
        self.contact_changed_ms = ports.clock.wall_ms()
        """When (Unix milliseconds) this node last started, stalled, or gained or lost a peer. It may have missed writes
        around that time."""
        self.steady_since = 0
        """An HLC time after that moment, which the first write of elements sets; 0: there has been none."""
        self.clocks = Clocks(ports, view)
        self.detector = FailureDetector()
        self.disconnected: dict[int, float] = dict.fromkeys(view.other_numbers, ports.clock.monotonic_ms())
        """Other members that this node is not connected with, or not introduced to yet (`introductions`) → since when,
        in monotonic milliseconds."""
        self.requests = RequestTable(
            ports.clock, ports.scheduler, ports.rng, self.on_stall, partial(check_silence, self, ports)
        )
        checks = Checks(view.ring.partitions, ports.clock, lambda: view.ring.last_number)
        self.dispatch = Dispatch(self.requests.pending, checks)
        self.latencies = OneWayLatencies(ports.clock.monotonic_ms())

    @property
    def count(self) -> int:
        """How many other members there are."""
        return len(self._view.other_numbers)

    def connected(self, member: int) -> bool:
        """Is there a connection with this other member, and have both sides introduced themselves on it?"""
        return member not in self.disconnected

    def usable(self, member: int) -> bool:
        """Is `member` connected and not suspected? True of this node itself unless it is fenced."""
        if member == self.own_number:
            return not self._read_only_mode.reason
        return member not in self.disconnected and member not in self.detector.suspects

    def apart_since_ms(self, members: tuple[int, ...], after_ms: int) -> int:
        """Since when (Unix milliseconds) writes may be held up elsewhere; 0: they are not.

        That lasts while one of `members` is unusable, and for `after_ms` after a connection has ended or returned.
        """
        suspects = self.detector.suspects
        if self._suspected:
            for member in sorted(self._suspected.difference(suspects)):
                self._suspected.remove(member)
                if self.connected(member):
                    self.losses.on_returned(member, self._ports.clock.monotonic_ms())
        if (self.disconnected or suspects) and not all(map(self.usable, members)):
            self._note_apart()
            if new := [member for member in members if member in suspects and member not in self._suspected]:
                self._suspected.update(new)
                self._note_loss(new)
        elif self._apart_since_ms and self._ports.clock.monotonic_ms() - self._unusable_ms >= after_ms:
            self._apart_since_ms = 0
        return self._apart_since_ms

    def _note_apart(self) -> None:
        clock = self._ports.clock
        self._unusable_ms = clock.monotonic_ms()
        self._apart_since_ms = self._apart_since_ms or clock.wall_ms()

    def _note_loss(self, members: list[int]) -> None:
        """Each loss gets a later time than the one before, even if the clock has stepped back."""
        self.lost_contact_ms = max(self._ports.clock.wall_ms(), self.lost_contact_ms + 1, self._apart_since_ms + 1)
        period, absent = (self.lost_contact_ms, self.lost_contact_ms), self._suspected.union(self.disconnected)
        for member in members:
            self.losses.on_lost(member, period, absent, self._ports.clock.monotonic_ms())

    def on_restarted(self) -> None:
        """This node has been away, and does not know who else was."""
        self._lost.update(self._view.other_numbers)

    def first_usable(self, members: tuple[int, ...]) -> int:
        """The first of `members` that can be used; 0: none can."""
        return next((member for member in members if self.usable(member)), 0)

    def nearest_first(self, members: tuple[int, ...], turn: int) -> list[int]:
        """Connected members in the order to ask them: the near ones in turn, then the farther and the slow, those being
        filled, the silent, the suspected."""
        count = len(members)
        if count > 1:
            turn %= count
            members = members[turn:] + members[:turn]
        return self._healthy_first(members, self.detector.farther)

    def in_order(self, members: tuple[int, ...]) -> list[int]:
        """The same in an order that does not depend on where this node is: for what all nodes are to ask of the same
        member."""
        return self._healthy_first(members, self.detector.slow)

    def _healthy_first(self, members: tuple[int, ...], later: Mapping[int, int]) -> list[int]:
        """Connected members, with those in `later` behind the others, and then those that may not answer."""
        detector = self.detector
        suspects, silent, being_filled = detector.suspects, detector.silent, detector.being_filled
        if not self.disconnected:
            asked = list(members)
        else:
            disconnected = self.disconnected
            asked = [member for member in members if member not in disconnected]
        if (suspects or silent or later or being_filled) and len(asked) > 1:
            asked.sort(
                key=lambda member: (
                    member in suspects,
                    member in silent,
                    member in being_filled,
                    later.get(member, 0),
                ),
            )
        return asked

    def patience_ms(self, members: Iterable[int]) -> float:
        """For how long answers of all `members` may be under way, for their distance alone; 0: all are near."""
        distant = self.detector.distant
        longest_ms = 0.0
        if distant:
            for member in members:
                if member in distant:
                    longest_ms = max(longest_ms, distant[member])
        return longest_ms

    def send(self, member: int, message: PeerMessage) -> bool:
        """False: there is no connection that takes it."""
        return self._ports.transport.send(member, message)

    def on_probe(self, member: int, message: Probe, age_ms: float) -> None:
        self.send(member, ProbeReply(message.id))

    def on_connected(self, member: int) -> None:
        """`member` has introduced itself, and may be used."""
        self.disconnected.pop(member, None)
        if member in self._lost:
            self._lost.remove(member)
            self._note_apart()
        self.losses.on_returned(member, self._ports.clock.monotonic_ms())
        self.detector.on_connected(member, self._ports.clock.monotonic_ms())
        self._on_contact_changed()

    def on_disconnected(self, member: int, now_ms: float) -> None:
        self.clocks.on_disconnected(member)
        if member in self._view.names and member not in self.disconnected:
            self.disconnected[member] = now_ms
            self._on_contact_changed()
            self._lost.add(member)
            self._note_apart()
            self._note_loss([member])

    def on_stall(self, now_ms: float) -> None:
        """This node was stalled until now, so missing answers do not count against its peers."""
        self._ports.count("own_stalls")
        self._on_contact_changed()
        self.detector.on_own_stall(now_ms)

    def _on_contact_changed(self) -> None:
        self.contact_changed_ms, self.steady_since = self._ports.clock.wall_ms(), 0

    def names(self, numbers: list[int]) -> list[str]:
        names = self._view.names
        return [names.get(number, f"#{number}") for number in numbers]

    def failure(self, kind: FailureKind, message: str, missing: list[int]) -> Failure:
        """A failure that names the replicas that did not answer."""
        return Failure(kind, message, self.names(sorted(missing)))
