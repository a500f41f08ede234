"""Races of a put with writes of elements on links with random delays, and the serial orders that could explain them."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from quorate.net.messages import PeerMessage
from tests.support.clusters.redis_cluster import on_numbered_key, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import server_of
from tests.support.protocols.resp_session import Session, command

WRITES = {
    "INCR @": "GET @",
    "HINCRBY @ n 1": "HGET @ n",
    "ZINCRBY @ 1 n": "ZSCORE @ n",
    "HSET @ n 1": "HGET @ n",
    "SADD @ n": "SCARD @",
}
"""Maps each command that writes an element to the command that reads its result."""
PUTS = ["SET @ 100", "KV.PUT @ 100 OP #", "KV.DEL @ OP #", "KV.DEL @", "DEL @"]
State = tuple[str, int] | None
"""A key's state: the write command that matches its type, and the number that it holds. None if it is absent."""


def apply_command(state: State, line: str) -> tuple[State, int | str]:
    """Return the state and the reply of a single server after a command."""
    if line.startswith(("SET", "KV.PUT")):
        return ("INCR @", int(line.split()[2])), "OK"
    if line not in WRITES:
        return None, int(state is not None) if line == "DEL @" else "OK"
    if state is not None and state[0] != line:
        return state, "WRONGTYPE"
    if "INCR" not in line:
        return (line, 1), int(state is None)
    total = 1 if state is None else state[1] + 1
    return (line, total), total


@dataclass
class Call:
    line: str
    node: int
    began_ms: float
    ended_ms: float = 0
    reply: int | str = ""


def serial_results(state: State, calls: list[Call]) -> Iterator[State]:
    """The final state of each order that agrees with the replies, and with the times of the calls."""
    if not calls:
        yield state
    for call in calls:
        after, reply = apply_command(state, call.line)
        if reply == call.reply and not any(other.ended_ms < call.began_ms for other in calls):
            yield from serial_results(after, [other for other in calls if other is not call])


class RandomRaces:
    """Runs races in a healthy cluster. Each link keeps its messages in order, and delays them by up to 12 ms."""

    def __init__(self, conflicts: str, seed: int) -> None:
        self.random, self.races = Random(seed), 0
        self.free_ms: dict[tuple[int, int], float] = {}
        self.cluster = tagged_cluster(f"conflicts={conflicts}")
        self.cluster.interceptor = self._send_with_jitter
        self.servers = {node: server_of(self.cluster, node) for node in self.cluster.nodes}
        for ports in self.cluster.ports.values():
            ports.skew_ms += self.random.randrange(3_000) * (seed % 2)

    def _send_with_jitter(self, cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
        drawn_ms = cluster.world.now_ms + 1 + 11 * self.random.random() ** 3
        self.free_ms[sender, target] = max(drawn_ms, self.free_ms.get((sender, target), 0) + 0.001)
        cluster.link_ms[sender, target] = self.free_ms[sender, target] - cluster.world.now_ms
        cluster.send_on_link(sender, target, message)

    def run_clients(self, *clients: list[str]) -> list[Call]:
        """Run clients concurrently, and return their calls. Each sends its commands in sequence, to random nodes."""
        calls: list[Call] = []
        waiting: list[tuple[Call, Session, list[str]]] = []

        def send(lines: list[str]) -> None:
            if lines:
                call = Call(lines[0], self.random.choice(list(self.cluster.nodes)), self.cluster.world.now_ms + 0.0001)
                session = Session(server=self.servers[call.node])
                words = on_numbered_key(self.races, call.line).replace("#", str(self.random.getrandbits(48))).split()
                session.connection.data_received(command(*words))
                waiting.append((call, session, lines[1:]))

        for lines in clients:
            self.cluster.world.at(12 * self.random.random() ** 2, partial(send, lines))
        while len(calls) < sum(map(len, clients)):
            self.cluster.world.step()
            for call, session, rest in waiting.copy():
                if replies := session.replies():
                    waiting.remove((call, session, rest))
                    call.ended_ms, call.reply = self.cluster.world.now_ms, _normalize_reply(call.line, replies[0])
                    calls.append(call)
                    send(rest)
        return calls

    def race(self, before: list[str], puts: list[str], write: str, count: int) -> tuple[str, list[Call], State]:
        """Race `puts` with `count` writes on a new key. The verdict is "serial", "unknown" or "wrong"."""
        self.races += 1
        self.cluster.sent.clear()
        calls = self.run_clients(before) + self.run_clients(*[[put] for put in puts], [write] * count)
        self.cluster.world.run(40)
        kind = "INCR @" if self.run_clients(["GET @"])[0].reply != "WRONGTYPE" else write
        number = self.run_clients([WRITES[kind]])[0].reply
        final = (kind, int(number)) if number else None
        if any(call.reply == "UNKNOWN" for call in calls):
            return "unknown", calls, final
        return "serial" if final in serial_results(None, calls) else "wrong", calls, final

    def random_race(self, puts: int = 1) -> tuple[str, list[Call], State]:
        choice = self.random.choice
        write = choice(["INCR @"] * 3 + list(WRITES))
        before = choice([[], [write], [write] * 2] + [["SET @ 5"], ["SET @ 5", write]] * (write == "INCR @"))
        lines = [choice(PUTS).replace("100", str(100 * (at + 1))) for at in range(puts)]
        return self.race(before, lines, write, choice([1, 1, 3]))


def _normalize_reply(line: str, reply: Any) -> int | str:
    if isinstance(reply, Exception):
        return str(reply).split()[0]
    return "OK" if line.startswith(("SET", "KV.")) else int(reply or 0)
