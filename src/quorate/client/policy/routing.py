"""Routing: which node gets the next attempt.

The client walks the same preference lists as the nodes, so a request goes straight to a replica, which coordinates it
(DeCandia et al., SOSP 2007, §6.4). The replica with the lowest score wins:

    score = (observed latency + current silence) × (requests in flight + `_BALANCE`)

Latency identifies a slow node. The requests in flight keep all calls from following a figure that is one round trip
old. Three kinds of trouble are handled separately:

- A node with unanswered requests is *silent*. Latency is learned from replies, so a stopped node would look fast until
  the first attempt times out, 125 ms and hundreds of requests later. Silence counts until the next reply. If all nodes
  are silent, or the client itself stalled, all scores rise together. Only the asynchronous client measures silence:
  each thread of the synchronous one would have sent its request before it is known.
- A node that refuses, drops or ignores a request is *in doubt*. It gets no requests until it answers a probe (PING,
  with backoff), unless all nodes are in doubt.
- A node that answers slowly, or only with errors, keeps its figure until that fades. An unused node's latency halves
  about once a second, until it gets one request. Spending a fixed 1% of requests on exploring would set the p99.

Time limits follow a node's *distance*, its fastest reply so far: at a distance of 150 ms, a reply after 300 ms is fast.
Beyond `FAR_MS`, two more rules apply. The latency never fades below the distance, so no call has to rediscover it. And
the members that such a node reports start in doubt, so they are connected before a call needs them.

Behind port forwarding (`docker -p`, `kubectl port-forward`, `ssh -L`), a seed is reachable and the advertised addresses
are not. Every node answers for every key, so the seed that sent the ring becomes the *gateway*: it gets the requests
while all members are in doubt. Members known only from such a seed start in doubt, and their first probe clears the
reachable ones within milliseconds. While a gateway is needed, only one address is probed at a time. Rejected: an option
to use only the seeds, which users would have to find after the first error.

Invariants: departed members keep no entry; every walk is bounded by the number of members; there is no randomness. The
client never adopts another cluster's ring, or an older version. Every new connection checks its node's cluster
(`connections.handshake`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final, Generic, TypeVar

from quorate.base.errors import CallerError
from quorate.base.limits import (
    ATTEMPT_TIMEOUT_MIN_MS,
    LOGIN_INTERVAL_MS,
    PROBE_TIMEOUT_MS,
    RECONNECT_DELAY_MAX_MS,
    RECONNECT_DELAY_MIN_MS,
    SLOTS,
)
from quorate.client.policy.regions import Regions, Schemes, replicas_and_regions
from quorate.client.wire.protocol import NO_SLOT, NODE_IN_DOUBT, AttemptFailure, Command, FailureKind, Safety
from quorate.client.wire.ring_reply import Placement
from quorate.dynamo.ring.buckets import default_properties
from quorate.dynamo.ring.regions import RegionalLists, nodes_of_largest, regions_of
from quorate.dynamo.ring.ring import Ring
from quorate.net.address import split_address

_BALANCE: Final = 8
FAR_MS: Final = 100
"""Over such a distance a call should find its connection open."""
_PROBES_MORE_PATIENT: Final = 2
"""So many probes in a row are each twice as patient as the one before."""
_FADE_INTERVAL_MS: Final = 1_000
_WEIGHT: Final = 1 / 16
"""Of a new sample in the moving averages."""


class Node:
    """What the client knows of one node. The shells derive their own, which also hold the connections."""

    __slots__ = (
        "abroad",
        "address",
        "denial",
        "denied_at_ms",
        "deviation_ms",
        "distance_ms",
        "failures",
        "host",
        "in_doubt",
        "in_flight",
        "latency_ms",
        "measured",
        "port",
        "probe_at_ms",
        "samples",
        "silent_ms",
    )

    def __init__(self, address: str) -> None:
        self.address = address
        self.host, self.port = split_address(address)
        self.latency_ms = 0.0
        """Moving average; 0 until the first sample, so that an unknown node is tried."""
        self.deviation_ms = 0.0
        self.distance_ms = 0.0
        """The least that a reply has taken since the node was first connected. Before that, what is presumed."""
        self.measured = False
        """Was it ever connected?"""
        self.abroad = 0
        """0: it is in the client's own region, else how many regions are nearer than its own."""
        self.in_flight = 0
        """Requests that the node has not answered, including those whose callers have given up."""
        self.in_doubt = False
        self.failures = 0
        """In a row."""
        self.probe_at_ms = 0.0
        self.samples = 0
        """Since the last fading."""
        self.silent_ms = 0.0
        """For how long the node has owed replies and sent nothing, if that is worth mentioning; else 0."""
        self.denial: AttemptFailure | None = None
        """The node has refused the client's password when it was last asked."""
        self.denied_at_ms = 0.0

    def handshake_ended(self, objection: AttemptFailure | None, now_ms: float) -> None:
        """A new connection has finished its handshake. `objection` is the reason if it cannot be used."""
        self.denial = objection if objection is not None and objection.kind is FailureKind.DENIED else None
        self.denied_at_ms = now_ms

    def recent_denial(self, now_ms: float) -> AttemptFailure | None:
        """The failure of each new connection for as long as the client must not log in again."""
        return self.denial if now_ms - self.denied_at_ms < LOGIN_INTERVAL_MS else None

    def observe(self, sample_ms: float) -> None:
        """A request took `sample_ms`."""
        if self.latency_ms == 0.0:
            self.latency_ms = sample_ms
        self.distance_ms = min(self.distance_ms, sample_ms)
        error = sample_ms - self.latency_ms
        self.latency_ms += error * _WEIGHT
        self.deviation_ms += ((error if error > 0 else -error) - self.deviation_ms) * _WEIGHT
        self.samples += 1

    def farther(self, took_ms: float, only: bool) -> None:
        """Record the distance measured by a new connection, which may be the `only` one. Faster replies lower it."""
        if (only or not self.measured) and took_ms > self.distance_ms:
            self.distance_ms = took_ms

    def presume(self, distance_ms: float) -> None:
        """It was never connected, and others of its region are so far away."""
        self.distance_ms = distance_ms
        if self.abroad:
            self.latency_ms = 3 * distance_ms  # Connecting takes two more round trips.
        elif not self.failures:
            self.in_doubt = distance_ms >= FAR_MS

    def connect_ms(self, attempt_ms: float, trips: int = 3) -> float:
        """How long to wait for a new connection that takes so many round trips, in an attempt of `attempt_ms`."""
        return max(attempt_ms, trips * self.distance_ms + ATTEMPT_TIMEOUT_MIN_MS)

    def probe_ms(self) -> float:
        """How long to wait for the answer to a probe. Longer each time: the node may be further away than is known."""
        return float(PROBE_TIMEOUT_MS << min(max(self.failures - 1, 0), _PROBES_MORE_PATIENT))

    def worked(self) -> None:
        """A request was answered well."""
        self.failures = 0
        self.in_doubt = False

    def doubt(self, now_ms: float) -> None:
        self.in_doubt = True
        delay_ms = min(RECONNECT_DELAY_MAX_MS, RECONNECT_DELAY_MIN_MS << min(self.failures, 16))
        self.failures += 1
        self.probe_at_ms = now_ms + delay_ms

    def probed(self) -> None:
        """A probe was answered: requests may come again. `failures` stays, so a relapse waits longer."""
        self.in_doubt = False


