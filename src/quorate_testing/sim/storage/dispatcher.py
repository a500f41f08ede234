"""Sends the requests of simulated clients to nodes, and records the history.

A reply reaches its client at the moment that the node sends it. If the node dies during a request, the outcome is
unknown. If it is already down, the connection is refused and the request has no effect.

Three checks run here. A node that neither dies nor pauses must reply within the request's timeout (check "reply"). An
acknowledged write must be on w nodes, as durably as the bucket requires. Hints count, unless the write was strict
(check "write-quorum"). With `durability=fsync`, no reply reports an event that no disk has synced, even if the request
only reads, or changes nothing (check "unsynced-reply").
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

import msgspec

from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import Dot, VersionVector
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeysPage, KeysRequest
from quorate.values.requests import DataWrite, PutRequest, WriteEnvelope
from quorate.values.write_encoding import flatten
from quorate_testing.sim.base.buckets import BUCKET_CHANGING, BUCKET_REGISTERS, BUCKETS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.descriptions import describe_request, describe_result
from quorate_testing.sim.base.history import History, Violation, WriteEntry
from quorate_testing.sim.base.layout import REGIONS
from quorate_testing.sim.base.loop import Process, Timer
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.checks.availability import Availability
from quorate_testing.sim.cluster.cluster import Cluster

LARGE_MIN_BYTES, LARGE_MAX_BYTES = 10_000, 60_000
LARGE_VALUE_SHARE = 0.03
"""Share of puts with a large value, in seeds that have large values."""
HOT_KEY_WEIGHTS = (8, 4, 2, 1)
"""The weights of the first keys of each bucket, if the load is skewed."""
REPLY_MARGIN_MS = 150
"""A client waits this much longer than its timeout before it reports that the node did not reply."""

_encode = msgspec.msgpack.Encoder().encode

Request = GetRequest | DataWrite | KeysRequest | ExpiryRequest
Result = GetResult | PutResult | KeysPage | ExpiryResult | Failure


class Attempt:
    """One request to one node, until it is answered, disconnected or timed out."""

    __slots__ = (
        "clock_moves",
        "done",
        "entry",
        "invoked_us",
        "node",
        "node_was_healthy",
        "number",
        "process",
        "request",
        "timeout_timer",
        "wall_ms",
    )

    def __init__(self, number: int, node: int, process: Process, request: Request, entry: WriteEntry | None) -> None:
        self.number = number
        self.node = node
        self.process = process
        self.request = request
        self.entry = entry
        self.invoked_us = 0
        self.wall_ms = 0
        """The time on the slowest wall clock when the request was sent."""
        self.clock_moves = 0
        self.timeout_timer: Timer | None = None
        self.node_was_healthy = True
        """True if the node was healthy when the request was sent. The availability check uses this."""
        self.done = False


class Caller(Protocol):
    """The part of a client that the dispatcher uses."""

    number: int
    rng: SeededRng

    def on_answer(
        self,
        attempt: Attempt | None,
        request: Request,
        entry: WriteEntry | None,
        result: Result | None,
        invoked_us: int,
    ) -> None: ...


def _hot_keys(keys: int, skewed: bool) -> list[bytes]:
    return [
        b"key%d" % number
        for number in range(keys)
        for _ in range(HOT_KEY_WEIGHTS[number] if skewed and number < len(HOT_KEY_WEIGHTS) else 1)
    ]


class Keyspace(msgspec.Struct, frozen=True, kw_only=True):
    """The keys, values and buckets that the clients use."""

    keys: int
    """Number of hot keys in each bucket."""
    cold_keys: int
    """Number of rarely used keys in each bucket."""
    skewed: bool
    """True to use the first hot keys more often."""
    large_values: bool
    """True if a few values are so large that they need a frame of their own."""
    strict_buckets: tuple[bytes, ...]
    changing: tuple[bytes, ...]
    """Buckets whose r and w change. Requests to them use the bucket's settings."""
    every_region: tuple[bytes, ...]
    """Buckets with w=each."""
    databases: tuple[bytes, ...] = ()
    """The buckets of numbered databases that clients also use."""


