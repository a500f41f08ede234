"""Decides whether clients should use this node. Load balancers and rolling restarts wait for it to be *ready*.

A node is not ready if it cannot serve, or if it lacks writes. But after a power failure all nodes may lack some, and a
cluster without a ready node serves no clients. So missing writes make a node unready only while at least half of the
other hosts are up to date.

A full disk does not make a node unready: such a node serves reads and forwards writes, and a cluster's disks fill up
together. Suspected peers do not make it unready either, because under overload every node suspects some peers from time
to time.

A probe for one bucket asks for less: only that this node can read and write some of that bucket's keys. A load balancer
uses it as a last resort, when no node is ready, and some keys are then better than none.
"""

from collections.abc import Callable, Iterable
from typing import Final

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.gossip.gossip import MemberFacts
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.interface.reports.node_report import BEING_FILLED
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.verdict import Verdict
from quorate.node.common.ring.obstacles import host_names
from quorate.node.consistent.groups.service import Groups

MEMBER_WAIT_MS: Final = 5_000.0
"""How long a node waits for members that may hold hints for it, after it starts or regains its first connection."""
STARTUP_WAIT_MS: Final = 40_000.0
"""How long a starting node waits for two things: its right to vote in its replica groups, and connections to members
that have DNS names. Kubernetes caches those names for 30 s."""
_CHECK_INTERVAL_MS: Final = 500.0
_AWAITS_VOTES: Final = "this node may have lost `conflicts=none` writes, and is waiting for the other replicas"


