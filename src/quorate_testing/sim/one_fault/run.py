"""One run of the one-fault workload: a new cluster with its defaults, and one faulty host after another.

The next fault begins once every worker reports that it is ready, as in a rolling restart. Each fault counts as one of
the run's seconds, or one long fault would fill the run.
"""

import traceback
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from quorate.base import steps
from quorate.base.limits import (
    CLOCK_CHECK_INTERVAL_MS,
    COMMAND_WAIT_MS_MAX,
    PEER_PING_INTERVAL_MS,
    PEER_SILENCE_TIMEOUT_MS,
)
from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.net.waits import together
from quorate.node.available.combined_writes import IN_FLIGHT_MAX
from quorate.node.common.health.syncs import HUNG_SYNC_MS
from quorate_testing.sim.base.fault_kinds import HUNG_DISK, SLOW_DISK
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.founding import new_metadata, with_defaults
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_members
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_FAULT, KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.swarm import has_bursts
from quorate_testing.sim.faults.hardware import SLOW_SYNCS_MS
from quorate_testing.sim.mixed.operator import Operator, Stuck
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts, Words, to_model_reply
from quorate_testing.sim.network.network import Pair
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.one_fault.clients import (
    CONFLICTS,
    FAULTS,
    FLAP_MAX_MS,
    LOSS_PERCENTS,
    SHAPES,
    Clients,
    Exchange,
    Key,
)

CLIENTS_DEFAULT: Final = 10
PARTITIONS: Final = 32
WAIT_LIMIT_MS: Final = 180_000
_FAULT_COST_MS: Final = 1_000
_THINKING_MS: Final = 200.0
_CROWD_SIZE: Final = IN_FLIGHT_MAX + 4
_RETRANSMIT_MS: Final = 200.0
"""TCP resends a lost packet after this long, and then doubles the delay."""
_PACKET_INTERVAL_MS: Final = 100.0
_LOSS_MAX_MS: Final = 8_000
"""Clients stay busy while a link is bad, so a longer fault would fill the run."""


class JudgingClients(Protocol):
    """Clients that check their own replies."""

    is_stopping: bool
    counts: Counter[str]
    violations: list[Violation]

    async def run_client(self, rng: SeededRng) -> None: ...

    def check_availability(self) -> None: ...