class Dispatcher:
    """Chooses nodes, sends requests, and passes each reply to its client."""

    def __init__(
        self, cluster: Cluster, streams: Streams, trace: Trace, keyspace: Keyspace, availability: Availability | None
    ) -> None:
        self.cluster = cluster
        self.bursts = cluster.options.batch_requests_min == 1
        """True if clients act at the same moments, and mostly use the same node."""
        self.buckets: tuple[bytes, ...] = (*BUCKETS, BUCKET_CHANGING) if keyspace.changing else BUCKETS
        self.buckets += keyspace.databases
        self.changing = keyspace.changing
        self.strict_buckets = keyspace.strict_buckets
        self.every_region = keyspace.every_region
        self._availability = availability
        self.trace = trace
        self.history = History()
        self.violations: list[Violation] = []
        self.counts: dict[str, int] = {}
        self.issuing = False
        """True while clients may send new requests."""
        self.resting = False
        """True while the clients are paused."""
        self.keys = _hot_keys(keyspace.keys, keyspace.skewed)
        """The hot keys. A key that is listed several times is used that much more often."""
        self._value_size_rng = streams.stream("workload", "sizes") if keyspace.large_values else None
        self.cold_keys = [b"cold%d" % number for number in range(keyspace.cold_keys)]
        self._pending: dict[int, dict[int, tuple[Caller, Attempt]]] = {}
        """The requests in flight, by node and attempt number."""
        self._attempt_count = 0
        cluster.on_death = self._on_process_death

    def stop(self) -> None:
        """Send no new requests, but still wait for those in flight."""
        self.issuing = False

    def pause_requests(self) -> None:
        """Send no new requests until `resume`."""
        self.resting = True

    def quorum_for(self, bucket: bytes, quorum: int) -> int:
        """Return `quorum` (an r or w). If the bucket's settings change during the run, return 0 to use those."""
        return 0 if bucket in self.changing else quorum

    def wall_time_reached(self, attempt: Attempt) -> int:
        """Return a wall time that every clock had reached during `attempt`, or 0 if a clock jumped."""
        return attempt.wall_ms if attempt.clock_moves == self.cluster.clock_moves else 0

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def region_of(self, client: int) -> str:
        """Return a client's region. A client stays there while the region has members. When a new region joins, a third
        of the clients move there."""
        if not self.cluster.layout.regions:
            return ""
        served = {one.own.region: True for one in self.cluster.machines.values() if one.served and not one.is_removed}
        wanted = [REGIONS[client % len(REGIONS)], *REGIONS[client % 2 :], *REGIONS]
        return next((region for region in wanted if region in served), REGIONS[0])

    def serving_region(self, node: int, stored_key: bytes) -> str:
        """Return the region whose replicas currently serve this key for `node`."""
        asked = self.cluster.machines[node].node
        if asked is None or not self.cluster.layout.regions:
            return ""
        partition, bucket, _ = split_storage_key(stored_key)
        replicas = asked.view.bucket(bucket).placements[partition].read_replicas
        return self.cluster.machines[replicas[0]].own.region

    def written_in(self, node: int, entry: WriteEntry, clock: VersionVector, repeated: bool) -> str:
        """Return the region whose replicas stored an acknowledged write.

        If `node` has since adopted a newer ring, it may now use another region. The dot alone does not identify the
        region either, because a retry in another region stores the first attempt's dot there.
        """
        served = self.serving_region(node, entry.storage_key)
        dots = self.cluster.observer.acked_dots(entry, clock)
        count = partial(self.cluster.copies.count, entry.storage_key, strict=entry.strict, region=served)
        if repeated and any(count(dot) >= max(1, entry.w) for dot in dots):
            return served
        regions = [self.cluster.machines[member_of(actor)].own.region for actor, _ in dots]
        return served if served in regions or not regions else regions[-1]

    def nodes_of(self, client: int) -> list[int]:
        """Return the nodes that a client may use: the members of its region, or all nodes if there are no regions."""
        machines, region = self.cluster.machines, self.region_of(client)
        if not region:
            return list(machines)
        near = [number for number, machine in machines.items() if machine.own.region == region]
        return [number for number in near if not machines[number].is_removed] or near

    def choose_node(self, client: int, rng: SeededRng) -> int:
        """Return a random node that is ready, or any node if none is."""
        machines, near = self.cluster.machines, self.nodes_of(client)
        return rng.choice([number for number in near if machines[number].ready] or near)

    def any_node(self, client: int, rng: SeededRng) -> int:
        """Return a random node for the client: usually one that is ready, but occasionally one that is not."""
        return self.choose_node(client, rng) if rng.chance(0.9) else rng.choice(self.nodes_of(client))

    @property
    def now_us(self) -> int:
        return self.cluster.loop.now_us

    def after_ms(self, delay_ms: float, callback: Callable[[], None]) -> object:
        return self.cluster.loop.after_ms(delay_ms, callback)

    def locate(self, bucket: bytes, key: bytes) -> bytes:
        return self.cluster.locate(bucket, key)

    def send(self, client: Caller, node: int, request: Request, entry: WriteEntry | None) -> None:
        """Hand `request` to `node`; the client's `on_answer` is called once, with None for a broken connection."""
        machine = self.cluster.machines[node]
        loop = self.cluster.loop
        process = machine.process
        if process is None or not machine.ready:
            client.on_answer(None, request, entry, Failure("unavailable", "connection refused"), loop.now_us)
            return
        if entry is not None and isinstance(request, PutRequest):
            request = self._with_large_value(request, entry)
        self._attempt_count += 1
        attempt = Attempt(self._attempt_count, node, process, request, entry)
        attempt.invoked_us = loop.now_us
        attempt.wall_ms, attempt.clock_moves = self.cluster.earliest_wall_ms(), self.cluster.clock_moves
        attempt.node_was_healthy = self._availability is None or self._availability.is_healthy(node)
        self._pending.setdefault(node, {})[attempt.number] = (client, attempt)
        if entry is not None:
            entry.attempts_open += 1
        self.trace.event(
            loop.now_us,
            -client.number,
            KIND_INVOKE,
            _encode(flatten(request) if isinstance(request, WriteEnvelope) else request),
            lambda: f"c{client.number} → n{node}  {describe_request(request)}",
        )

        def deliver() -> None:
            store = machine.node
            assert store is not None, "the callbacks of a dead process do not run"

            def reply(result: Result) -> None:
                self._on_reply(client, node, attempt, result)

            if isinstance(request, GetRequest):
                store.get(request, reply)
            elif isinstance(request, KeysRequest):
                store.keys(request, reply)
            elif isinstance(request, ExpiryRequest):
                store.change_expiry(request, reply)
            elif loop.now_us - attempt.invoked_us > request.timeout_ms * 1000:
                # The real server refuses late writes too, by the timestamp that the Python clients send.
                reply(Failure("unavailable", "the write was in flight for longer than its time limit"))
            else:
                store.put(request, reply)

        process.at_true_time(loop.now_us + 50 + (0 if self.bursts else client.rng.below(200)), deliver)
        patience_ms = request.timeout_ms + REPLY_MARGIN_MS
        attempt.timeout_timer = loop.after_ms(patience_ms, lambda: self._on_timeout(client, node, attempt))

    def _with_large_value(self, request: PutRequest, entry: WriteEntry) -> PutRequest:
        """Return the put, with a large value in some seeds. All attempts of a write have the same value."""
        first = not (entry.attempts_open or entry.attempts_unknown or entry.acks) and entry.value == request.value
        if (
            self._value_size_rng is not None
            and first
            and not entry.delete
            and self._value_size_rng.chance(LARGE_VALUE_SHARE)
        ):
            length = LARGE_MIN_BYTES + self._value_size_rng.below(LARGE_MAX_BYTES - LARGE_MIN_BYTES)
            entry.value = request.value.ljust(length, b".")
        return request if entry.value == request.value else msgspec.structs.replace(request, value=entry.value)

    def acknowledged(self, entry: WriteEntry, clock: VersionVector, invoked_us: int) -> None:
        """Record an acknowledgement, and check that W nodes hold the write at this moment."""
        observer = self.cluster.observer
        observer.acknowledged(entry, clock)
        dots = observer.acked_dots(entry, clock)
        if dots and not self.history.lost_since(entry.storage_key, invoked_us):
            # If the write's region has left, count its former replicas, because other regions receive the write only
            # later.
            quorum = entry.w >= self.cluster.defaults.w and entry.region in self.cluster.rings.newest.joints
            count = self.cluster.copies.count
            copies = max(count(entry.storage_key, dot, entry.strict, quorum, entry.region) for dot in dots)
            entry.acks[-1].write_replicas = max(
                count(entry.storage_key, dot, True, region=entry.region) for dot in dots
            )
            if copies + self.cluster.count_damaged_copies(entry.storage_key) < max(1, entry.w):
                message = f"write #{entry.number} of {entry.storage_key!r} is acknowledged with w={entry.w} and has"
                self.violations.append(
                    Violation(Check.WRITE_QUORUM, f"{message} {copies} durable copies of its dots {dots}")
                )
            if entry.everywhere:
                self._check_every_region(entry, dots)
            if entry.w > 1 and self.cluster.layout.has_workers:
                self._check_hosts(entry, dots)

    def _check_hosts(self, entry: WriteEntry, dots: list[Dot]) -> None:
        """Check that the write is on several hosts, if the key's replicas are all on different hosts."""
        cluster, key = self.cluster, entry.storage_key
        machines, replicas = cluster.machines, cluster.replicas(key, entry.region)
        if cluster.ring.transition is not None or cluster.count_damaged_copies(key):
            return
        hosts = {machines[member].own.host for dot in dots for member in cluster.copies.holders(key, dot)}
        if len(hosts) == 1 < len(replicas) == len({machines[replica].own.host for replica in replicas}):
            message = f"write #{entry.number} of {key!r} is acknowledged with w={entry.w}, and only {hosts} has it"
            self.violations.append(Violation(Check.WRITE_QUORUM, message))

    def _check_every_region(self, entry: WriteEntry, dots: list[Dot]) -> None:
        """Check that a majority of each region holds a write with w=each."""
        own = self.cluster.replicas(entry.storage_key, entry.region)
        for region in REGIONS[: len(self.cluster.layout.regions)]:
            copies = max(self.cluster.copies.count(entry.storage_key, dot, True, region=region) for dot in dots)
            replicas = self.cluster.replicas(entry.storage_key, region)
            damaged = self.cluster.count_damaged_copies(entry.storage_key)
            if replicas != own and copies + damaged < len(replicas) // 2 + 1:
                message = f"write #{entry.number} of {entry.storage_key!r}, from {entry.region}, is acknowledged with"
                self.violations.append(
                    Violation(Check.WRITE_QUORUM, f"{message} w=each, and {copies} of {replicas} in {region} have it")
                )

    def _on_reply(self, client: Caller, node: int, attempt: Attempt, result: Result) -> None:
        if attempt.done:
            if self._pending.get(node, {}).get(attempt.number) is None and attempt.timeout_timer is None:
                self.violations.append(Violation("reply", f"n{node} answered twice: {attempt.request}"))
            return
        self.trace.event(
            self.cluster.loop.now_us,
            -client.number,
            KIND_RESULT,
            _encode(result),
            lambda: f"n{node} → c{client.number}  {describe_result(result)}",
        )
        if attempt.timeout_timer is not None:
            attempt.timeout_timer.cancel()
            attempt.timeout_timer = None
        if (
            self._availability is not None
            and isinstance(attempt.request, WriteEnvelope)
            and isinstance(result, Failure)
        ):
            strict = attempt.request.strict or attempt.request.bucket in self.strict_buckets
            w = attempt.request.w or self.cluster.defaults.w
            if not strict:
                self.violations += self._availability.check_failure(node, w, attempt.node_was_healthy, result)
        if isinstance(result, GetResult | PutResult) and self.cluster.defaults.durability == "fsync":
            self._check_synced(attempt, result.context.clock)
        self._finish_attempt(client, node, attempt, result)

    def _check_synced(self, attempt: Attempt, clock: VersionVector) -> None:
        """Check that a power cut now would undo no event that a reply reports. Consensus has its own checks, because it
        syncs its log and not its records."""
        request = attempt.request
        assert not isinstance(request, KeysRequest)
        key = self.locate(request.bucket, request.key)
        if request.bucket == BUCKET_REGISTERS or self.history.lost_since(key, attempt.invoked_us):
            return
        if (dots := self.cluster.copies.unsynced_dots(key, clock)) and not self.cluster.count_damaged_copies(key):
            message = f"n{attempt.node} reports {dots} of {key!r}, which no disk has synced: {request}"
            self.violations.append(Violation(Check.UNSYNCED_REPLY, message))

    def _on_timeout(self, client: Caller, node: int, attempt: Attempt) -> None:
        if attempt.process.paused_until_us < attempt.invoked_us:
            message = f"n{node} did not answer within {attempt.request.timeout_ms} ms: {attempt.request}"
            self.violations.append(Violation("reply", message))
        self._finish_attempt(client, node, attempt, None)

    def _on_process_death(self, node: int) -> None:
        pending = self._pending.pop(node, {})
        for client, attempt in pending.values():
            if attempt.timeout_timer is not None:
                attempt.timeout_timer.cancel()
            self._finish_attempt(client, node, attempt, None)

    def _finish_attempt(self, client: Caller, node: int, attempt: Attempt, result: Result | None) -> None:
        attempt.done = True
        self._pending.get(node, {}).pop(attempt.number, None)
        if attempt.entry is not None:
            attempt.entry.attempts_open -= 1
        client.on_answer(attempt, attempt.request, attempt.entry, result, attempt.invoked_us)
