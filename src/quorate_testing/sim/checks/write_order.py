"""Check O: of two writes one after the other, each acknowledged, the second stays.

The first may not stand beside the second, nor over it, neither in the end nor in a later answer. That is asked where
the second is to replace everything (it had no context, or its bucket keeps the last write only), where the replicas of
both must meet (W + W > N, no fallbacks), and of answers that must meet the second (R + W > N).

Besides: a write with the context of a read replaces the events that the read had shown. No answer that must meet the
write shows any of them.

Excused are writes without an operation id that have an attempt of unknown outcome, which may take effect at any time;
what was lost legitimately since the first began; and of a write with an operation id the time in which one of its nodes
may still be at it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Final

from quorate.dynamo.versions.record import Dot, Record
from quorate.values.versions.attempts import representatives
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, Violation, WriteEntry
from quorate_testing.sim.observers.observer import Observer

ATTEMPT_MAX_US: Final = 1_000_000
"""How long after it was sent a request may be carried out: the longest time limit that the clients give."""
REPEATED_AFTER_US: Final = 100_000
"""A node that hands a put on gives it to a second one after so long at the earliest: a third of the shortest limit."""
AT_THE_END_US: Final = 1 << 62


class Successors:
    """The writes of one key that were to replace everything, by when they began."""

    def __init__(self, writes: Sequence[WriteEntry], replicas: int) -> None:
        self.found = 0
        """How many there are."""
        self._lists: list[tuple[list[int], list[int]]] = []
        """By W from 1: when each write with this W at least began, and when the first of those from it on was done."""
        for w in range(1, replicas + 1):
            chosen = sorted((one.invoked_us, one.acks[0].completed_us) for one in writes if one.w >= w)
            self.found = max(self.found, len(chosen))
            done_us, earliest_us = [], 1 << 62
            for _, completed_us in reversed(chosen):
                earliest_us = min(earliest_us, completed_us)
                done_us.append(earliest_us)
            self._lists.append(([begun_us for begun_us, _ in chosen], done_us[::-1]))

    def first_done_us(self, after_us: int, w_min: int) -> float:
        """When the first write with this W at least that began after `after_us` was acknowledged."""
        begun_us, done_us = self._lists[w_min - 1]
        index = bisect_right(begun_us, after_us)
        return done_us[index] if index < len(begun_us) else inf


def check_succession(
    history: History,
    writes: Mapping[bytes, Sequence[WriteEntry]],
    observer: Observer,
    finals: Mapping[bytes, Record],
    n: int,
    last_write_wins: Callable[[bytes], bool],
    quorum_min: int = 1,
) -> tuple[list[Violation], int]:
    """The violations, and of how many shown values this was asked.

    `finals`: storage key → what stands in the end; `quorum_min`: reads and writes with a smaller r or w are promised
    nothing.
    """
    check = _Check(history, observer, n)
    for key, mine in writes.items():
        sure = [one for one in mine if one.strict and one.acks and one.w >= quorum_min]
        check.successors[key] = Successors([one for one in sure if one.context is None or last_write_wins(key)], n)
        for one in sure:
            if not one.attempts_open and (one.operation or not one.attempts_unknown):
                check.settled.update(((key, dot), one) for dot in observer.dots_of(one))
        for one in sure:
            for sibling in one.shown:
                check.replaced.setdefault((key, sibling.dot), []).append(one)
    for key, final in finals.items():
        for sibling in representatives(final.siblings):
            check.shown(key, sibling.dot, n, AT_THE_END_US, "stands in the end")
    for read in history.reads:
        if read.strict and read.r >= quorum_min:
            for sibling in read.siblings:
                text = f"was answered to a read with r={read.r} from {read.invoked_us} µs"
                check.shown(read.storage_key, sibling.dot, read.r, read.invoked_us, text)
    return check.violations, check.asked


class _Check:
    def __init__(self, history: History, observer: Observer, n: int) -> None:
        self._history = history
        self._n = n
        self.successors: dict[bytes, Successors] = {}
        self.settled: dict[tuple[bytes, Dot], WriteEntry] = {}
        self.replaced: dict[tuple[bytes, Dot], list[WriteEntry]] = {}
        """Event → the writes whose writers had been shown it."""
        self.violations: list[Violation] = []
        self.asked = 0

    def shown(self, key: bytes, dot: Dot, r: int, at_us: int, text: str) -> None:
        """`dot` was shown at `at_us` by `r` replicas: had a write replaced it by then?"""
        for second in self.replaced.get((key, dot), ()):
            stored_us = min(ack.completed_us for ack in second.acks)
            if stored_us < at_us and second.w + r > self._n and not self._lost_between(key, second.invoked_us, at_us):
                message = f"{dot} of {key!r} {text}, although write #{second.number}, whose writer had been shown it,"
                self.violations.append(Violation(Check.WRITE_ORDER, f"{message} was acknowledged at {stored_us} µs"))
                return
        write = self.settled.get((key, dot))
        if write is None or not self.successors[key].found:
            return
        self.asked += 1
        ended_us = max(ack.completed_us for ack in write.acks)
        if write.attempts_unknown or (
            write.operation and any(ack.completed_us - ack.invoked_us >= REPEATED_AFTER_US for ack in write.acks)
        ):
            ended_us += ATTEMPT_MAX_US
        w_min = max(1, self._n - min(write.w, r) + 1)
        if w_min > self._n:
            return
        done_us = self.successors[key].first_done_us(ended_us, w_min)
        # In the end everything is back. Before that, what was lost may be on a disk that is away.
        if done_us >= at_us or self._lost_between(key, write.invoked_us, done_us if at_us == AT_THE_END_US else at_us):
            return
        message = (
            f"write #{write.number} of {key!r} ({write.value!r}) {text}, although a write that began after its end"
        )
        self.violations.append(
            Violation(Check.WRITE_ORDER, f"{message} (at {ended_us} µs) was acknowledged at {done_us} µs")
        )

    def _lost_between(self, key: bytes, from_us: float, until_us: float) -> bool:
        """Was anything lost legitimately, of this key or of all?"""
        losses = [*self._history.losses_us, *self._history.key_losses_us.get(key, ())]
        return any(from_us <= loss_us <= until_us for loss_us in losses)