NodeT = TypeVar("NodeT", bound=Node)


class _View(Generic[NodeT]):
    """One ring as this client sees it. Replaced as a whole, so that threads never see half of two rings."""

    __slots__ = (
        "_default",
        "_lists",
        "_of_bucket",
        "_slots_per_partition",
        "_tables",
        "by_number",
        "region",
        "ring",
        "schemes",
    )

    def __init__(self, ring: Ring, by_number: Mapping[int, NodeT], schemes: Schemes, region: str) -> None:
        self.ring = ring
        self.by_number = by_number
        self.region = region
        """The client's own."""
        self.schemes = schemes
        self._of_bucket = schemes.of_bucket
        self._default = schemes.default
        self._lists = RegionalLists(ring, regions_of(ring))
        self._slots_per_partition = SLOTS // ring.partitions
        self._tables: dict[int, list[tuple[NodeT, ...] | None]] = {}
        """Scheme → partition → replicas, made when first asked for."""

    def replicas(self, bucket: bytes, slot: int) -> tuple[NodeT, ...]:
        scheme = self._of_bucket.get(bucket, self._default)
        table = self._tables.get(scheme)
        if table is None:
            table = self._tables[scheme] = [None] * self.ring.partitions
        partition = slot // self._slots_per_partition
        found = table[partition]
        if found is None:
            n, bits = replicas_and_regions(scheme)
            numbers = self._lists.serving(self.region, n, bits).replicas(partition, n)
            found = table[partition] = tuple(self.by_number[m] for m in numbers if m in self.by_number)
        return found


