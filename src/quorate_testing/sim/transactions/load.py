"""Runs the clients' dialogues against the Redis front ends of a simulated cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

from quorate.core.keyspace import split_name
from quorate_testing.sim.cluster import Cluster
from quorate_testing.sim.faults.scene import Stakes
from quorate_testing.sim.history import History
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts
from quorate_testing.sim.random_streams import SeededRng, Streams
from quorate_testing.sim.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.transactions.dialogue import LOST, YEAR_S, Dialogue, Table, Words, in_buckets
from quorate_testing.sim.transactions.games import choose_games

T = TypeVar("T")

CLIENTS_MIN, CLIENTS_MAX = 3, 8
TURNS_PER_S: Final = 16
"""Of all clients together, on average. They come in bursts, so that few transactions meet often."""
BURSTS_MS: Final = (150.0, 600.0, 1_500.0)
PATIENCE_MS: Final = 2_000
"""A client that has waited so long goes on with another connection, and still notes the reply."""
OVERDUE_MAX: Final = 4
"""For each client."""


class Load:
    """All clients."""

    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        """`clients`: 0 lets the seed choose."""
        self._cluster = cluster
        self._trace = trace
        self._ports = RedisPorts(cluster)
        self._rng = rng = streams.stream("transactions")
        self.table = Table(lambda: cluster.loop.now_us)
        self._turns = choose_games(self.table, rng)
        self.games = list(dict.fromkeys(self._turns))
        drawn = CLIENTS_MIN + rng.below(CLIENTS_MAX - CLIENTS_MIN + 1)
        self._clients = [streams.stream("client", number) for number in range(clients or drawn)]
        self._burst_ms = rng.choice(BURSTS_MS)
        self._spread_ms = rng.choice((0.5, 3.0, 15.0))
        self._dialogues = 0
        self._issuing = self._resting = False
        self._names: dict[tuple[bytes, bytes], None] = {}
        self._listed: list[tuple[bytes, bytes]] = []
        self.under_way = 0
        self.on_transaction: Callable[[int], None] = lambda number: None
        """Called with the node to which a client is sending a request on several keys."""

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of all keys so far. The list grows."""
        for game in self.games:
            for key in game.keys:
                self._names.setdefault(split_name(key.encode()))
        self._listed[:] = self._names
        return self._listed

    def stakes(self) -> Stakes:
        return Stakes(History(), dict, self.names(), lambda rng: rng.choice(self.names()))

    def start(self) -> None:
        self._issuing = True
        for rng in self._clients:
            self._think(rng)

    def stop(self) -> None:
        self._issuing = False

    def rest(self) -> None:
        self._resting = True

    def resume(self) -> None:
        self._resting = False

    def quiet(self) -> bool:
        return self._resting and not self.under_way

    def _think(self, rng: SeededRng) -> None:
        """Wait for the next turn of this burst, or for the next burst."""
        turns_per_burst = TURNS_PER_S * self._burst_ms / 1000 / len(self._clients)
        wait_ms = rng.exponential(self._spread_ms)
        if not rng.chance(1 - 1 / max(1.0, turns_per_burst)):
            bursts = int(rng.random() + 1 / min(1.0, turns_per_burst)) - 1
            wait_ms += self._burst_ms * (1 + bursts) - self._cluster.loop.now_us / 1000 % self._burst_ms
        self._cluster.loop.after_ms(wait_ms, lambda: self._take_turn(rng))

    def _take_turn(self, rng: SeededRng) -> None:
        if not self._issuing:
            return
        number = self.any_node(rng)
        if self._resting or not number or self.under_way >= OVERDUE_MAX * len(self._clients):
            self._cluster.loop.after_ms(self._burst_ms, lambda: self._think(rng))
            return

        def go_on(_: object = None) -> None:
            if patience.callback is not None:
                patience.cancel()
                self._think(rng)

        patience = self._cluster.loop.after_ms(PATIENCE_MS, lambda: self._think(rng))
        dialogue = rng.choice(self._turns).turn(SeededRng(rng.below(1 << 31)))
        self.names()
        self.converse(number, dialogue, go_on)

    def touch(self, key: str, rng: SeededRng) -> None:
        """Write a key without changing its value. That aborts a transaction which holds it for too long."""
        if self._issuing and not self._resting and (number := self.any_node(rng)):
            self.converse(number, self.table.command("EXPIRE", key, str(YEAR_S)), lambda _: None)

    def any_node(self, rng: SeededRng) -> int:
        """One that is ready; 0 if there is none."""
        return rng.choice([number for number, machine in self._cluster.machines.items() if machine.ready] or [0])

    def converse(self, number: int, dialogue: Dialogue[T], done: Callable[[T], None], suffix: str = "") -> None:
        """Run `dialogue` on a new connection to a node that is ready. `suffix` is added to the names of buckets."""
        connection, loop = self._ports.connect(number), self._cluster.loop
        self.under_way += 1
        self._dialogues += 1
        client = self._dialogues

        def advance(replies: Any) -> None:
            try:
                step = dialogue.send(replies)
            except StopIteration as end:
                connection.hang_up()
                self.under_way -= 1
                done(end.value)
                return
            if isinstance(step, int | float):
                loop.after_ms(step, lambda: advance(None))
                return
            self._tell(client, KIND_INVOKE, f"c{client} → n{number}  {_told(step)}")
            if _has_several_keys(step) and connection.open:
                self.on_transaction(number)
            connection.send(in_buckets(step, suffix), answered)

        def answered(replies: list[Any]) -> None:
            self._tell(client, KIND_RESULT, f"n{number} → c{client}  {replies[-1]!r}")
            advance([LOST if reply is UNKNOWN else reply for reply in replies])

        advance(None)

    def _tell(self, client: int, kind: int, line: str) -> None:
        self._trace.event(self._cluster.loop.now_us, -client, kind, line.encode(), lambda: line)


def _has_several_keys(pipeline: Sequence[Words]) -> bool:
    return len(pipeline) > 1 or (pipeline[0][0] != "WATCH" and sum(":" in word for word in pipeline[0]) > 1)


def _told(pipeline: Sequence[Words]) -> str:
    return " ; ".join(" ".join("…" if "\n" in word else word for word in words) for words in pipeline)
