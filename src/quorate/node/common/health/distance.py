"""Times the round trips to other hosts, and judges whether this host is far from a majority that is close together.

A node times a round trip to a majority of its region's hosts. If that is long, it asks other hosts to do the same.
Hosts that are all far apart get similar times, and other regions do not count, so neither makes a host far.

Load must not look like distance, or a busy leader would pass its lead to the next host, and so on. So a node counts
only the time in which its own event loop was idle, while the others report their full time.

If the way to a region's majority has become much longer, the network has changed. The failure detector then gets the
new distances immediately, so that timeouts and leases fit them.

A node with work pings one host every `WATCH_INTERVAL_MS`. An idle node does not become far, and measures only
if gossip is late.

Rejected: the failure detector's latencies. They include syncs and queues, and a group's leader records none.
"""

from collections.abc import Callable
from math import ceil, inf
from typing import Final, NamedTuple

from quorate.base.feature_level import LEVEL_0_18
from quorate.base.ports import Cancellable
from quorate.dynamo.gossip.answers import Answers, answers, answers_until, serve_questions
from quorate.dynamo.gossip.failure_detector import MOVED_MS
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.ring.buckets import majority
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.messages import NEVER_MS, DistanceProbe, DistanceReply

FAR_MS: Final = 15.0
"""A host with a shorter round trip to the majority is never far."""
FARTHER_FACTOR: Final = 4.0
"""A far host needs this many times as long as another host to reach a majority."""
RECOVERY_FACTOR: Final = 1.5
"""To stop being far, a host must be this much nearer than the limits above."""
CONFIRMATIONS: Final = 4
"""The result changes only after this many comparisons in a row."""
CONFIRMATION_INTERVAL_MS: Final = 250.0
WATCH_INTERVAL_MS: Final = 2_000.0
DISTANT_INTERVAL_MS: Final = 5_000.0
"""The pause after a comparison that has changed nothing, although the round trip was long."""
IDLE_INTERVAL_MS: Final = 15_000.0
"""An idle, far host checks this often whether it still is far."""
_WITNESSES: Final = 2
_PING_TIMEOUT_MS: Final = 2_000.0
_TICK_MS: Final = 5.0
_LATE_TICK_MS: Final = 1.5 * _TICK_MS
_CONGESTED_BYTES: Final = 64 * 1024


class _RoundTrip(NamedTuple):
    elapsed_ms: float
    """Infinite if too few hosts have answered."""
    idle_ms: float
    """A lower bound of the network's share."""
    answered_ms: dict[int, float]
    """The time of each member that has answered, nearest first."""


