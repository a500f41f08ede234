"""Chooses the node for each attempt.

The client computes the same preference lists as the nodes, so a request goes straight to a replica, which coordinates
it (Dynamo paper, §6.4). The replica with the lowest score wins:

    score = (observed latency + current silence) × (requests in flight + `_IN_FLIGHT_OFFSET`)

- A node with unanswered requests is *silent*. Silence counts until the next reply, so a stopped node is avoided before
  its first timeout. Only the asynchronous client measures it.
- A node that refuses, drops or ignores a request is *suspected*. It gets no requests until it answers a probe, unless
  all nodes are suspected.
- The latency of an unused node halves about once a second, so a slow node is eventually tried again.
- The ring's reply names the members that are sick or far. Such an *avoided* node's latency does not fall below `FAR_MS`
  while it is unused.

In a `conflicts=none` bucket, the other replicas would forward to the leader, which the ring names. So it gets all
requests, unless it is suspected, silent or avoided.

Time limits depend on a node's *distance*, which is its shortest round trip so far. If that exceeds `FAR_MS`, the node's
latency never decays below it. Such a node also starts as suspected, so that a probe connects to it before a call needs
it.

Behind port forwarding, a seed is reachable but the advertised addresses are not. That seed becomes the *gateway*: it
gets all requests while all members are suspected. Members known only from such a seed start as suspected, and are
probed one at a time.

The client never adopts an older ring, or that of another cluster. Routing uses no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from math import inf
from operator import attrgetter
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.limits import (
    ATTEMPT_TIMEOUT_MIN_MS,
    LOGIN_INTERVAL_MS,
    PROBE_TIMEOUT_MS,
    RECONNECT_DELAY_MAX_MS,
    RECONNECT_DELAY_MIN_MS,
    SLOTS,
)
from quorate.base.reply_codes import ReplyCode
from quorate.client.policy.regions import Regions, Schemes, decode_scheme
from quorate.client.wire.protocol import NO_SLOT, SUSPECTS_NODE, AttemptFailure, Command, FailureKind, Safety
from quorate.client.wire.ring_reply import Placement
from quorate.dynamo.ring.buckets import default_properties
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import placement_partition
from quorate.metadata.placement.regions import RegionalLists, largest_region_size, regions_of
from quorate.net.address import split_address

_IN_FLIGHT_OFFSET: Final = 8
"""Added to a node's requests in flight in its score, so that small differences in load matter less than latency."""
FAR_MS: Final = 100
"""The client connects in advance to nodes whose round trip exceeds this, so that no call waits for the connection."""
_LEADER_SILENCE_MS: Final = 50
"""After this much silence, the next replica gets a leader's requests, so that it can take over."""
_PROBE_TIMEOUT_DOUBLINGS: Final = 2
"""How many times the time limit of a probe doubles while a node keeps failing."""
_SLOW_DISKS_MS: Final = 10_000
"""How long the disks count as slow after a node has reported that. In that time, a silent node costs a write all its
time. A node whose peers are silent sends no `NO_COPY_STORED`, because it has its own copy."""
_DECAY_INTERVAL_MS: Final = 1_000
"""How often the latency estimate of an unused node is halved."""
_LATENCY_SAMPLE_WEIGHT: Final = 1 / 16
"""The weight of a new sample in the moving average of a node's latency."""


