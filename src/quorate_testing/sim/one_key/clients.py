"""The clients of the one-key workload.

Writers add to a hash, and collectors take all of it with HGETALL and DEL. A writer's transaction sets two fields of its
own, and increments a field that all share. Other clients draw numbers from a string, with a script that reads and then
sets it. Hashes are used only briefly, because a collector whose outcome is unknown excuses every loss in its hash.
Between these turns, clients probe the sides of partitions (`sides`).
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import NOT_DONE, RedisPorts, Words, to_model_reply
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.one_key.sides import SideProbes, side_of
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import SCRIPT, Table

ALL_OR_NOTHING: Final = "all or nothing"
COLLECTED: Final = "collected"
SERIAL_SCRIPTS: Final = "serial scripts"

BUCKET: Final = "views"
_NUMBERS_KEY: Final = f"{BUCKET}:numbers"
_NEXT_NUMBER: Final = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"
_TOTAL: Final = "total"
_HASH_US: Final = 1_500_000


class _Tally:
    """What the clients know about one hash."""

    def __init__(self) -> None:
        self.writes: dict[str, Outcome] = {}
        self.acknowledged_total = 0
        self.seen_writes: set[str] = set()
        self.seen_total = 0
        self.has_unknown_collector = False


def _outcome_of(reply: object) -> Outcome:
    return OK if not isinstance(reply, Error) else FAILED if reply is NOT_DONE else UNKNOWN


def _as_transaction(rng: SeededRng, commands: list[Words]) -> list[Words]:
    if rng.chance(0.6):
        return [["MULTI"], *commands, ["EXEC"]]
    return [["EVAL", SCRIPT, "1", commands[0][1], *[" ".join([name, "1", *rest]) for name, _, *rest in commands]]]


class OneKeyClients(Bursts):
    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        rng = streams.stream("one key")
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), rng, contends=True)
        self._ports = RedisPorts(cluster, as_redis=rng.chance(0.3))
        self._tallies: dict[str, _Tally] = {}
        self._numbers: Counter[int] = Counter()
        self._probes = SideProbes(BUCKET, self.table)
        self.uncreated = self._probes.creations()
        """The writes that the probes need, until they are acknowledged."""
        self.unread: list[str] = []
        """After `begin_audit`, the hashes and sets that have not been read yet."""

    def names(self) -> list[tuple[bytes, bytes]]:
        return [split_name(key.encode()) for key in [_NUMBERS_KEY, *self._tallies]]

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because no transaction locks keys."""

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        node = self._cluster.machines[number].node
        assert node is not None, "the node is ready"
        if probed := self._probes.take_keys(node, rng):
            for key in probed:
                self._probe(number, key, side_of(node, key), done)
            return
        key = f"{BUCKET}:{self.table.now_us() // _HASH_US}"
        self._tallies.setdefault(key, _Tally())
        turn = rng.choice((self._count, self._write, self._write, self._collect, self._draw_number))
        turn(number, rng, key, done)

    def create_probed_keys(self, rng: SeededRng) -> None:
        """Send the writes in `uncreated`, unless they are under way."""
        if self.turns_in_flight or not self.uncreated or not (number := self.any_node(rng)):
            return

        def answered(replies: list[Any]) -> None:
            sent = zip(self.uncreated, replies, strict=True)
            self.uncreated = [words for words, reply in sent if _outcome_of(reply) != OK]

        self._send("create", number, self.uncreated, answered, lambda _: None)

    def _probe(self, number: int, key: str, side: str, done: Callable[[object], None]) -> None:
        def answered(replies: list[Any]) -> None:
            self._probes.judge_reply(key, _outcome_of(replies[-1]), replies[-1])

        self._send(f"probe with {side}", number, self._probes.request(key), answered, done)

    def _count(self, number: int, rng: SeededRng, key: str, done: Callable[[object], None]) -> None:
        def answered(replies: list[Any]) -> None:
            self._tallies[key].acknowledged_total += list(map(_outcome_of, replies)).count(OK)

        self._send("count", number, [["HINCRBY", key, _TOTAL, "1"]] * rng.choice((1, 4)), answered, done)

    def _write(self, number: int, rng: SeededRng, key: str, done: Callable[[object], None]) -> None:
        name, tally = f"w{next(self.table.numbers)}", self._tallies[key]
        commands: list[Words] = [["HSET", key, f"{name}-a", "1"], ["HINCRBY", key, _TOTAL, "1"]]
        commands.append(["HINCRBY", key, f"{name}-b", "1"])

        def answered(replies: list[Any]) -> None:
            tally.writes[name] = _outcome_of(replies[-1])
            tally.acknowledged_total += tally.writes[name] == OK

        self._send("write", number, _as_transaction(rng, commands), answered, done)

    def _collect(self, number: int, rng: SeededRng, key: str, done: Callable[[object], None]) -> None:
        def answered(replies: list[Any]) -> None:
            reply = replies[-1]
            if not isinstance(reply, Error) and all(isinstance(one, (list, int)) for one in reply):
                self._observe(key, reply[0])
            elif reply is not NOT_DONE:
                self._tallies[key].has_unknown_collector = True

        self._send("collect", number, _as_transaction(rng, [["HGETALL", key], ["DEL", key]]), answered, done)

    def _draw_number(self, number: int, rng: SeededRng, key: str, done: Callable[[object], None]) -> None:
        def answered(replies: list[Any]) -> None:
            self._numbers.update([reply for reply in replies if _outcome_of(reply) == OK])

        self._send("number", number, [["EVAL", _NEXT_NUMBER, "1", _NUMBERS_KEY]] * rng.choice((1, 3)), answered, done)

    def _observe(self, key: str, flat: list[str]) -> None:
        tally, fields = self._tallies[key], dict(zip(flat[::2], flat[1::2], strict=True))
        tally.seen_total += int(fields.pop(_TOTAL, 0))
        for name in dict.fromkeys([field[:-2] for field in fields]):
            tally.seen_writes.add(name)
            if (found := (fields.get(f"{name}-a"), fields.get(f"{name}-b"))) != ("1", "1"):
                self.table.report_violation(ALL_OR_NOTHING, f"{key} has {found} of the transaction {name}")

    def _send(
        self,
        kind: str,
        number: int,
        pipeline: list[Words],
        answered: Callable[[list[Any]], None],
        done: Callable[[object], None],
    ) -> None:
        connection = self._ports.connect(number)

        def on_replies(raw: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {raw!r:.300}")
            connection.hang_up()
            self.turns_in_flight -= 1
            replies = list(map(to_model_reply, pipeline, raw, strict=False))
            self.table.count(f"{kind} {_outcome_of(replies[-1])}")
            answered(replies)
            done(replies)

        self.turns_in_flight += 1
        shown = [" ".join(words).replace(SCRIPT, "SCRIPT") for words in pipeline]
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(shown)}")
        connection.send(pipeline, on_replies)

    def begin_audit(self) -> None:
        self.unread = [*self._tallies, *self._probes.done_sets]

    def read_remains(self, rng: SeededRng) -> None:
        """Read the next key in `unread`, unless a read is under way."""
        if self.turns_in_flight or not self.unread or not (number := self.any_node(rng)):
            return
        key = self.unread[-1]
        command, judge = (
            ("HGETALL", self._observe) if key in self._tallies else ("SMEMBERS", self._probes.judge_members)
        )

        def answered(replies: list[Any]) -> None:
            if _outcome_of(replies[0]) == OK:
                judge(self.unread.pop(), replies[0])

        self._send("audit", number, [[command, key]], answered, lambda _: None)

    def judge(self) -> None:
        report = self.table.report_violation
        for key, tally in self._tallies.items():
            if done := [name for name, end in tally.writes.items() if end == FAILED and name in tally.seen_writes]:
                report(ALL_OR_NOTHING, f"{key} has had the refused transactions {done}")
            if tally.has_unknown_collector:
                continue
            self.table.count("hashes judged")
            if lost := [name for name, end in tally.writes.items() if end == OK and name not in tally.seen_writes]:
                report(COLLECTED, f"{key} has lost the transactions {lost}")
            # Without a majority, two collectors may take the same counts.
            if tally.seen_total < tally.acknowledged_total:
                report(COLLECTED, f"{key} has yielded {tally.seen_total} of {tally.acknowledged_total} counts")
        if repeated := [number for number, count in self._numbers.items() if count > 1]:
            report(SERIAL_SCRIPTS, f"several scripts have drawn the numbers {repeated}")
