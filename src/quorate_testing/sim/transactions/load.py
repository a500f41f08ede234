"""Runs the clients' dialogues against the Redis front ends of a simulated cluster."""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts
from quorate_testing.sim.mixed.selecting import SelectingClient
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import (
    BUCKETS,
    CONNECTION_LOST,
    YEAR_S,
    Dialogue,
    Table,
    Words,
    in_buckets,
)
from quorate_testing.sim.transactions.features import CONTENTION
from quorate_testing.sim.transactions.pipelines import PipelineScenario
from quorate_testing.sim.transactions.scenarios import choose_scenarios
from quorate_testing.sim.transactions.sessions import Sessions


class Load(Bursts):
    """The clients of the transactions workload."""

    def __init__(
        self, cluster: Cluster, streams: Streams, trace: Trace, clients: int, features: tuple[str, ...]
    ) -> None:
        rng, table = streams.stream("transactions"), Table(lambda: cluster.loop.now_us)
        table.buckets = [BUCKETS[0], *draw_buckets(streams, BUCKETS[1:])]
        table.pad = ValueSizes(streams).pad
        self._weighted_scenarios = choose_scenarios(table, rng, features)
        if not features and streams.stream("sessions").chance(0.4):
            self._weighted_scenarios += [Sessions(table)] * 3
        self.scenarios = list(dict.fromkeys(self._weighted_scenarios))
        self._ports = RedisPorts(
            cluster, as_redis=any(isinstance(scenario, PipelineScenario) for scenario in self.scenarios)
        )
        super().__init__(cluster, streams, trace, clients, table, rng, CONTENTION in features)
        self._dialogue_count = 0
        self._key_names: dict[tuple[bytes, bytes], None] = {}
        self._key_name_list: list[tuple[bytes, bytes]] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of all keys so far. The list grows."""
        for scenario in self.scenarios:
            for key in scenario.keys:
                self._key_names.setdefault(split_name(key.encode()))
        self._key_name_list[:] = self._key_names
        return self._key_name_list

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        dialogue = rng.choice(self._weighted_scenarios).take_turn(SeededRng(rng.below(1 << 31)))
        self.names()
        self.run_dialogue(number, dialogue, done)

    def touch(self, key: str, rng: SeededRng) -> None:
        if self._issuing and not self._resting and (number := self.any_node(rng)):
            self.run_dialogue(number, self.table.command("EXPIRE", key, str(YEAR_S)), lambda _: None)

    def run_dialogue[T](self, number: int, dialogue: Dialogue[T], done: Callable[[T], None], suffix: str = "") -> None:
        """Run `dialogue` on a new connection to a node that is ready. `suffix` is added to the names of buckets."""
        connection, loop = self._ports.connect(number), self._cluster.loop
        selecting = SelectingClient(connection)
        self.turns_in_flight += 1
        self._dialogue_count += 1
        client = self._dialogue_count

        def advance(replies: Any) -> None:
            try:
                step = dialogue.send(replies)
            except StopIteration as end:
                connection.hang_up()
                self.turns_in_flight -= 1
                done(end.value)
                return
            if isinstance(step, int | float):
                loop.after_ms(step, lambda: advance(None))
                return
            self._trace_client(client, KIND_INVOKE, f"c{client} → n{number}  {_describe_pipeline(step)}")
            if _has_several_keys(step) and connection.open:
                self.on_transaction(number)
            selecting.send(in_buckets(step, self.table.buckets, suffix), answered)

        def answered(replies: list[Any]) -> None:
            self._trace_client(client, KIND_RESULT, f"n{number} → c{client}  {replies[-1]!r}")
            advance([CONNECTION_LOST if reply is UNKNOWN else reply for reply in replies])

        advance(None)


def _has_several_keys(pipeline: Sequence[Words]) -> bool:
    return len(pipeline) > 1 or (pipeline[0][0] != "WATCH" and sum(":" in word for word in pipeline[0]) > 1)


def _describe_pipeline(pipeline: Sequence[Words]) -> str:
    return " ; ".join(" ".join("…" if "\n" in word else word for word in words) for words in pipeline)
