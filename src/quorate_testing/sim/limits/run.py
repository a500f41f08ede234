"""One run of the limits workload.

Clients alternately fill and empty three buckets. In between they rest, and the operator sets a limit near the present
size. A replica that has missed one tide thus counts far too much or too little.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import cycle
from typing import Any, Final

from quorate.base.keyspace import split_name
from quorate.metadata.size_limits import ALL_DATABASES, size_limits
from quorate_testing.sim.base.buckets import BUCKET_CHANGING, BUCKET_LAST_WRITE_WINS, BUCKET_REGISTERS
from quorate_testing.sim.base.fault_kinds import ONE_DOWN
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.limits.judge import Judge
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import YEAR_S, Table
from quorate_testing.sim.transactions.phases import Phases

BUCKETS: Final = tuple(one.decode() for one in (BUCKET_REGISTERS, BUCKET_CHANGING, BUCKET_LAST_WRITE_WINS))
KEYS_PER_BUCKET: Final = 30
COMMANDS_PER_TURN: Final = 4
POLICIES: Final = ("noeviction", "allkeys-lru", "allkeys-random", "volatile-lru", "volatile-ttl")
FULLNESS: Final = (0.7, 0.8, 0.94, 0.94, 1.1, 2.0)
"""The present size, as a share of a new limit."""
LIMIT_BYTES_MIN: Final = 8_000
TIDE_MS: Final = (700.0, 2_500.0)
FILL, DRAIN, REST = "fill", "drain", "rest"


class LimitLoad(Bursts):
    """The clients and the operator of the limits workload."""

    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        self._rng = streams.stream("limits")
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), self._rng)
        self._ports = RedisPorts(cluster, as_redis=self._rng.chance(0.5))
        self._tides = cycle((FILL, REST, DRAIN, REST))
        self._tide = REST
        # Without hints for the other buckets, nothing tells a returning replica that it is behind.
        self._buckets = BUCKETS[:1] if self._rng.chance(0.4) else BUCKETS
        self.on_drain: Callable[[float], None] = lambda duration_ms: None
        self.judge = Judge(cluster, self.table)
        cluster.on_own_delete = self.judge.on_delete

    def names(self) -> list[tuple[bytes, bytes]]:
        return [(bucket.encode(), b"%d" % number) for bucket in BUCKETS for number in range(KEYS_PER_BUCKET)]

    def workload_data(self) -> WorkloadData:
        registers = [name for name in self.names() if name[0] == BUCKET_REGISTERS]
        return super().workload_data()._replace(register_names=registers)

    def start(self) -> None:
        super().start()
        self.judge.sample_regularly()
        self._turn_tide()

    def _turn_tide(self) -> None:
        if self._issuing:
            self._tide = next(self._tides)
            duration_ms = self._rng.uniform(*TIDE_MS)
            if self._tide == DRAIN:
                self.on_drain(duration_ms)
            number = self.any_node(self._rng)
            if number and not self._resting and (self._tide == REST or self._rng.chance(0.5)):
                self.send(number, [self._limit_change()], lambda replies: None)
            self._cluster.loop.after_ms(duration_ms, self._turn_tide)

    def _limit_change(self) -> str:
        """Set a limit while the clients rest, and otherwise remove one."""
        rng = self._rng
        bucket = rng.choice(self._buckets) if rng.chance(0.35) else ""
        used_bytes = self.judge.size_bytes(bucket.encode() or ALL_DATABASES)
        size = max(LIMIT_BYTES_MIN, int(used_bytes / rng.choice(FULLNESS))) if self._tide == REST else 0
        if bucket:
            return f"KV.BUCKET {bucket} max_size={size} when_full={rng.choice(('evict', 'refuse'))}"
        return f"CONFIG SET maxmemory {size} maxmemory-policy {rng.choice(POLICIES)}"

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        self.send(number, [self._command(rng) for _ in range(1 if self._tide == REST else COMMANDS_PER_TURN)], done)

    def _command(self, rng: SeededRng) -> str:
        bucket = rng.choice(self._buckets)
        number = 1 + rng.below(KEYS_PER_BUCKET - 1)
        key = f"{bucket}:{number}"
        value = "x" * (300 + rng.below(700))
        if self._tide == REST:
            return rng.choice((f"SET {bucket}:0 probe", f"EXISTS {key}", f"EXPIRE {key} {YEAR_S}"))
        if self._tide == DRAIN:
            return rng.choice((f"DEL {key}", f"DEL {key}", f"PEXPIRE {key} 50", f"SET {key} small"))
        if number % 4 == 0:
            return f"HSET {key} {rng.below(3)} {value}"
        return f"SET {key} {value} {rng.choice(('', 'PX 3000', f'EX {YEAR_S}', f'EX {YEAR_S}'))}"

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because no transaction locks keys."""

    def send(self, number: int, lines: list[str], done: Callable[[list[Any]], None]) -> None:
        """Send a pipeline to a node that is ready, and have its refusals judged."""
        node = self._cluster.machines[number].node
        assert node is not None
        connection = self._ports.connect(number)
        commands = [line.split() for line in lines]
        limits = size_limits(node.view.metadata)
        sent_us = self._cluster.loop.now_us

        def answered(replies: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {replies!r:.200}")
            for words, reply in zip(commands, replies, strict=True):
                self.table.count(f"command {'failed' if reply is UNKNOWN or isinstance(reply, Exception) else 'ok'}")
                if is_oom(reply):
                    bucket = split_name(words[1].encode())[0]
                    self.judge.on_refusal(limits + size_limits(node.view.metadata), bucket, sent_us)
            connection.hang_up()
            self.turns_in_flight -= 1
            done(replies)

        self.turns_in_flight += 1
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(line[:64] for line in lines)}")
        connection.send(commands, answered)