class Readiness(Component):
    """Tracks whether this node is ready for clients, and gives the reason if it is not."""

    def __init__(
        self, node: NodeContext, facts_of: Callable[[int], MemberFacts | None], groups: Groups, verdict: Verdict
    ) -> None:
        super().__init__(node)
        self._gossip_facts_of = facts_of
        self._groups = groups
        self._verdict = verdict
        self._was_ready = False
        """True once the node has been ready. It stays true, so that the checks made at startup do not make it unready
        again when a bucket is added or another node fails.
        """
        self.is_stopping = False
        self._awaited_members = dict.fromkeys(node.view.other_numbers, True)
        """The members that have not connected since this node started or was last cut off."""
        self._began_ms = node.ports.clock.monotonic_ms()

    def on_introduced(self, member: int) -> None:
        """Record that `member` has connected, and has reported whether it has hints for this node."""
        if not any(self._peers.connected(other) for other in self._view.other_numbers if other != member):
            # This node had no connections. The other members will probably reconnect in a moment too, so wait for them.
            self._awaited_members = dict.fromkeys(self._view.other_numbers, True)
            self._began_ms = self._ports.clock.monotonic_ms()
        self._awaited_members.pop(member, None)

    def check_until_ready(self) -> float | None:
        """Check readiness periodically until the node is ready. Each check also triggers the fetching of missed writes,
        so checks must run even if no load balancer asks for them.
        """
        return _CHECK_INTERVAL_MS if self.unready_reason() and not self._was_ready else None

    def unready_reason(self) -> str:
        """The reason why clients should use another node; empty if this one is ready."""
        return self.fault() or (self._cut_off_text() if self._is_cut_off() else self._catching_up_reason())

    def unready_reason_for(self, name: bytes) -> str:
        """The reason why this node can read and write no key of the bucket `name`; empty if it can serve some."""
        if fault := self.fault():
            return fault
        bucket = self._view.bucket(name)
        placements = self._view.partitions_by_placement(bucket.scheme)
        quorum = max(bucket.r, bucket.w)
        if self._peers.disconnected and not any(self._reaches_quorum(bucket, one, quorum) for one in placements):
            return self._cut_off_text()
        waited_ms = self._ports.clock.monotonic_ms() - self._began_ms
        return _AWAITS_VOTES if bucket.uses_consensus and self._awaits_votes(waited_ms) else ""

    def fault(self) -> str:
        """The reason why this node can serve no bucket, whichever peers it reaches; empty if there is none."""
        if self.is_stopping:
            return "this node is stopping"
        if self._read_only_mode.broken:
            return f"this node is in read-only mode: {self._read_only_mode.broken}"
        if unfit := self._verdict.unfit_reason():
            return unfit
        if not self._view.serves:
            return self._rings.why_not_serving
        if not self._view.is_member:
            return "this node has left the cluster"
        if self._view.level < FEATURE_LEVEL_MIN:
            return "the migration from an earlier release needs a majority of the members. Start them with this version"
        return ""

    def is_isolated(self) -> bool:
        return bool(self._verdict.unfit_reason()) or self._is_cut_off()

    def _cut_off_text(self) -> str:
        return f"too few replicas can be reached. Not connected: {self._format_member_names(self._peers.disconnected)}"

    def _catching_up_reason(self) -> str:
        waited_ms = self._ports.clock.monotonic_ms() - self._began_ms
        if self._awaited_members and waited_ms < self._wait_ms():
            awaited = self._format_member_names(self._awaited_members)
            return f"this node has just connected, and is waiting briefly for {awaited}, which may have writes for it"
        missed = self._missed_writes_reason() if self._others_can_take_over() else ""
        if not missed and self._awaits_votes(waited_ms):
            return _AWAITS_VOTES
        self._was_ready = self._was_ready or not missed
        return missed

    def _wait_ms(self) -> float:
        """Return how long to wait for members to connect. A starting node waits longer for members with DNS names: an
        outdated DNS entry can hide a running member, and a rolling restart must not continue in the meantime.
        """
        addresses = [
            member.peer_address for member in self._view.ring.members if member.number in self._awaited_members
        ]
        return STARTUP_WAIT_MS if not self._was_ready and any(map(_needs_dns, addresses)) else MEMBER_WAIT_MS

    def _awaits_votes(self, waited_ms: float) -> bool:
        """True while a starting node cannot vote in its replica groups. If it can serve some keys anyway, it waits at
        most `STARTUP_WAIT_MS`."""
        # Also wait for the bootstrap. If all nodes bootstrap together, as after a start from copied directories, each
        # needs all the others to stay up until it has finished.
        is_comparing = bool(self._bootstrap.partitions) and not self._peers.disconnected
        if self._was_ready or not self._view.has_consensus_buckets or (self._groups.can_vote() and not is_comparing):
            return False
        serves_nothing = self._view.bucket(DEFAULTS).uses_consensus and not self._groups.takes_part()
        return not self._read_only_mode.no_growth_reason and (serves_nothing or waited_ms < STARTUP_WAIT_MS)

    def _missed_writes_reason(self) -> str:
        if not self._bootstrap.lacks_writes():
            # `conflicts=none` writes leave no hints, so only a comparison with other replicas finds the missed ones. Do
            # not wait for them if the disk is too full to store them.
            if self._was_ready or self._read_only_mode.no_growth_reason or not self._groups.loads.is_catching_up():
                return ""
            self._groups.loads.compare_soon()
            return "this node is fetching the `conflicts=none` writes that it has missed"
        if self._bootstrap.partitions:
            return f"{len(self._bootstrap.partitions)} {BEING_FILLED}"
        return (
            f"{self._format_member_names(self._bootstrap.peers_with_hints)} is still delivering writes that this node "
            "has missed"
        )

    def _is_cut_off(self) -> bool:
        """True if, in every partition that this node coordinates, too few nodes are connected for a quorum of the
        default r. With `placement=together`, all keys share one set of replicas, which is checked even if this node is
        not in it."""
        if not self._peers.disconnected:
            return False
        bucket, connected = self._view.bucket(DEFAULTS), self._peers.connected
        copies = bucket.placements[0].copies
        if copies and self._node.local_copies.is_enabled(ALL_BUCKETS) and sum(map(connected, copies)) >= bucket.r:
            return False  # A region that is cut off as a whole still serves local reads.
        cut_off = False
        for placement in bucket.placements:
            if placement.coordinates or bucket.properties.placement:
                if self._reaches_quorum(bucket, placement, bucket.r):
                    return False
                cut_off = True
        return cut_off

    def _reaches_quorum(self, bucket: BucketView, placement: Placement, quorum: int) -> bool:
        """True if `quorum` replicas are connected, or as many hosts with replicas or fallbacks. In an always-writable
        bucket, those accept every write. Each zone has only one replica of a key, so a zone that is cut off depends on
        them. With `when_alone=accept`, a host that is alone is its own quorum."""
        connected, hosts = self._peers.connected, self._view.hosts
        # Unlike `serves_alone`, this holds while requests still wait a moment for another host to return.
        if bucket.accepts_alone and self._peers.is_alone(lambda one: self._view.is_near(one) and connected(one)):
            return True
        reached = list(filter(connected, placement.read_replicas))
        if len(reached) >= quorum:
            return True
        if bucket.uses_consensus or bucket.is_strict(placement):
            return False
        reached += filter(connected, placement.fallbacks)
        return len({hosts.get(member) for member in reached}) >= quorum

    def _others_can_take_over(self) -> bool:
        """True if enough other hosts can take over this node's clients: at least half are connected and, according to
        gossip, lack no writes."""
        whole = []
        for number in self._view.other_numbers:
            facts = self._gossip_facts_of(number)
            if self._peers.connected(number) and not (facts is not None and facts.lacks_writes):
                whole.append(number)
        return bool(whole) and self._view.other_hosts.blocks_majority(whole)

    def _format_member_names(self, numbers: Iterable[int]) -> str:
        return ", ".join(host_names(self._view, numbers))


def _needs_dns(address: str) -> bool:
    host = address.rpartition(":")[0]
    is_ip_address = ":" in host or host.replace(".", "").isdigit()
    return not is_ip_address and host not in ("", "localhost")
