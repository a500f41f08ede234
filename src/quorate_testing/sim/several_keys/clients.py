"""The clients of the several-keys workload.

Each write overwrites all keys of one group: it deletes some, and gives the others its unique value. So a group must
always show exactly one write. A group is used only briefly, because the next write would repair a wrong outcome.
Other turns send a whole pipeline of writes (`pipelines`).
"""

from collections.abc import Callable
from typing import Any, Final

import hiredis

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import UNKNOWN, RedisPorts, Words
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.several_keys.pipelines import Pipeline
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import NOT_DONE_ERROR_CODES, YEAR_S, Table

WINNER, WHOLE = "winner", "whole"
"""The names of the checks."""
CONFLICTS_BY_BUCKET: Final = {"pairs": "siblings", "latest": "lww"}
PIPELINE_BUCKETS: Final = {
    "strict-pairs": {"conflicts": "siblings", "strict": "true"},
    "strict-latest": {"conflicts": "lww", "strict": "true"},
    "agreed": {"conflicts": "none"},
}
"""Buckets without fallbacks, in which a later write wins under every fault."""
_PIPELINE_SHARE: Final = 0.5
_WRITES_PER_GROUP: Final = 3

State = tuple[str | None, ...]
"""The values of a group's keys."""


class Group:
    def __init__(self, keys: list[str]) -> None:
        self.keys = keys
        self.write_count = 0
        self.times_by_state: dict[State, list[float]] = {(None,) * len(keys): [-1, -1]}
        """When the last write of each state began, and when it was acknowledged."""
        self.is_in_doubt = False
        """True after a write with an unknown outcome, which may have left a part."""

    def may_show(self, state: State, read_us: int) -> bool:
        """True if a write has left `state`, and no later one was acknowledged before the read began."""
        if state not in self.times_by_state:
            return False
        ended_us = self.times_by_state[state][1]
        return not any(ended_us < began < ended < read_us for began, ended in self.times_by_state.values())


class SeveralKeysClients(Bursts):
    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        rng = streams.stream("several keys")
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), rng)
        self._ports = RedisPorts(cluster, as_redis=False)
        self.groups: list[Group] = []
        self.pipelines: list[Pipeline] = []
        self.checks_reads = False
        self.begin_group(rng)

    def begin_group(self, rng: SeededRng) -> None:
        buckets = rng.sample(list(CONFLICTS_BY_BUCKET), rng.choice((1, 2)))
        count = rng.choice((2, 3, 9))
        self.groups.append(Group([f"{rng.choice(buckets)}:g{len(self.groups)}k{number}" for number in range(count)]))

    def names(self) -> list[tuple[bytes, bytes]]:
        return [split_name(key.encode()) for key in self.groups[-1].keys]

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because no transaction locks keys."""

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        if rng.chance(_PIPELINE_SHARE):
            self._begin_pipeline(rng, done)
        else:
            self._race_for_group(number, rng, done)

    def _begin_pipeline(self, rng: SeededRng, done: Callable[[object], None]) -> None:
        bucket = rng.choice([*PIPELINE_BUCKETS, *(CONFLICTS_BY_BUCKET if self.checks_reads else ())])
        pipeline = Pipeline(f"p{next(self.table.numbers)}", bucket, rng, self._send_anywhere, self.table)
        self.pipelines.append(pipeline)
        pipeline.start(self._cluster.loop, self.checks_reads, done)

    def _race_for_group(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        if self.groups[-1].write_count == _WRITES_PER_GROUP:
            self.begin_group(rng)
        group = self.groups[-1]
        self._write(group, number, rng, done)
        # Let other requests meet this one.
        for _ in range(rng.below(4)):
            self._cluster.loop.after_ms(rng.exponential(3.0), lambda: self._meet(group, rng))

    def _meet(self, group: Group, rng: SeededRng) -> None:
        number = self.any_node(rng)
        if number and group.write_count < _WRITES_PER_GROUP and rng.chance(0.5):
            self._write(group, number, rng, lambda _: None)
        elif number:
            self.read(group, number, rng, lambda state, read_us: self._judge_read(group, state, read_us))

    def _judge_read(self, group: Group, state: State | None, read_us: int) -> None:
        if state is not None and self.checks_reads and not group.is_in_doubt:
            self.table.count("reads checked")
            if not group.may_show(state, read_us):
                self.table.report_violation(WHOLE, f"{group.keys} show {state}; the writes: {group.times_by_state}")

    def _write(self, group: Group, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        group.write_count += 1
        value, deleted_share = f"v{next(self.table.numbers)}", rng.choice((0.0, 0.0, 0.5, 1.0))
        state = tuple([None if rng.chance(deleted_share) else value for _ in group.keys])
        times = group.times_by_state.setdefault(state, [self.table.now_us(), 0])
        # Deleting all keys can be repeated, and then stays possible until its last repetition is replaced.
        times[1] = float("inf")
        is_repeated = not any(state)

        def answered(reply: Any) -> None:
            is_done = not isinstance(reply, hiredis.ReplyError | Error)
            group.is_in_doubt |= not is_done and (isinstance(reply, Error) or not _is_not_done(reply))
            if is_done and not is_repeated:
                times[1] = self.table.now_us()
            self.table.count("write ok" if is_done else "write failed")
            done(reply)

        self._send(number, _commands_for(group.keys, state, rng), answered)

    def read(self, group: Group, number: int, rng: SeededRng, done: Callable[[State | None, int], None]) -> None:
        """Read all keys. `done` gets their values, or None after a failure, and the time at which the read began."""
        began_us = self.table.now_us()
        commands = [("MGET", *group.keys)] if rng.chance(0.6) else [("GET", key) for key in group.keys]

        def answered(reply: Any) -> None:
            is_read = isinstance(reply, list) and not any(isinstance(one, hiredis.ReplyError) for one in reply)
            done(tuple(reply) if is_read else None, began_us)

        self._send(number, list(commands), answered)

    def _send(self, number: int, commands: list[Words], done: Callable[[Any], None]) -> None:
        pipeline = commands if len(commands) == 1 else [("MULTI",), *commands, ("EXEC",)]
        self._send_pipeline(number, pipeline, lambda replies: done(replies[-1]))

    def _send_anywhere(self, rng: SeededRng, commands: list[Words], done: Callable[[list[Any]], None]) -> None:
        if number := self.any_node(rng):
            self._send_pipeline(number, commands, done)
        else:
            done([UNKNOWN])

    def _send_pipeline(self, number: int, commands: list[Words], done: Callable[[list[Any]], None]) -> None:
        connection = self._ports.connect(number)

        def answered(replies: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {replies!r:.200}")
            connection.hang_up()
            self.turns_in_flight -= 1
            done(replies)

        self.turns_in_flight += 1
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, commands))}")
        connection.send(commands, answered)


def _is_not_done(error: hiredis.ReplyError) -> bool:
    return str(error).split()[0] in NOT_DONE_ERROR_CODES


def _commands_for(keys: list[str], state: State, rng: SeededRng) -> list[Words]:
    written = [(key, value) for key, value in zip(keys, state, strict=True) if value is not None]
    deleted = [key for key, value in zip(keys, state, strict=True) if value is None]
    commands: list[Words] = [(rng.choice(("DEL", "UNLINK")), *deleted)] if deleted else []
    if written and rng.chance(0.5):
        commands.append(("MSET", *[word for pair in written for word in pair]))
    else:
        commands += [("SETEX", key, str(YEAR_S), value) for key, value in written]
    if written and rng.chance(0.3):
        commands.append(("EXPIRE", written[0][0], str(YEAR_S)))
    return commands