class Router(Generic[NodeT]):
    """The nodes, the ring, and the choice between them."""

    def __init__(self, make_node: Callable[[str], NodeT], region: str | None = None) -> None:
        self.make_node = make_node
        self.regions: Regions[NodeT] = Regions(region)
        self.nodes: Mapping[str, NodeT] = {}
        """By client address. Replaced, never changed."""
        self.ring_wanted = False
        """A failure suggests that the ring has changed."""
        self.ring_questions = 0
        """How often the nodes were asked for the ring: each time another one is asked first."""
        self.gateway: NodeT | None = None
        """A seed whose address is no member's, while no member has answered."""
        self._view: _View[NodeT] | None = None
        self._of_bucket: Mapping[bytes, int] = {}
        self._default_n = 0
        self._placement: Mapping[bytes, Placement] = {}
        self._defaults = Placement()
        self._reserve_ms = 0.0
        """What a call needs to ask another region if its own one does not answer."""
        self._farthest_ms = 0.0
        """With several regions: how far the farthest is away."""
        self._faded_at_ms = 0.0

    def renewed(self) -> Router[NodeT]:
        """The same ring with new nodes, for another process or event loop: they have no connections yet."""
        router = Router(self.make_node, self.regions.wanted)
        view = self._view
        if view is not None:
            router.set_buckets(self._of_bucket, self._placement)
            router.install(view.ring, None, self._default_n, self._defaults)
            for address, node in router.nodes.items():
                if (known := self.nodes.get(address)) is not None:
                    node.in_doubt, node.distance_ms, node.measured = known.in_doubt, known.distance_ms, known.measured
                    node.latency_ms = known.distance_ms if known.abroad else 0.0
            router.regions.own = self.regions.own
            router.settle()
        if self.gateway is not None:
            router.gateway = self.make_node(self.gateway.address)
        return router

    def everyone(self) -> list[NodeT]:
        """The members, and the gateway if there is one."""
        return [*self.nodes.values(), *([] if self.gateway is None else [self.gateway])]

    def denied_everywhere(self) -> bool:
        """Whether all nodes refuse the client's password. If there is a gateway, no other can be reached."""
        nodes = self.nodes.values() if self.gateway is None else [self.gateway]
        return bool(nodes) and all(node.denial is not None for node in nodes)

    def use_gateway(self, gateway: NodeT | None) -> list[NodeT]:
        """From now on this is the gateway; None: a member answers, so none is needed. Gives the one to be closed."""
        before, self.gateway = self.gateway, gateway
        return [] if before is None or before is gateway or before in self.nodes.values() else [before]

    @property
    def ring(self) -> Ring | None:
        return None if self._view is None else self._view.ring

    @property
    def cluster_id(self) -> str | None:
        """The cluster of the first ring installed, for ever; None before that."""
        return None if self._view is None else self._view.ring.cluster_id

    def install(
        self, ring: Ring, source: NodeT | None = None, default_n: int = 0, defaults: Placement | None = None
    ) -> list[NodeT]:
        """Adopt `ring` from `source`; returns the nodes that are no longer members, for the caller to close.

        `default_n`: the n of buckets without properties; 0 if it is unknown, and derived from the number of members.
        `defaults`: the placement of these buckets.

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
        # Only a seed has reported these members, and its address is not one of theirs.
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
            node = known.get(member.client_address)
            if node is None:
                try:
                    node = self.make_node(member.client_address)
                except CallerError:
                    continue
                node.distance_ms = distance_ms
                node.in_doubt = unproven or (only is not None and distance_ms >= FAR_MS)
            nodes[member.client_address] = by_number[member.number] = node
            by_region[member.region if only is None else only].append(node)
        departed = [node for address, node in self.nodes.items() if address not in nodes]
        self.nodes = nodes
        self._default_n = default_n or default_properties(nodes_of_largest(ring.members)).n
        self._defaults = defaults or Placement()
        self.regions.nodes = by_region
        self._look(ring, by_number)
        return departed

    def set_buckets(self, of_bucket: Mapping[bytes, int], placement: Mapping[bytes, Placement] | None = None) -> None:
        """How many replicas the keys of some buckets have; the others have the cluster's default.

        `placement`: what else is to be known of them if there are several regions.
        """
        if self._of_bucket != of_bucket or self._placement != (placement or {}):
            self._of_bucket = dict(of_bucket)
            self._placement = placement or {}
            if self._view is not None:
                self._look(self._view.ring, self._view.by_number)

    def settle(self) -> None:
        """The distance of a region may have become known: belong to the nearest."""
        if self._view is not None and len(self.regions.nodes) > 1:
            self.regions.settle()
            self._reserve_ms, self._farthest_ms = self.regions.next_ms, self.regions.farthest_ms
            if self._view.region != self.regions.own:
                self._look(self._view.ring, self._view.by_number)

    def _look(self, ring: Ring, by_number: Mapping[int, NodeT]) -> None:
        """See `ring` from the own region."""
        self.regions.settle()
        self._reserve_ms, self._farthest_ms = self.regions.next_ms, self.regions.farthest_ms
        schemes = Schemes(self._of_bucket, self._default_n, self._placement, self._defaults, regions_of(ring))
        self._view = _View(ring, by_number, schemes, self.regions.own)

    def replicas(self, bucket: bytes, slot: int) -> tuple[NodeT, ...]:
        """The replicas that hold `slot`; every node of the region for commands that have none."""
        view = self._view
        if slot == NO_SLOT or view is None:
            return tuple(self.regions.nodes[self.regions.own])
        return view.replicas(bucket, slot)

    def choose(self, bucket: bytes, command: Command, tried: Collection[NodeT] = ()) -> NodeT | None:
        """The node to send `command` to; None: all were tried.

        Changes of a typed value go to the first replica, which the others would hand them to.
        """
        replicas = self.replicas(bucket, command.slot)
        if command.safety is Safety.ONCE and command.slot != NO_SLOT and replicas:
            first = replicas[0]
            if not first.in_doubt and first not in tried:
                return first
        return self.pick(replicas, tried)

    def pick(self, replicas: tuple[NodeT, ...], tried: Collection[NodeT] = ()) -> NodeT | None:
        """The best of `replicas`, else of all nodes (any node forwards), that is neither in doubt nor `tried`.

        Other regions come before the rest of the one whose replicas do not answer.

        If every member is in doubt, the gateway, then the member whose probe is due first. None: all those were tried.
        """
        best = None
        best_score = 0.0
        for node in replicas:
            if node.in_doubt or node in tried:
                continue
            score = (node.latency_ms + node.silent_ms) * (node.in_flight + _BALANCE)
            if best is None or score < best_score:
                best, best_score = node, score
        if best is not None:
            return best
        everyone = self.nodes.values()
        if all(node.in_doubt for node in everyone):
            if self.gateway is not None and self.gateway not in tried:
                return self.gateway
            return min((node for node in everyone if node not in tried), key=_probe_time, default=None)
        others = [node for node in everyone if not node.in_doubt and node not in tried]
        if len(self.regions.nodes) > 1 and others:
            preferred = replicas[0].abroad if replicas else -1
            ranks = [(node.abroad == preferred, node.abroad, not node.measured) for node in others]
            others = [node for node, rank in zip(others, ranks, strict=True) if rank == min(ranks)]
        return min(others, key=_score, default=None)

    def far_ms(self, bucket: bytes, command: Command) -> float:
        """How long `command` waits for other regions at the node that it is sent to."""
        view = self._view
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
        """How long to wait for `node` in the attempt after `attempts` others.

        Long enough that a healthy node's slowest replies are not given up, and never more than half of what remains
        while another node could be asked: one silent node cannot use up the deadline. Each attempt is more patient
        than the one before, for a cluster that is slow as a whole must not be asked ever more often. `far_ms`: see
        there.
        """
        if len(self.nodes) == 1:
            return remaining_ms
        if far_ms and not command.timed:
            return remaining_ms  # A change of a bucket, which cannot be sent again.
        distance_ms = node.distance_ms + far_ms
        reserve_ms = 0.0 if node.abroad else self._reserve_ms
        patience_ms = (remaining_ms - reserve_ms if remaining_ms > 2 * reserve_ms else remaining_ms) / 2
        if command.timed:
            floor_ms = max(ATTEMPT_TIMEOUT_MIN_MS, total_ms / 8) * (1 << min(attempts, 8)) + distance_ms
            usual_ms = 2 * (node.latency_ms + 4 * node.deviation_ms) - distance_ms
            wanted_ms = floor_ms if floor_ms > usual_ms else usual_ms
            if wanted_ms < patience_ms:
                return wanted_ms
        least_ms = distance_ms + ATTEMPT_TIMEOUT_MIN_MS
        if patience_ms > least_ms:
            return patience_ms
        # What would be left must be of use to another node.
        return least_ms if remaining_ms - least_ms > distance_ms else remaining_ms

    def failed(self, node: Node, failure: AttemptFailure, attempt_ms: float, now_ms: float) -> None:
        """An attempt at `node` failed: doubt it, or at least remember that it gave nothing for the time."""
        if failure.kind in NODE_IN_DOUBT:
            if not node.in_doubt:
                node.doubt(now_ms)
            self.ring_wanted = True
        if failure.kind not in (FailureKind.NOT_SENT, FailureKind.NO_ROOM, FailureKind.LOST, FailureKind.DENIED):
            node.observe(max(attempt_ms, node.latency_ms, node.distance_ms))

    def due_probes(self, now_ms: float) -> list[NodeT]:
        """Nodes in doubt that should be probed now; each is then not due again before its next backoff."""
        due = [node for node in self.nodes.values() if node.in_doubt and node.probe_at_ms <= now_ms]
        if due and self.gateway is not None and all(node.in_doubt for node in self.nodes.values()):
            chosen = min(due, key=_failures)
            chosen.doubt(now_ms)
            for node in due:
                node.probe_at_ms = chosen.probe_at_ms
            return [chosen]
        for node in due:
            node.doubt(now_ms)
        return due

    def fade(self, now_ms: float) -> None:
        """Halve the figures of nodes that were not used for a while; to be called now and then."""
        if now_ms - self._faded_at_ms < _FADE_INTERVAL_MS:
            return
        self._faded_at_ms = now_ms
        for node in self.nodes.values():
            if node.samples == 0:
                far = node.abroad or node.distance_ms >= FAR_MS
                node.latency_ms = max(node.latency_ms / 2, node.distance_ms if far else 0.0)
                node.deviation_ms /= 2
            node.samples = 0

    def next_probe_ms(self) -> float | None:
        """When the next probe is due; None if no node is in doubt."""
        return min((node.probe_at_ms for node in self.nodes.values() if node.in_doubt), default=None)


def _score(node: Node) -> float:
    return (node.latency_ms + node.silent_ms) * (node.in_flight + _BALANCE)


def _probe_time(node: Node) -> float:
    return node.probe_at_ms


def _failures(node: Node) -> int:
    return node.failures