class Node:
    """The client's measurements of one node. Each client has a subclass that also holds the connections."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.host, self.port = split_address(address)
        self.latency_ms = 0.0
        """The moving average of the node's latency. It is 0 until the first sample, so that an unknown node is
        tried."""
        self.deviation_ms = 0.0
        self.distance_ms = 0.0
        """The shortest round trip to the node so far, or an estimate if the client has never connected to it."""
        self.measured = False
        """True if the client has ever connected to this node, so that `distance_ms` is measured."""
        self.abroad = 0
        """The rank of the node's region by distance. It is 0 for the client's own region."""
        self.in_flight = 0
        """Requests that the node has not answered, including those whose callers have given up."""
        self.heard_ms = 0.0
        """When the node last sent anything, in monotonic milliseconds."""
        self.suspected = False
        self.is_avoided = False
        self.failures = 0
        """The number of consecutive failed attempts at this node."""
        self.probe_at_ms = 0.0
        self.samples = 0
        """The number of latency samples since the last decay."""
        self.silent_ms = 0.0
        """How long the node has had requests pending without sending anything, or 0 if that time is negligible."""
        self.denial: AttemptFailure | None = None
        """The failure of the last login, if the node refused the client's password."""
        self.denied_at_ms = 0.0

    def handshake_ended(self, objection: AttemptFailure | None, now_ms: float) -> None:
        """Record the result of a new connection's handshake. `objection` is its failure, or None after a success."""
        self.denial = objection if objection is not None and objection.kind is FailureKind.DENIED else None
        self.denied_at_ms = now_ms

    def recent_denial(self, now_ms: float) -> AttemptFailure | None:
        """Return the failure of the last login if the node refused the password too recently to try again, or else
        None."""
        return self.denial if now_ms - self.denied_at_ms < LOGIN_INTERVAL_MS else None

    def observe(self, sample_ms: float) -> None:
        """Add the latency of one request, `sample_ms`, to the moving average."""
        if self.latency_ms == 0.0:
            self.latency_ms = sample_ms
        self.distance_ms = min(self.distance_ms, sample_ms)
        error = sample_ms - self.latency_ms
        self.latency_ms += error * _LATENCY_SAMPLE_WEIGHT
        self.deviation_ms += ((error if error > 0 else -error) - self.deviation_ms) * _LATENCY_SAMPLE_WEIGHT
        self.samples += 1

    def record_distance(self, took_ms: float, only: bool) -> None:
        """Raise the node's distance to `took_ms`, a round trip on a new connection. `observe` lowers it again.

        This applies only to the first measurement, or if the new connection is the `only` one to the node.
        """
        if (only or not self.measured) and took_ms > self.distance_ms:
            self.distance_ms = took_ms

    def estimate_distance(self, distance_ms: float) -> None:
        """Estimate the distance of a node that was never connected, from that of other nodes in its region."""
        self.distance_ms = distance_ms
        if self.abroad:
            self.latency_ms = 3 * distance_ms  # Connecting takes two more round trips.
        elif not self.failures:
            self.suspected = distance_ms >= FAR_MS

    def connect_ms(self, attempt_ms: float) -> float:
        """Return the time limit for connecting, which takes three round trips, within an attempt of `attempt_ms`."""
        return max(attempt_ms, 3 * self.distance_ms + ATTEMPT_TIMEOUT_MIN_MS)

    def probe_ms(self) -> float:
        """Return the time limit of a probe. It grows with each failure, because the node may be farther than
        estimated."""
        return float(PROBE_TIMEOUT_MS << min(max(self.failures - 1, 0), _PROBE_TIMEOUT_DOUBLINGS))

    def on_success(self) -> None:
        """Record a successful request, which ends any suspicion of the node."""
        self.failures = 0
        self.suspected = False

    def suspect(self, now_ms: float) -> None:
        """Mark the node as suspected, and schedule its next probe with exponential backoff."""
        self.suspected = True
        delay_ms = min(RECONNECT_DELAY_MAX_MS, RECONNECT_DELAY_MIN_MS << min(self.failures, 16))
        self.failures += 1
        self.probe_at_ms = now_ms + delay_ms

    def avoid(self, now_ms: float) -> None:
        """Suspect the node, unless it is suspected already. Calls that fail together lengthen the backoff only once."""
        if not self.suspected:
            self.suspect(now_ms)

    def on_probe_reply(self) -> None:
        """Record an answered probe, so that the node gets requests again.

        `failures` is not reset, so the backoff is longer if the node fails again.
        """
        self.suspected = False


Groups = Mapping[frozenset[int], tuple[int, ...]]
"""Maps each replica group to its members, leader first."""