class OneFaultSimulation:
    """One run, built from its seed. It is also the `World` of its clients."""

    fault_kinds: tuple[str, ...] = (*FAULTS, SLOW_DISK, HUNG_DISK)

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.options = options
        self.loop = VirtualLoop()
        self.trace = Trace(transcript)
        self.observer = Observer(judges=False)
        streams = Streams(seed)
        self._rng = streams.stream("one fault")
        shape = (1,) * max(3, options.nodes) if options.nodes else self._rng.choice(SHAPES)
        as_redis = self._rng.chance(0.25)
        members = make_members(sum(shape), Layout(workers=shape))
        hosts = [member.host for member in members]
        self._hosts = [[one.number for one in members if one.host == host] for host in dict.fromkeys(hosts)]
        metadata = new_metadata(CLUSTER_ID, members, PARTITIONS, as_redis)
        if options.durability:
            metadata = with_defaults(metadata, durability=options.durability)
        self.cluster = Cluster(
            nodes=len(members),
            defaults=metadata.buckets.properties(DEFAULTS),
            loop=self.loop,
            streams=streams,
            trace=self.trace,
            observer=self.observer,
            metadata=metadata,
            options=NodeOptions(clock_check_interval_ms=CLOCK_CHECK_INTERVAL_MS),
            level=options.level,
        )
        self._ports = RedisPorts(self.cluster, as_redis)
        self._clients: JudgingClients = Clients(self, as_redis)
        self._has_crowds = has_bursts(streams, options)
        self._faulty: list[int] = []
        self._unreachable: list[int] = []
        """The workers that clients cannot reach, although they run."""
        self._changed_ms = 0.0
        self._next_change_ms = 0.0
        """When a fault last began or ended, and when one will next."""
        self._faults: Counter[str] = Counter()
        self._violations: list[Violation] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        return []

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self._clients.violations + self._violations

    def run(self) -> Outcome:
        try:
            self._boot()
            self._run_clients()
        except Stuck as stuck:
            self._violations.append(Violation("heal", str(stuck)))
        except Exception:
            self._violations.append(Violation("exception", traceback.format_exc(-4)))
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations=dict(sorted(self._clients.counts.items())),
            faults=dict(sorted(self._faults.items())),
            violations=self.all_violations(),
            reached=self.cluster.counters(),
            nodes=len(self.cluster.machines),
        )

    def _boot(self) -> None:
        for link in self.cluster.network.links.values():
            link.set_delay(self._rng.choice((0.05, 0.05, 0.5, 3.0)), 0.2)
        for number in self.cluster.machines:
            self.cluster.start(number)
        operator = Operator(self.cluster)
        for conflicts in CONFLICTS:
            self._wait(self._is_ready, "the cluster did not start")
            operator.set_bucket(conflicts, conflicts=conflicts)
            self._wait(lambda: not operator.pending and self._is_ready(), "a bucket was not created")

    def _run_clients(self) -> None:
        rng = self._rng
        count = self.options.clients or CLIENTS_DEFAULT
        ended: list[None] = []
        self._changed_ms = self.now_ms()
        for number in range(count):
            steps.run(self._clients.run_client(self.cluster.streams.stream("client", number)), ended.append)
        kinds = [kind for kind in self.fault_kinds if kind in self.options.faults]
        ends_ms = self.now_ms() + 1000 * self.options.seconds
        while self.now_ms() < ends_ms:
            self._advance_to_change(rng.uniform(200, 1_500))
            if kinds:
                began_ms = self.now_ms()
                self._faulty = rng.choice(self._hosts)
                self._inject(rng.choice(kinds), self._faulty, fault_length_ms(rng))
                self._wait(self._is_ready, "a host did not recover")
                self._faulty = []
                ends_ms += self.now_ms() - began_ms - _FAULT_COST_MS
        self._advance_to_change(1_500)
        self._clients.is_stopping = True
        self._wait(lambda: len(ended) == count, "a request was never answered")
        self._clients.check_availability()

    # --- Faults ---

    def _inject(self, kind: str, workers: list[int], length_ms: int) -> None:
        if kind in ("loss", "flap"):
            length_ms = round(self._rng.uniform(0.1, 1) * _LOSS_MAX_MS)
        self._faults[kind] += 1
        self._note(KIND_FAULT, f"FAULT {kind} of {workers} for {length_ms} ms")
        if kind == "pause":
            self._pause(workers, length_ms)
        elif kind in (SLOW_DISK, HUNG_DISK):
            self._stall_disks(kind, workers, length_ms)
        elif kind == "isolate":
            self._cut_off(workers, length_ms)
        elif kind in ("loss", "flap"):
            disturb = self._lose_packets if kind == "loss" else self._flap
            disturb(self._links_of(workers), self.now_ms() + length_ms)
        else:
            stop = {"kill": self.cluster.kill, "wipe": self.cluster.wipe, "restart": self._stop_cleanly}[kind]
            for number in workers:
                stop(number)
            self._wait(lambda: not any(self.cluster.machines[one].up for one in workers), "a worker did not stop")
            self._advance_to_change(length_ms)
            self._unreachable = []
            for number in workers:
                self.cluster.start(number)

    def _pause(self, workers: list[int], length_ms: int) -> None:
        until_us = self.loop.now_us + 1000 * length_ms
        for number in workers:
            process = self.cluster.machines[number].process
            assert process is not None
            process.pause(until_us)
            self.cluster.network.process_paused(number, until_us)
        self._advance_to_change(length_ms)

    def _stall_disks(self, kind: str, workers: list[int], length_ms: int) -> None:
        disks = [self.cluster.machines[number].disk for number in workers]
        mean_ms = self._rng.choice(SLOW_SYNCS_MS)
        for disk in disks:
            if kind == HUNG_DISK:
                disk.hang()
            else:
                disk.sync_mean_ms = mean_ms
        # Clients are busiest at each change, and the nodes change their roles in the midst of this fault.
        ends_ms = self.now_ms() + length_ms
        while self.now_ms() < ends_ms:
            self._advance_to_change(min(ends_ms - self.now_ms() + 1, self._rng.uniform(0.5, 1.5) * HUNG_SYNC_MS))
        for disk in disks:
            disk.recover()

    def _links_of(self, workers: list[int]) -> list[Pair]:
        return [pair for pair in self.cluster.network.links if (pair[0] in workers) != (pair[1] in workers)]

    def _cut_off(self, workers: list[int], length_ms: int) -> None:
        links = self._links_of(workers)
        self._cut(links, length_ms)
        self._wait_until_open(links)

    def _cut(self, links: list[Pair], length_ms: int) -> None:
        network = self.cluster.network
        for pair in links:
            if not network.links[pair].blocked:
                network.block(*pair)
                self.loop.after_ms(self._draw_silence_ms(length_ms), partial(network.unblock, *pair))
        self._advance_to_change(length_ms)

    def _flap(self, links: list[Pair], ends_ms: float) -> None:
        while self.now_ms() < ends_ms:
            self._cut(links, fault_length_ms(self._rng, FLAP_MAX_MS))
            self._advance_to_change(fault_length_ms(self._rng, FLAP_MAX_MS))
        self._wait_until_open(links)

    def _lose_packets(self, links: list[Pair], ends_ms: float) -> None:
        """Stall each direction of each link on its own, as TCP does until it has resent a lost packet."""
        network, rng = self.cluster.network, self._rng
        share = rng.choice(LOSS_PERCENTS) / 100

        def stall_later(pair: Pair) -> None:
            delay_ms = rng.exponential(_PACKET_INTERVAL_MS * (1 - share) / share)
            if self.now_ms() + delay_ms < ends_ms:
                self.loop.after_ms(delay_ms, partial(stall, pair))

        def stall(pair: Pair) -> None:
            network.block(*pair)
            silence_ms = _RETRANSMIT_MS
            # A packet or its acknowledgement may be lost.
            while silence_ms < PEER_SILENCE_TIMEOUT_MS and not rng.chance((1 - share) ** 2):
                silence_ms += silence_ms + _RETRANSMIT_MS
            self.loop.after_ms(silence_ms, partial(resume, pair))

        def resume(pair: Pair) -> None:
            network.unblock(*pair)
            stall_later(pair)

        for pair in links:
            stall_later(pair)
        while self.now_ms() < ends_ms:
            self._advance_to_change(rng.uniform(1, 3) * _THINKING_MS)
        self._wait_until_open(links)

    def _wait_until_open(self, links: list[Pair]) -> None:
        self._wait(lambda: not any(self.cluster.network.links[pair].blocked for pair in links), "a cut did not end")

    def _draw_silence_ms(self, cut_ms: int) -> float:
        """Draw when a connection resumes: at TCP's first retransmission after the cut."""
        if cut_ms > PEER_SILENCE_TIMEOUT_MS or self._rng.chance(0.3):
            return cut_ms  # It was closed, or idle.
        sent_ms = self._rng.uniform(0, min(cut_ms, PEER_PING_INTERVAL_MS))
        return next(sent_ms + after_ms for after_ms in (200, 600, 1_400, 3_000) if sent_ms + after_ms >= cut_ms)

    def _stop_cleanly(self, number: int) -> None:
        node = self.cluster.machines[number].node
        assert node is not None

        def stop(_: None) -> None:
            self.loop.after_ms(1, partial(self.cluster.stop, number))

        self._unreachable = self._faulty
        node.orderly_stop.announce(stop)

    def _is_ready(self) -> bool:
        cluster = self.cluster
        nodes = [cluster.machines[number].node for number in cluster.awaited_members()]
        is_whole = cluster.whole() and cluster.ring.transition is None
        return is_whole and all(
            node is not None and not (node.peers.unusable() or node.unready_reason()) for node in nodes
        )

    def _advance_to_change(self, duration_ms: float) -> None:
        self._next_change_ms = self.now_ms() + duration_ms
        self.loop.run_until(int(1000 * self._next_change_ms))
        self._changed_ms = self.now_ms()

    def _wait(self, condition: Callable[[], bool], problem: str) -> None:
        ends_ms = self.now_ms() + WAIT_LIMIT_MS
        while not condition():
            if self.now_ms() > ends_ms:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + 20_000)

    def _note(self, kind: int, text: str) -> None:
        self.trace.event(self.loop.now_us, 0, kind, text.encode(), lambda: text)

    # --- The clients' world ---

    def now_ms(self) -> float:
        return self.loop.now_us / 1000

    async def sleep(self, delay_ms: float) -> None:
        def start(resume: Callable[[None], None]) -> None:
            self.loop.after_ms(delay_ms, partial(resume, None))

        await steps.Wait(start)

    async def think(self, rng: SeededRng) -> None:
        """Spend the run's work where bugs are: clients are busiest just when a fault begins or ends."""
        ends_ms = self.now_ms() + rng.exponential(_THINKING_MS + self.now_ms() - self._changed_ms)
        lead_ms = rng.uniform(0, 8)
        while not self._clients.is_stopping and (left_ms := ends_ms - self.now_ms()) > 0.01:
            if 0 < (until_change_ms := self._next_change_ms - lead_ms - self.now_ms()) < left_ms:
                await self.sleep(until_change_ms)
                return
            await self.sleep(min(left_ms, _THINKING_MS))

    async def send(self, rng: SeededRng, database: int, pipeline: list[Words]) -> Exchange:
        # Few requests go to a host in the midst of its fault, or all clients would soon wait there.
        is_avoided = self.now_ms() < self._next_change_ms - _THINKING_MS and rng.chance(0.9)
        avoided = self._faulty if is_avoided else self._unreachable
        number = rng.choice(
            [one.number for one in self.cluster.machines.values() if one.ready and one.number not in avoided]
        )
        was_healthy = number not in self._faulty
        self._note(KIND_INVOKE, f"n{number} ← {' ; '.join([' '.join(words)[:60] for words in pipeline])}")
        if self._has_crowds and len(pipeline) == 1 and pipeline[0][0] in ("SET", "DEL") and rng.chance(0.5):
            replies = [await self._send_as_crowd(rng, number, database, pipeline[0])]
        else:
            replies = await self._exchange(number, database, pipeline)
        if number in self._unreachable:
            replies = [UNKNOWN] * len(pipeline)
        self._note(KIND_RESULT, f"n{number} → {replies!r:.300}")
        return Exchange(f"n{number}", was_healthy and number not in self._faulty, replies)

    async def _exchange(self, number: int, database: int, pipeline: list[Words], delay_ms: float = 0.0) -> list[Any]:
        connection = self._ports.connect(number)
        if delay_ms:
            await self.sleep(delay_ms)
        send = partial(connection.send, [("SELECT", str(database)), *pipeline], timeout_ms=4 * COMMAND_WAIT_MS_MAX)
        replies = (await steps.Wait[list[Any]](send))[1:]
        connection.hang_up()
        return replies

    async def _send_as_crowd(self, rng: SeededRng, number: int, database: int, words: Words) -> Any:
        """Send a SET or DEL on many connections, so that the node combines them. Together they act as one command."""
        spread_ms = rng.choice((0.1, 0.1, 5.0))
        crowd = [self._exchange(number, database, [words], rng.uniform(0, spread_ms)) for _ in range(_CROWD_SIZE)]
        replies = [one[0] for one in await together([steps.Wait[list[Any]](partial(steps.run, one)) for one in crowd])]
        by_outcome = {to_model_reply(words, reply): reply for reply in replies}
        return next((by_outcome[one] for one in (UNKNOWN, "OK", 1, 0) if one in by_outcome), replies[0])

    async def right_reply(self, key: Key, words: Words) -> Any:
        return key.model.reply_to(words)
