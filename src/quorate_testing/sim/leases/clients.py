"""The clients of the leases workload. They write unique values to a string and a hash, and read them in every way."""

from collections.abc import Callable
from typing import Any, Final

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import NOT_DONE, RedisPorts, Words, to_model_reply
from quorate_testing.sim.mixed.selecting import SelectingClient
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.registers.history import LINEARIZABLE, READ, WRITE, Operation
from quorate_testing.sim.registers.zones import check_zones
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import Table

CHECK_NAME: Final = "leases"


def _ways_to_read(string: str, hash: str) -> list[tuple[str, Words]]:
    """Return each way to read, with the key whose value it returns first."""
    return [
        (string, ("GET", string)),
        (string, ("MGET", string, f"{string}2")),
        (hash, ("HGET", hash, "field")),
        (hash, ("EVAL_RO", "return redis.call('HGET', KEYS[1], 'field')", "1", hash)),
    ]


class LeaseClients(Bursts):
    """Sends reads and writes, and keeps each key's history."""

    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        rng = streams.stream("leases")
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), rng)
        self._ports = RedisPorts(cluster, as_redis=rng.chance(0.5))
        self._sizes = ValueSizes(streams)
        (self.bucket,) = draw_buckets(streams, [BUCKET_REGISTERS.decode()])
        self._string = f"{self.bucket}:{{one}}string"
        self._hash = f"{self.bucket}:{{one}}hash"
        self._histories: dict[str, list[Operation]] = {self._string: [], self._hash: []}

    def names(self) -> list[tuple[bytes, bytes]]:
        return [split_name(key.encode()) for key in self._histories]

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        (self.read if rng.chance(0.6) else self.write)(number, rng, done)

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because no transaction locks keys."""

    def read(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        reads = rng.sample(_ways_to_read(self._string, self._hash), rng.choice((1, 1, 3)))
        sent_us = self.table.now_us()

        def answered(replies: list[Any]) -> None:
            for (key, _), reply in zip(reads, replies, strict=True):
                self.table.count(f"read {FAILED if isinstance(reply, Error) else OK}")
                if not isinstance(reply, Error):
                    value = reply[0] if isinstance(reply, list) else reply
                    self._histories[key].append(Operation(READ, value, sent_us, self.table.now_us(), name=f"n{number}"))
            done(replies)

        self._send(number, [words for _, words in reads], answered)

    def write(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        value = self._sizes.pad(f"v{next(self.table.numbers)}")
        words = rng.choice((["SET", self._string, value], ["HSET", self._hash, "field", value]))
        sent_us = self.table.now_us()

        def answered(replies: list[Any]) -> None:
            if isinstance(replies[0], Error):
                write = Operation(WRITE, value, sent_us, outcome=FAILED if replies[0] is NOT_DONE else UNKNOWN)
            else:
                write = Operation(WRITE, value, sent_us, self.table.now_us(), name=f"n{number}")
            self.table.count(f"write {write.outcome}")
            self._histories[words[1]].append(write)
            done(replies)

        self._send(number, [words], answered)

    def _send(self, number: int, pipeline: list[Words], done: Callable[[list[Any]], None]) -> None:
        connection = self._ports.connect(number)

        def answered(replies: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {replies!r:.200}")
            connection.hang_up()
            self.turns_in_flight -= 1
            done(list(map(to_model_reply, pipeline, replies, strict=False)))

        self.turns_in_flight += 1
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, pipeline))}")
        SelectingClient(connection).send(pipeline, answered)

    def judge(self) -> None:
        for key, history in self._histories.items():
            found = check_zones(history)
            if found.verdict != LINEARIZABLE:
                self.table.report_violation(CHECK_NAME, f"{key} is {found.verdict}: {found.explanation}")
