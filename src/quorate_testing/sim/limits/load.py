"""The clients and the operator of the limits workload.

Clients alternately fill and empty three buckets. In between they rest, and the operator sets a limit near the present
size. A replica that has missed one tide thus counts far too much or too little.
"""

from collections.abc import Callable
from itertools import cycle
from typing import Any, Final

from quorate.base.keyspace import split_name
from quorate.metadata.size_limits import ALL_DATABASES, size_limits
from quorate_testing.sim.base.buckets import BUCKET_CHANGING, BUCKET_LAST_WRITE_WINS, BUCKET_REGISTERS
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.limits.judge import Judge
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts
from quorate_testing.sim.mixed.selecting import SelectingClient
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import YEAR_S, Table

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
        self._sizes = ValueSizes(streams, LIMIT_BYTES_MIN)
        # The faults know the first two buckets by name.
        self.buckets = [*BUCKETS[:2], *draw_buckets(streams, BUCKETS[2:])]
        # Without hints for the other buckets, nothing tells a returning replica that it is behind.
        self._used_buckets = self.buckets[:1] if self._rng.chance(0.4) else self.buckets
        self.on_drain: Callable[[float], None] = lambda duration_ms: None
        self.judge = Judge(cluster, self.table)
        cluster.on_own_delete = self.judge.on_delete

    def names(self) -> list[tuple[bytes, bytes]]:
        return [(bucket.encode(), b"%d" % number) for bucket in self.buckets for number in range(KEYS_PER_BUCKET)]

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
        bucket = rng.choice(self._used_buckets) if rng.chance(0.35) else ""
        used_bytes = self.judge.size_bytes(bucket.encode() or ALL_DATABASES)
        size = max(LIMIT_BYTES_MIN, int(used_bytes / rng.choice(FULLNESS))) if self._tide == REST else 0
        if bucket:
            return f"KV.BUCKET {bucket} max_size={size} when_full={rng.choice(('evict', 'refuse'))}"
        return f"CONFIG SET maxmemory {size} maxmemory-policy {rng.choice(POLICIES)} evict-now yes"

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        self.send(number, [self._command(rng) for _ in range(1 if self._tide == REST else COMMANDS_PER_TURN)], done)

    def _command(self, rng: SeededRng) -> str:
        bucket = rng.choice(self._used_buckets)
        number = 1 + rng.below(KEYS_PER_BUCKET - 1)
        key = f"{bucket}:{number}"
        value = self._sizes.pad("x" * (300 + rng.below(700)))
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
        SelectingClient(connection).send(commands, answered)


def is_oom(reply: object) -> bool:
    return isinstance(reply, Exception) and str(reply).startswith("OOM")