class _RoutingTables[NodeT: Node]:
    """The routing tables for one ring. They are replaced as a whole, so threads never see a mix of two rings."""

    def __init__(
        self, ring: Ring, by_number: Mapping[int, NodeT], schemes: Schemes, region: str, groups: Groups
    ) -> None:
        self.ring = ring
        self.by_number = by_number
        self.region = region
        """The name of the client's own region."""
        self.schemes = schemes
        self._schemes_by_bucket = schemes.of_bucket
        self._default_scheme = schemes.default
        self._preference_lists = RegionalLists(ring, regions_of(ring))
        self._slots_per_partition = SLOTS // ring.partitions
        self._replicas_by_scheme: dict[int, list[tuple[NodeT, ...] | None]] = {}
        """For each placement scheme (see `Schemes`), the replicas of each partition. Entries are computed on first
        use."""
        self._groups = groups
        self._leaders_by_scheme: dict[int, dict[int, tuple[NodeT, ...]]] = {}

    def in_leader_order(self, bucket: bytes, slot: int) -> tuple[NodeT, ...]:
        """Return the replicas of a `conflicts=none` key, leader first. Empty for other keys, or if it is unknown."""
        if not self._groups or not self.schemes.has_leaders.get(bucket, self.schemes.default_has_leaders):
            return ()
        scheme = self._schemes_by_bucket.get(bucket, self._default_scheme)
        table = self._leaders_by_scheme.setdefault(scheme, {})
        partition = slot // self._slots_per_partition
        found = table.get(partition)
        if found is None:
            order = self._groups.get(frozenset(self._replica_numbers(scheme, partition)), ())
            found = table[partition] = tuple(self.by_number[m] for m in order if m in self.by_number)
        return found

    def _replica_numbers(self, scheme: int, partition: int) -> tuple[int, ...]:
        n, bits, pin = decode_scheme(scheme)
        lists = self._preference_lists.serving_lists(self.region, n, bits)
        return lists.replicas(placement_partition(pin, partition, self.ring.partitions), n)

    def replicas(self, bucket: bytes, slot: int) -> tuple[NodeT, ...]:
        scheme = self._schemes_by_bucket.get(bucket, self._default_scheme)
        table = self._replicas_by_scheme.get(scheme)
        if table is None:
            table = self._replicas_by_scheme[scheme] = [None] * self.ring.partitions
        partition = slot // self._slots_per_partition
        found = table[partition]
        if found is None:
            numbers = self._replica_numbers(scheme, partition)
            found = table[partition] = tuple(self.by_number[m] for m in numbers if m in self.by_number)
        return found


