"""Checks the order of one connection's pipelined writes, beside other writers and readers.

Each pipeline has keys of its own, and its step i writes the value i, or deletes. Rivals set the same keys to `_RIVAL`.
If the keys share a tag, a value shows how far the pipeline had come, and no later read may show less. Nor may
another key of the same MGET.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import hiredis

from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import Words
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.transactions.dialogue import YEAR_S, Table

LAST_WRITE, TAG_ORDER = "last-write", "tag-order"
"""The names of the checks."""
_RIVAL: Final = "rival"
_READ_ROUNDS_MAX: Final = 5
_MGET_SHARE: Final = 0.4

Send = Callable[[SeededRng, list[Words], Callable[[list[Any]], None]], None]
"""Sends a pipeline to any node, on a new connection."""


def _is_error(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError | Error)


class Pipeline:
    """One pipeline, its rivals and its readers."""

    def __init__(self, name: str, bucket: str, rng: SeededRng, send: Send, table: Table) -> None:
        self._rng = rng
        self._send = send
        self._table = table
        self._has_tag = rng.chance(0.6)
        prefix = f"{bucket}:{{{name}}}" if self._has_tag else f"{bucket}:{name}"
        self._strings = [f"{prefix}s{number}" for number in range(rng.choice((2, 2, 3)))]
        self._hash = f"{prefix}h"
        self._commands: list[Words] = []
        self._states: list[dict[str, str | None]] = [dict.fromkeys([*self._strings, self._hash])]
        """The values before the first step, and after each."""
        self._certain_steps = [0]
        """For each step, the last one that must be complete if its value can be read."""
        self._is_answered = False
        self.has_failed = False
        """True if any write has failed. It may have left a part, or take effect late."""
        self._draw_steps()

    def _draw_steps(self) -> None:
        rng = self._rng
        kinds = rng.choice((("SET",), ("MSET",), ("SET", "SET", "HSET"), ("SET", "MSET", "DEL", "MULTI", "HSET")))
        last_keys: list[str] = []
        for step in range(1, 4 + rng.below(5)):
            kind = rng.choice(kinds)
            count = 2 if kind in ("MSET", "MULTI") else rng.choice((1, 2)) if kind == "DEL" else 1
            keys = [self._hash] if kind == "HSET" else sorted(rng.sample(self._strings, count))
            value = None if kind == "DEL" else str(step)
            self._commands += self._commands_for(kind, keys, str(step))
            self._states.append(self._states[-1] | dict.fromkeys(keys, value))
            # Consecutive writes of the same keys may run as one.
            self._certain_steps.append(self._certain_steps[-1] if keys == last_keys else step - 1)
            last_keys = keys

    def _commands_for(self, kind: str, keys: list[str], value: str) -> list[Words]:
        if kind == "SET":
            return [("SET", keys[0], value) if self._rng.chance(0.8) else ("SETEX", keys[0], str(YEAR_S), value)]
        if kind == "HSET":
            return [("HSET", keys[0], "step", value)]
        if kind == "DEL":
            return [(self._rng.choice(("DEL", "UNLINK")), *keys)]
        if kind == "MSET":
            return [("MSET", *[word for key in keys for word in (key, value)])]
        return [("MULTI",), *[("SET", key, value) for key in keys], ("EXEC",)]

    def start(self, loop: VirtualLoop, checks_reads: bool, done: Callable[[object], None]) -> None:
        rng = self._rng

        def answered(replies: list[Any]) -> None:
            self._is_answered = True
            self._note_outcome(replies)
            done(replies)

        self._send(rng, self._commands, answered)
        if rng.chance(0.7):
            contested: list[Words] = [("SET", rng.choice(self._strings), _RIVAL)]
            for _ in range(2 + rng.below(3)):
                loop.after_ms(rng.exponential(6.0), partial(self._send, rng, contested, self._note_outcome))
        for _ in range(2 if checks_reads and self._has_tag else 0):
            loop.after_ms(rng.exponential(1.0), partial(self._watch, _READ_ROUNDS_MAX, 0, []))

    def _note_outcome(self, replies: list[Any]) -> None:
        has_failed = any(map(_is_error, replies))
        self.has_failed |= has_failed
        self._table.count("pipeline failed" if has_failed else "pipeline ok")

    def _read_of(self, key: str) -> Words:
        return ("HGET", key, "step") if key == self._hash else ("GET", key)

    def _watch(self, rounds: int, certain_step: int, seen: list[str]) -> None:
        """Read one key, or several in a pipeline or an MGET. Earlier reads have proved `certain_step` complete."""
        is_mget = self._rng.chance(_MGET_SHARE)
        if is_mget:
            keys = self._rng.sample(self._strings, len(self._strings))
        else:
            keys = self._rng.sample(list(self._states[0]), self._rng.choice((1, 3)))

        def answered(replies: list[Any]) -> None:
            step = certain_step
            if self.has_failed or any(map(_is_error, replies)):
                return
            values = replies[0] if is_mget else replies
            if is_mget:  # Each value is evidence about all others, wherever its key stands.
                step = max(step, *map(self._step_proved_by, values))
            found = list(zip(keys, values, strict=True))
            seen.append(f"{'MGET' if is_mget else 'reads'} {found}")
            for key, value in found:
                self._table.count("reads in order checked" if step else "reads before any write")
                if value != _RIVAL and all(state[key] != value for state in self._states[step:]):
                    self._table.report_violation(TAG_ORDER, f"a reader found {seen} during {self._commands}")
                    return
                step = max(step, self._step_proved_by(value))
            if rounds > 1 and not self._is_answered:
                self._watch(rounds - 1, step, seen)

        self._send(self._rng, [("MGET", *keys)] if is_mget else [self._read_of(key) for key in keys], answered)

    def _step_proved_by(self, value: str | None) -> int:
        return 0 if value is None or value == _RIVAL else self._certain_steps[int(value)]

    def check_end(self, done: Callable[[], None]) -> None:
        """Check that each key has the pipeline's last write, or a rival's. `done` is called unless a read fails."""
        last = self._states[-1]

        def answered(replies: list[Any]) -> None:
            if any(map(_is_error, replies)):
                return
            self._table.count("last writes checked")
            found = dict(zip(last, replies, strict=True))
            if any(found[key] not in (value, _RIVAL) for key, value in last.items()):
                self._table.report_violation(LAST_WRITE, f"the keys end as {found} after {self._commands}")
            done()

        self._send(self._rng, [self._read_of(key) for key in last], answered)
