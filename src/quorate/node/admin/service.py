"""Assembles the components that manage the cluster's membership, and notifies each of them of every new ring."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.members import Member
from quorate.dynamo.gossip.answers import serve_questions
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.metadata.messages import ReachableAsk
from quorate.node.admin.buckets.bucket_changes import BucketChanges
from quorate.node.admin.buckets.epoch_changes import BucketEpochChanges
from quorate.node.admin.buckets.undo import UndoService
from quorate.node.admin.forks import RingForks
from quorate.node.admin.level_changes import LevelChanges
from quorate.node.admin.plans.candidates import Candidates
from quorate.node.admin.plans.departure import Departure
from quorate.node.admin.plans.driver import PlanDriver
from quorate.node.admin.plans.progress import ProgressReports
from quorate.node.admin.plans.reachable_members import probe_members
from quorate.node.admin.plans.reconfiguration import Reconfiguration
from quorate.node.admin.probes import Probes
from quorate.node.admin.reports.bucket_census import BucketCensus
from quorate.node.admin.secret_rotation import SecretRotation
from quorate.node.admin.user_changes import UserChanges
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.handlers import register_paxos
from quorate.node.common.ring.voter_recovery import VoterRecovery
from quorate.node.consistent.transactions.emptied_check import EmptiedCheck
from quorate.node.consistent.transactions.trace_survey import TraceSurvey
from quorate.node.queries.listing.scanner import Scanner
from quorate.node.upkeep.buckets.conversion import Conversion, FinishTransactions
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from quorate.replica.disk_space import DiskWatch

LINGER_MAX_MS: Final = 1_800_000.0
"""How long a member that has left in an orderly way may stay connected to hand over its hints. No limit applies to a
member that was removed while unreachable."""


class RingService(Component):
    """Owns the components that change the ring or react to its changes."""

    def __init__(
        self,
        node: NodeContext,
        scanner: Scanner,
        own: Member,
        software: str,
        disk: DiskWatch,
        probes: Probes,
        *,
        undrained: Callable[[], list[tuple[int, ...]]],
        finish_transactions: FinishTransactions,
        has_strays: Callable[[], bool],
        on_member_connected: Callable[[int], None],
    ) -> None:
        """`on_member_connected(number)` is called when a peer that is already connected becomes a member."""
        super().__init__(node)
        self._own_member = own
        self._on_member_connected = on_member_connected
        self.on_ring: list[Callable[[], None]] = []
        """Called in order after each switch to a newer ring, once this class's own components have handled it."""
        self._recently_removed: dict[int, float] = {}
        """Maps each recently removed member to the monotonic time until which it may connect to hand over data."""
        self._former_members: list[int] = []
        """The former members that may connect: those in `_recently_removed`, and those removed while unreachable."""
        self._previous_members = dict(node.view.names)
        """The members of the previous ring, to detect joins and departures."""
        self._secrets = node.view.metadata.secrets
        """The cluster secrets in the previous ring, to detect when a rotation drops the old one."""
        self.decisions = decisions = RingDecisions(node)
        self._voter_recovery = VoterRecovery(node)
        lacks_writes = partial(_lacks_writes, node)
        gossip = GossipRounds(node.ports, node.rings, own, software, lacks_writes, node.peers.clocks.on_time)
        self.gossip = gossip
        self.plan_bootstrap = PlanBootstrap(node, self._on_bootstrapped)
        self.conversion = Conversion(node, self.plan_bootstrap, decisions, finish_transactions)
        self.plan_driver = driver = PlanDriver(
            node, decisions, gossip, self.plan_bootstrap, undrained, self.conversion.may_wait_for
        )
        self.candidates = Candidates(node, probes.own_settings)
        self._trace_survey = TraceSurvey(node, gossip.facts_of)
        self._emptied_check = EmptiedCheck(node)
        self.progress = ProgressReports(node, self.candidates, gossip, self.plan_bootstrap, driver)
        self.reconfiguration = Reconfiguration(node, decisions, self.candidates, self.progress, self._trace_survey)
        self.buckets = BucketChanges(node, decisions, scanner, self._trace_survey)
        self.secrets = SecretRotation(node, decisions, self.has_former_members)
        self.users = UserChanges(node, decisions)
        self.census = BucketCensus(node)
        self.bucket_epochs = BucketEpochChanges(node, decisions, self._trace_survey, self.census)
        self.undo = UndoService(node, decisions, self.bucket_epochs, self.census, disk)
        self.levels = LevelChanges(node, decisions)
        node.rings.on_fork.append(RingForks(node, decisions, self.buckets).queue_merge)
        self.departure = Departure(node, has_strays)
        node.rings.on_adopted.append(self._on_ring)
        node.rings.on_connection.append(self._emptied_check.on_connected)
        register_paxos(node.peers.dispatch, node.rings, decisions, self._voter_recovery)
        serve_questions(node.peers, ReachableAsk, partial(probe_members, node.peers))
        node.peers.dispatch.register(gossip.handlers())
        node.ports.tasks.add("address-change", partial(self.reconfiguration.announce_address, own), 0)

    def start(self) -> None:
        self._emptied_check.recheck()
        self._rings.start()
        self._set_members()
        self._voter_recovery.start()
        self._rings.on_votes_lost.append(self._voter_recovery.start)
        self.plan_bootstrap.start()
        self.conversion.on_ring()
        self.buckets.on_ring()
        self.undo.on_ring()
        self.departure.on_ring()

    def on_connected(self, member: int) -> None:
        """Resume the work that was waiting for a member to connect."""
        self._voter_recovery.on_connected(member)
        self.plan_driver.on_connected()
        self._emptied_check.recheck()

    def out_of_touch_advice(self) -> str:
        """Return advice for the operator if this node has a new address and reaches no other member, or else ""."""
        own = self._own_member
        others = self._view.other_numbers
        if not others or any(self._ports.transport.connected(number) for number in others):
            return ""
        if all(member.peer_address == own.peer_address for member in self._view.ring.members if member.id == own.id):
            return ""
        return (
            "it has a new address, and no other member is connected. If all members have moved, restart them with "
            "their new peer addresses in --peers or --join"
        )

    def has_former_members(self) -> bool:
        """True if a former member may still hand over data. Tombstones must be kept until then, or deleted keys could
        return.

        This is the case while a former member is connected, and for the longest `grace` after a member was removed
        while unreachable. A removal in any bucket would make that node discard its old records in all buckets.
        """
        since_ms = self._ports.clock.wall_ms() - max(self._node.grace.in_use_ms())
        removed_lately = any(gone.owes_since_ms > since_ms for gone in self._view.ring.departed)
        return removed_lately or any(self._ports.transport.connected(number) for number in self._former_members)

    def _on_ring(self) -> None:
        view = self._view
        now_ms = self._ports.clock.monotonic_ms()
        before = self._previous_members
        self._previous_members = dict(view.names)
        for number in before:
            if number not in view.names:
                self._peers.disconnected.pop(number, None)
                self._peers.detector.forget(number)
                self._peers.losses.forget(number)
                self._recently_removed[number] = now_ms + LINGER_MAX_MS
                # Send the removed member this ring explicitly: the usual broadcast reaches only current members.
                self._rings.send_ring(number)
        self._storage.trees.on_buckets_changed()
        self._node.sizes.recount.on_ring_changed()
        self._storage.consensus_records.traced.on_ring()
        self._storage.withheld.on_ring()
        self.undo.on_ring()
        self._update_transport_members()
        for number in view.other_numbers:
            if number not in before:
                self._peers.disconnected[number] = now_ms
                if self._ports.transport.connected(number):
                    self._on_member_connected(number)
        self._voter_recovery.start()
        self._emptied_check.recheck()
        self.gossip.on_ring()
        self.plan_bootstrap.on_ring()
        self.conversion.on_ring()
        self.buckets.on_ring()
        self.plan_driver.on_ring()
        for tell in self.on_ring:
            tell()
        self.departure.on_ring()

    def _update_transport_members(self) -> None:
        """Give the transport the new list of members. If a cluster secret was retired, first disconnect all former
        members.

        A former member that knows only the retired secret then cannot reconnect, and so never learns the new one.
        """
        before = self._secrets
        self._secrets = self._view.metadata.secrets
        if any(secret not in self._secrets for secret in before):
            self._ports.transport.set_members(self._view.ring.members, self._view.ring.departed, [])
            self._ports.scheduler.call_soon(self._set_members)
        else:
            self._set_members()

    def _set_members(self) -> None:
        """Give the transport the members to connect to, and the former members to admit."""
        now_ms = self._ports.clock.monotonic_ms()
        ring = self._view.ring
        self._recently_removed = {number: until for number, until in self._recently_removed.items() if until > now_ms}
        self._former_members = [*self._recently_removed, *(gone.number for gone in ring.departed if gone.owes_since_ms)]
        self._ports.transport.set_members(ring.members, ring.departed, list(dict.fromkeys(self._former_members)))
        if self._recently_removed:
            self._ports.scheduler.call_later(LINGER_MAX_MS, self._set_members)

    def _on_bootstrapped(self, rank: tuple[int, int]) -> None:
        self.gossip.bootstrapped = rank
        self.gossip.on_ring()
        self.plan_driver.report()


def _lacks_writes(node: NodeContext) -> bool:
    return node.bootstrap.lacks_writes() or bool(node.storage.emptied.notice)