class Router[NodeT: Node]:
    """Holds the ring and the nodes' measurements, and chooses the node for each attempt."""

    def __init__(
        self, make_node: Callable[[str], NodeT], region: str | None = None, only: Collection[str] = ()
    ) -> None:
        self.make_node = make_node
        self._allowed_addresses = only
        """The only addresses that the client may use. Empty if it may use all members."""
        self.regions: Regions[NodeT] = Regions(region)
        self.nodes: Mapping[str, NodeT] = {}
        """The members by client address. The mapping is replaced, never mutated, so that threads can read it."""
        self.ring_wanted = False
        """True if a failure suggests that the ring has changed, and should be fetched again."""
        self.level = 0
        """The cluster's feature level, or 0 if its nodes do not report it."""
        self.avoided: list[int] = []
        """The numbers of the avoided members, as the last ring's reply has listed them."""
        self.ring_questions = 0
        """The number of ring polls so far. It is used to start each poll at a different node."""
        self.gateway: NodeT | None = None
        """A seed whose address belongs to no member, such as a forwarded port. It gets all requests while no member is
        reachable."""
        self._tables: _RoutingTables[NodeT] | None = None
        self._default_n = 0
        self._placements_by_bucket: Mapping[bytes, Placement] = {}
        self._default_placement = Placement()
        self._groups: Groups = {}
        self._reserve_ms = 0.0
        """The time that a call reserves for trying another region if its own does not answer."""
        self._farthest_ms = 0.0
        """The distance of the farthest region, or 0 if there is only one."""
        self._last_decay_ms = 0.0
        self._slow_disks_until_ms = 0.0
        """Not 0 while the cluster's disks count as slow. It is infinite until `decay_latencies` has read the time."""

    def unconnected_copy(self) -> Router[NodeT]:
        """Return a router with the same ring and unconnected nodes, for another process or event loop."""
        router = Router(self.make_node, self.regions.wanted, self._allowed_addresses)
        router.level = self.level
        view = self._tables
        if view is not None:
            router.set_buckets(self._placements_by_bucket)
            router.install(view.ring, None, self._default_n, self._default_placement, self._groups)
            for address, node in router.nodes.items():
                if (known := self.nodes.get(address)) is not None:
                    node.suspected, node.distance_ms, node.measured = known.suspected, known.distance_ms, known.measured
                    node.latency_ms = known.distance_ms if known.abroad else 0.0
            router.avoid_members(self.avoided)
            router.regions.own = self.regions.own
            router.settle()
        if self.gateway is not None:
            router.gateway = self.make_node(self.gateway.address)
        return router

    def all_nodes(self) -> list[NodeT]:
        return [*self.nodes.values(), *([] if self.gateway is None else [self.gateway])]

    def denied_everywhere(self) -> bool:
        """True if all nodes refuse the client's password. With a gateway, only that one counts, as no other is
        reachable."""
        nodes = self.nodes.values() if self.gateway is None else [self.gateway]
        return bool(nodes) and all(node.denial is not None for node in nodes)

    def use_gateway(self, gateway: NodeT | None) -> list[NodeT]:
        """Set the gateway, or clear it with None once a member answers. Return the former gateway for the caller to
        close."""
        before, self.gateway = self.gateway, gateway
        return [] if before is None or before is gateway or before in self.nodes.values() else [before]

    @property
    def ring(self) -> Ring | None:
        return None if self._tables is None else self._tables.ring

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster whose ring was installed first, or None before that. It never changes."""
        return None if self._tables is None else self._tables.ring.cluster_id

    def install(
        self,
        ring: Ring,
        source: NodeT | None = None,
        default_n: int = 0,
        defaults: Placement | None = None,
        groups: Groups | None = None,
    ) -> list[NodeT]:
        """Adopt `ring`, which the node `source` has sent. Returns the nodes that are no longer members, for the caller
        to close.

        `default_n` and `defaults` are the n and the placement of buckets without properties. If `default_n` is 0, it is
        derived from the number of members.

        Members without a usable client address are skipped, and the others serve their partitions. A member with a new
        address counts as a new node, without the old measurements. Raises `CallerError` for another cluster's ring, and
        ignores an older ring.
        """
        if self.ring is not None:
            if ring.cluster_id != self.ring.cluster_id:
                raise CallerError(f"the ring belongs to cluster {ring.cluster_id}, not to {self.ring.cluster_id}")
            if ring.version < self.ring.version:
                return []
        known = dict(self.nodes)
        if source is not None:
            known.setdefault(source.address, source)
        # True if the ring came from a seed whose address is no member's, so the members may be unreachable from here.
        unproven = source is not None and source.address not in {
            *self.nodes,
            *(member.client_address for member in ring.members),
        }
        distance_ms = 0.0 if source is None else source.distance_ms
        nodes: dict[str, NodeT] = {}
        by_number: dict[int, NodeT] = {}
        by_region: dict[str, list[NodeT]] = {region: [] for region in regions_of(ring)}
        only = next(iter(by_region)) if len(by_region) == 1 else None
        for member in ring.members:
            if self._allowed_addresses and member.client_address not in self._allowed_addresses:
                continue
            node = known.get(member.client_address)
            if node is None:
                try:
                    node = self.make_node(member.client_address)
                except CallerError:
                    continue
                node.distance_ms = distance_ms
                node.suspected = unproven or (only is not None and distance_ms >= FAR_MS)
            nodes[member.client_address] = by_number[member.number] = node
            by_region[member.region if only is None else only].append(node)
        departed = [node for address, node in self.nodes.items() if address not in nodes]
        self.nodes = nodes
        self._default_n = default_n or default_properties(largest_region_size(ring.members)).n
        self._default_placement = defaults or Placement()
        self._groups = groups or {}
        self.regions.nodes = by_region
        self._build_tables(ring, by_number)
        return departed

    def avoid_members(self, numbers: list[int]) -> None:
        """Prefer all other members to these."""
        self.avoided = numbers
        if self._tables is not None:
            for number, node in self._tables.by_number.items():
                node.is_avoided = number in numbers
                if node.is_avoided:
                    node.latency_ms = max(node.latency_ms, float(FAR_MS))

    def set_buckets(self, placement: Mapping[bytes, Placement]) -> None:
        """Record where these buckets are stored (their n, regions and pinned partition). Other buckets use the
        defaults."""
        if self._placements_by_bucket != placement:
            self._placements_by_bucket = placement
            if self._tables is not None:
                self._build_tables(self._tables.ring, self._tables.by_number)

    def settle(self) -> None:
        """Choose the client's region again, because new distances may have been measured."""
        if self._tables is not None and len(self.regions.nodes) > 1:
            self.regions.settle()
            self._reserve_ms, self._farthest_ms = self.regions.next_ms, self.regions.farthest_ms
            if self._tables.region != self.regions.own:
                self._build_tables(self._tables.ring, self._tables.by_number)

    def _build_tables(self, ring: Ring, by_number: Mapping[int, NodeT]) -> None:
        """Build the routing tables for `ring`, as seen from the client's own region."""
        self.regions.settle()
        self._reserve_ms, self._farthest_ms = self.regions.next_ms, self.regions.farthest_ms
        schemes = Schemes(self._placements_by_bucket, self._default_n, self._default_placement, regions_of(ring))
        self._tables = _RoutingTables(ring, by_number, schemes, self.regions.own, self._groups)

    def replicas(self, bucket: bytes, slot: int) -> tuple[NodeT, ...]:
        """Return the replicas of `slot` in `bucket`. For a command without a slot, return all nodes of the region."""
        view = self._tables
        if slot == NO_SLOT or view is None:
            return tuple(self.regions.nodes[self.regions.own])
        return view.replicas(bucket, slot)

    def choose(self, bucket: bytes, command: Command, tried: Collection[NodeT] = ()) -> NodeT | None:
        """Return the node for the next attempt of `command`, or None if all were `tried`.

        Changes of counters and collections go to the first replica, because the others would forward them there.
        If the link to it then failed, their outcome would be unknown.
        """
        if self._tables is not None and command.slot != NO_SLOT:
            for node in self._tables.in_leader_order(bucket, command.slot):
                is_unwell = node.suspected or node.is_avoided or node.silent_ms > _LEADER_SILENCE_MS
                if not (is_unwell or node.abroad or node in tried):
                    return node
        replicas = self.replicas(bucket, command.slot)
        if command.is_sent_once() and command.slot != NO_SLOT and replicas:
            first = replicas[0]
            # A slow replica may have given up coordinating. `ONCE` stays with it, as restores need one node for a key.
            is_prompt = command.safety is Safety.ONCE or first.latency_ms + first.silent_ms < FAR_MS
            if is_prompt and not first.suspected and first not in tried:
                return first
        return self.pick(replicas, tried)

    def pick(self, replicas: tuple[NodeT, ...], tried: Collection[NodeT] = ()) -> NodeT | None:
        """Return the best node that is neither suspected nor `tried`, or None if all were tried.

        It prefers `replicas`, then other regions, and then any node, which forwards the request. If all members are
        suspected, it picks the gateway, and then the member whose probe is due first.
        """
        best = None
        best_score = 0.0
        for node in replicas:
            if node.suspected or node in tried:
                continue
            score = (node.latency_ms + node.silent_ms) * (node.in_flight + _IN_FLIGHT_OFFSET)
            if best is None or score < best_score:
                best, best_score = node, score
        if best is not None:
            return best
        everyone = self.nodes.values()
        if all(node.suspected for node in everyone):
            if self.gateway is not None and self.gateway not in tried:
                return self.gateway
            return min((node for node in everyone if node not in tried), key=attrgetter("probe_at_ms"), default=None)
        others = [node for node in everyone if not node.suspected and node not in tried]
        if len(self.regions.nodes) > 1 and others:
            preferred = replicas[0].abroad if replicas else -1
            ranks = [(node.abroad == preferred, node.abroad, not node.measured) for node in others]
            others = [node for node, rank in zip(others, ranks, strict=True) if rank == min(ranks)]
        return min(others, key=_load_score, default=None)

    def far_ms(self, bucket: bytes, command: Command) -> float:
        """Return how long the coordinator of `command` is expected to wait for other regions."""
        view = self._tables
        if not self._farthest_ms or view is None:
            return 0.0
        return view.schemes.trips(bucket, command) * self._farthest_ms

    def attempt_ms(
        self,
        node: Node,
        command: Command,
        total_ms: float,
        remaining_ms: float,
        attempts: int,
        far_ms: float = 0.0,
    ) -> float:
        """Return the time limit for an attempt at `node`, after `attempts` earlier ones.

        The limit covers a healthy node's slowest replies, and grows with each attempt. It is at most half of the
        remaining time while another node could be tried, so one silent node cannot use up the deadline. `far_ms` is the
        expected wait for other regions.

        For a command that `is_sent_once`, this limits only the wait for a connection.
        """
        if len(self.nodes) == 1 or (self._slow_disks_until_ms and command.safety is not Safety.READ):
            return remaining_ms
        if far_ms and not command.timed:
            return remaining_ms  # A change of bucket properties cannot be retried, so it gets all the time.
        distance_ms = node.distance_ms + far_ms
        reserve_ms = 0.0 if node.abroad else self._reserve_ms
        patience_ms = (remaining_ms - reserve_ms if remaining_ms > 2 * reserve_ms else remaining_ms) / 2
        if command.timed:
            floor_ms = max(ATTEMPT_TIMEOUT_MIN_MS, total_ms / 8) * (1 << min(attempts, 8)) + distance_ms
            usual_ms = 2 * (node.latency_ms + 4 * node.deviation_ms) - distance_ms
            wanted_ms = (floor_ms if floor_ms > usual_ms else usual_ms) + command.transfer_ms
            if wanted_ms < patience_ms:
                return wanted_ms
        least_ms = distance_ms + ATTEMPT_TIMEOUT_MIN_MS
        if patience_ms > least_ms:
            return patience_ms
        # Use all remaining time if the rest would be too short for an attempt at another node.
        return least_ms if remaining_ms - least_ms > distance_ms else remaining_ms

    def failed(self, node: Node, failure: AttemptFailure, attempt_ms: float, now_ms: float) -> None:
        """Record a failed attempt: suspect `node` if it is to blame, or else count the wasted time as its latency."""
        if failure.code == ReplyCode.NO_COPY_STORED:
            self.note_slow_disks()
        if failure.kind in SUSPECTS_NODE:
            node.avoid(now_ms)
            self.ring_wanted = True
        if failure.kind not in (FailureKind.NOT_SENT, FailureKind.NO_ROOM, FailureKind.LOST, FailureKind.DENIED):
            node.observe(max(attempt_ms, node.latency_ms, node.distance_ms))

    def note_slow_disks(self) -> None:
        """Give each attempt at a write all the remaining time, for a while."""
        self._slow_disks_until_ms = inf

    def due_probes(self, now_ms: float) -> list[NodeT]:
        """Return the suspected nodes that should be probed now, and schedule their next probes with backoff."""
        due = [node for node in self.nodes.values() if node.suspected and node.probe_at_ms <= now_ms]
        if due and self.gateway is not None and all(node.suspected for node in self.nodes.values()):
            chosen = min(due, key=attrgetter("failures"))
            chosen.suspect(now_ms)
            for node in due:
                node.probe_at_ms = chosen.probe_at_ms
            return [chosen]
        for node in due:
            node.suspect(now_ms)
        return due

    def decay_latencies(self, now_ms: float) -> None:
        """Halve the latency of nodes that were not used recently, so that they are tried again. Call it
        periodically."""
        self._slow_disks_until_ms = min(self._slow_disks_until_ms, now_ms + _SLOW_DISKS_MS)
        if now_ms - self._last_decay_ms < _DECAY_INTERVAL_MS:
            return
        self._last_decay_ms = now_ms
        if now_ms >= self._slow_disks_until_ms:
            self._slow_disks_until_ms = 0.0
        for node in self.nodes.values():
            if node.samples == 0:
                far = node.abroad or node.distance_ms >= FAR_MS
                least_ms = max(node.distance_ms if far else 0.0, float(FAR_MS) if node.is_avoided else 0.0)
                node.latency_ms = max(node.latency_ms / 2, least_ms)
                node.deviation_ms /= 2
            node.samples = 0

    def next_probe_ms(self) -> float | None:
        """Return the time at which the next probe is due, or None if no node is suspected."""
        return min((node.probe_at_ms for node in self.nodes.values() if node.suspected), default=None)


def _load_score(node: Node) -> float:
    return (node.latency_ms + node.silent_ms) * (node.in_flight + _IN_FLIGHT_OFFSET)
