"""The clients of the moves workload.

Each *token* is one value, or one member, that clients move among a few keys of its own. A read of all those keys must
find it exactly once. That holds whatever a move replies, so a bucket may refuse moves, but must not show half of one.
"""

from collections.abc import Callable
from typing import Any, Final

import hiredis

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import RedisPorts, Words
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import Table

ONE_PLACE: Final = "one place"
"""The name of the check."""
CONFLICTS_BY_BUCKET: Final = {"pairs": "siblings", "latest": "lww", "locks": "none", "ledger": "none"}
_MOVES_PER_TOKEN: Final = 6
_VALUE: Final = "v"


class Token:
    def __init__(self, keys: list[str], is_member: bool) -> None:
        self.keys = keys
        self.is_member = is_member
        self.holder = keys[0]
        """The target of the last move that has succeeded."""
        self.move_count = 0
        self.uses_consensus = all(CONFLICTS_BY_BUCKET[key.partition(":")[0]] == "none" for key in keys)

    def draw_move(self, target: str, rng: SeededRng) -> Words:
        name = rng.choice(("RENAME", "RENAMENX", "SMOVE", "SMOVE") if self.is_member else ("RENAME", "RENAMENX"))
        return (name, self.holder, target, _VALUE) if name == "SMOVE" else (name, self.holder, target)

    def draw_read(self, rng: SeededRng) -> list[Words]:
        """Return one command, or those of a MULTI, for `_count_places`."""
        together, apart = ("SUNION", "SCARD") if self.is_member else ("MGET", "GET")
        reads: list[list[Words]] = [
            [("EXISTS", *self.keys)],
            [(together, *self.keys)],
            [(apart, key) for key in self.keys],
        ]
        return rng.choice(reads)


def _count_places(reply: Any) -> int | None:
    """Return in how many keys a read has found its token, or None if it has failed."""
    parts = reply if isinstance(reply, list) else [reply]
    if any(isinstance(part, hiredis.ReplyError | Error) for part in parts):
        return None
    return sum([part if isinstance(part, int) else part is not None for part in parts])


class MoveClients(Bursts):
    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), streams.stream("moves"))
        self._ports = RedisPorts(cluster)
        self.tokens: list[Token] = []
        """The tokens whose creation was acknowledged."""
        self.checks_always_writable = False
        """True while reads of always-writable keys must see every acknowledged write."""

    def names(self) -> list[tuple[bytes, bytes]]:
        return [split_name(key.encode()) for key in (self.tokens[-1].keys if self.tokens else ["pairs:none"])]

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because no client holds a transaction open."""

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        if not self.tokens or self.tokens[-1].move_count >= _MOVES_PER_TOKEN:
            self._create_token(number, rng, done)
            return
        token = self.tokens[-1]
        self._move(token, number, rng, done)
        for _ in range(1 + rng.below(4)):
            self._cluster.loop.after_ms(rng.exponential(4.0), lambda: self._read_beside_move(token, rng))

    def _create_token(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        buckets = rng.sample(list(CONFLICTS_BY_BUCKET), rng.choice((1, 1, 2)))
        serial = next(self.table.numbers)
        keys = [f"{rng.choice(buckets)}:t{serial}k{place}" for place in range(rng.choice((2, 3)))]
        token = Token(keys, is_member=rng.chance(0.5))

        def answered(reply: Any) -> None:
            if reply in ("OK", 1):
                self.tokens.append(token)
                self.table.count("write ok")
            done(reply)

        self._send(number, [("SADD" if token.is_member else "SET", token.holder, _VALUE)], answered)

    def _move(self, token: Token, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        token.move_count += 1
        target = rng.choice([key for key in token.keys if key != token.holder])

        def answered(reply: Any) -> None:
            is_moved = reply in ("OK", 1)
            if is_moved:
                token.holder = target
            self.table.count("move ok" if is_moved else "move failed")
            done(reply)

        self._send(number, [token.draw_move(target, rng)], answered)

    def _read_beside_move(self, token: Token, rng: SeededRng) -> None:
        if (number := self.any_node(rng)) and (token.uses_consensus or self.checks_always_writable):
            self.check(token, number, rng)

    def check(self, token: Token, number: int, rng: SeededRng) -> None:
        """Read all keys of `token`, and report a violation unless exactly one has it."""
        commands = token.draw_read(rng)

        def answered(reply: Any) -> None:
            places = _count_places(reply)
            if places is not None:
                self.table.count("read ok")
                self.table.count("transactional reads" if token.uses_consensus else "always-writable reads")
            if places not in (None, 1):
                self.table.report_violation(ONE_PLACE, f"{commands} → {reply!r}")

        self._send(number, commands, answered)

    def _send(self, number: int, commands: list[Words], done: Callable[[Any], None]) -> None:
        connection = self._ports.connect(number)

        def answered(replies: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {replies[-1]!r:.200}")
            connection.hang_up()
            self.turns_in_flight -= 1
            done(replies[-1])

        self.turns_in_flight += 1
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, commands))}")
        connection.send(commands if len(commands) == 1 else [("MULTI",), *commands, ("EXEC",)], answered)