def is_oom(reply: object) -> bool:
    return isinstance(reply, Exception) and str(reply).startswith("OOM")


class LimitSimulation(Phases[LimitLoad]):
    """One run of the limits workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript, LimitLoad)

    def boot(self) -> None:
        self.cluster.upgrades = False
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._operator.raise_level()  # Below the highest level, members cannot compare their bytes.
        self._await_operator_requests()
        for bucket, conflicts in zip(BUCKETS, ("none", "siblings", "lww"), strict=True):
            self._operator.set_bucket(bucket, conflicts=conflicts, **self.cluster.placement_of(bucket))
            self._await_operator_requests()

    def _schedule(self) -> None:
        if ONE_DOWN in self._faults.enabled:
            self._faults.leave_out(ONE_DOWN)
            self.load.on_drain = self._miss_tide

    def _miss_tide(self, duration_ms: float) -> None:
        """Stop a node until the clients have deleted their keys, and the next limit is set."""
        scene = self._faults.scene
        fault = scene.fault_named(f"t{next(self.load.table.numbers)}")
        if fault is not None and not self._faults.skipping and (victim := scene.victim(fault.rng)):
            self.cluster.stop(victim)
            scene.trace_action(fault, ONE_DOWN, f"stopped n{victim} for a tide")
            scene.undo_later(duration_ms + fault.rng.uniform(0, 500), lambda: self._faults.processes.start(victim))

    def _heal(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )

    def _run_checks(self) -> None:
        """Check that limits still act, because a cluster that ignored them would satisfy the judge."""
        for bucket in BUCKETS:
            self._repeat(f"KV.BUCKET {bucket} max_size=0 when_full=default")
        self._repeat("CONFIG SET maxmemory 0")
        for bucket in BUCKETS:
            self._repeat(f"SET {bucket}:1 {'x' * LIMIT_BYTES_MIN}")
        self._repeat(f"CONFIG SET maxmemory {LIMIT_BYTES_MIN} maxmemory-policy noeviction")
        self._repeat(f"SET {BUCKETS[0]}:0 probe", is_oom)
        self._repeat("CONFIG SET maxmemory-policy allkeys-lru")
        self.wait(lambda: self.load.judge.size_bytes(ALL_DATABASES) < 1.1 * LIMIT_BYTES_MIN, "the cache did not shrink")
        self._repeat("CONFIG SET maxmemory 0")

    def _repeat(
        self, line: str, is_wanted: Callable[[object], bool] = lambda reply: not isinstance(reply, Exception)
    ) -> None:
        replies: list[Any] = []

        def has_succeeded() -> bool:
            if any(reply is not UNKNOWN and is_wanted(reply) for reply in replies):
                return True
            if not self.load.turns_in_flight and (number := self.load.any_node(self._rng)):
                self.load.send(number, [line], replies.extend)
            return False

        self.wait(has_succeeded, f"a healthy cluster never gave the expected reply to {line[:64]}")