class Distance(Component):
    """Runs the background task `host-distance`. It calls `on_change` when `is_far` has changed."""

    def __init__(self, node: NodeContext, on_change: Callable[[], None]) -> None:
        super().__init__(node)
        self._on_change = on_change
        self.is_far = False
        self.round_trip_ms = 0.0
        """The round trip to a majority, in the last comparison that found this host far."""
        self._contrary_results = 0
        self._requests_seen: object = None
        self._writes_seen = node.ports.engine.write_count()
        self._intervals_with_writes = 0
        self._measured_ms = -inf
        self._watches = 0
        self._late_hosts: set[str | None] = set()
        """The hosts whose last gossip was late."""
        self._late_regions: dict[str | None, None] = {}
        """The regions in which a host's gossip has become late since the last check."""
        self._task = node.ports.tasks.add("host-distance", self._check, WATCH_INTERVAL_MS)
        serve_questions(node.peers, DistanceProbe, self._answer_probe)

    def suspect(self) -> None:
        """Measure at the next check, even if this node is idle."""
        self._requests_seen = None

    def on_gossip(self, member: int, late_ms: float) -> None:
        """Measure now if the link to `member` seems to have become much longer."""
        host = self._view.hosts.get(member)
        if 2 * late_ms < self._peers.detector.distance_ms(member) + MOVED_MS:
            self._late_hosts.discard(host)
        elif host not in self._late_hosts:
            self._late_hosts.add(host)
            self._late_regions[self._view.region_of.get(member, self._view.region)] = None
            self._task.hurry()

    async def _check(self) -> float:
        late_regions, self._late_regions = self._late_regions, {}
        for region in late_regions:
            await self._time_majority(region)
        if not self._contrary_results and not await self._is_measurement_due():
            return WATCH_INTERVAL_MS
        own = await self._time_majority(self._view.region)
        is_far = await self._compare(own)
        self._measured_ms = self._ports.clock.monotonic_ms()
        if is_far:
            self.round_trip_ms = own.elapsed_ms
        self._contrary_results = 0 if is_far == self.is_far else self._contrary_results + 1
        if self._contrary_results == CONFIRMATIONS:
            self._contrary_results = 0
            self.is_far = is_far
            self._on_change()
        if self._contrary_results:
            return CONFIRMATION_INTERVAL_MS
        return DISTANT_INTERVAL_MS if FAR_MS <= own.elapsed_ms < inf else WATCH_INTERVAL_MS

    def _has_had_work(self) -> bool:
        """True after requests, or after writes in two intervals in a row. An idle node's upkeep writes now and then."""
        writes, requests = self._ports.engine.write_count(), self._load.measures.requests()
        self._intervals_with_writes = 0 if writes == self._writes_seen else self._intervals_with_writes + 1
        has_had_requests = requests != self._requests_seen
        self._writes_seen, self._requests_seen = writes, requests
        return has_had_requests or self._intervals_with_writes > 1

    async def _is_measurement_due(self) -> bool:
        is_idle = not self._has_had_work()
        if self.is_far:
            return not is_idle or await self._has_come_nearer()
        return not is_idle and (await self._time_next_host()).idle_ms >= FAR_MS

    async def _has_come_nearer(self) -> bool:
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms < self._measured_ms + IDLE_INTERVAL_MS:
            return False
        self._measured_ms = now_ms
        return (await self._time_next_host()).elapsed_ms * RECOVERY_FACTOR < self.round_trip_ms

    async def _compare(self, own: _RoundTrip) -> bool:
        """Return True if this comparison finds the host far. The doubt that load causes favours the present result."""
        own_ms = own.elapsed_ms * RECOVERY_FACTOR if self.is_far else own.idle_ms
        answered, region = list(own.answered_ms), self._view.region
        if own.elapsed_ms == inf or own_ms < FAR_MS or self._view.level < LEVEL_0_18:
            return False
        others = self._other_hosts(region)
        if not self.is_far and (len(others) < self._majority(region) or self._is_congested(answered)):
            return False
        # The nearest hosts may be far from the majority too, so ask the last that was needed, and one more.
        witnesses = [answered[-1], *[member for member in others if member not in answered]][:_WITNESSES]
        found = await answers(self._peers, witnesses, DistanceProbe, _PING_TIMEOUT_MS)
        return any(own_ms > FARTHER_FACTOR * reply.round_trip_ms for reply in found.values())

    def _is_congested(self, members: list[int]) -> bool:
        return any(self._ports.transport.waiting_bytes(member) >= _CONGESTED_BYTES for member in members)

    async def _answer_probe(self, probe: DistanceProbe) -> DistanceReply:
        own = await self._time_majority(self._view.region)
        return DistanceReply(probe.id, ceil(min(own.elapsed_ms, NEVER_MS)))

    def _hosts_in(self, region: str | None) -> dict[int, str]:
        view = self._view
        return {one: host for one, host in view.hosts.items() if view.region_of.get(one, view.region) == region}

    def _majority(self, region: str | None) -> int:
        return majority(len(set(self._hosts_in(region).values())))

    def _other_hosts(self, region: str | None) -> list[int]:
        """Return one connected member of each other host in `region`."""
        peers, hosts = self._peers, self._hosts_in(region)
        return list({hosts[one]: one for one in hosts if peers.connected(one) and not peers.shares_host(one)}.values())

    async def _time_next_host(self) -> _RoundTrip:
        members = self._other_hosts(self._view.region)
        self._watches += 1
        return await self._time_pings([members[self._watches % len(members)]] if members else [], 1)

    async def _time_majority(self, region: str | None) -> _RoundTrip:
        """Time the round trip to a majority of the hosts in `region`, and report a long one to the failure detector."""
        needed = self._majority(region) - (region == self._view.region)
        found = await self._time_pings(self._other_hosts(region), needed)
        if found.idle_ms >= MOVED_MS and found.elapsed_ms < inf and not self._is_congested(list(found.answered_ms)):
            hosts = self._hosts_in(region)
            took_ms = {hosts.get(member): took_ms for member, took_ms in found.answered_ms.items()}
            for member, host in hosts.items():
                if not self._peers.shares_host(member):
                    # A host that has yet to answer is at least as far as the majority.
                    self._peers.detector.raise_distance(member, took_ms.get(host, found.elapsed_ms))
        return found

    async def _time_pings(self, members: list[int], needed: int) -> _RoundTrip:
        """Ping `members`, and time the first `needed` answers."""
        clock, scheduler = self._ports.clock, self._ports.scheduler
        ticks = 0
        began_ms = ticked_ms = clock.monotonic_ms()
        answered_ms: dict[int, float] = {}
        timer: Cancellable

        def tick() -> None:
            """Count the ticks that are on time. A busy event loop runs them late."""
            nonlocal ticks, timer, ticked_ms
            ticks += clock.monotonic_ms() - ticked_ms < _LATE_TICK_MS
            ticked_ms = clock.monotonic_ms()
            timer = scheduler.call_later(_TICK_MS, tick)

        def note_answers(found: Answers) -> bool:
            for member in found:
                answered_ms.setdefault(member, clock.monotonic_ms() - began_ms)
            return len(found) >= needed

        timer = scheduler.call_later(_TICK_MS, tick)
        try:
            found = await answers_until(self._ports, self._peers, members, Probe, _PING_TIMEOUT_MS, note_answers)
        finally:
            timer.cancel()
        elapsed_ms = clock.monotonic_ms() - began_ms if note_answers(found) else inf
        return _RoundTrip(elapsed_ms, ticks * _TICK_MS, answered_ms)
