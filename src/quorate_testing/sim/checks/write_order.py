"""The write-order check: of two sequential acknowledged writes, the second survives.

The first must not appear beside or instead of the second, in the final record or in a later reply. This applies if the
second replaces everything (it has no context, or the bucket is last-write-wins), the two write quorums overlap (W + W >
N, no fallbacks), and the read overlaps the second write (R + W > N).

Also, a write with the context of a read replaces the events that the read returned. No read that overlaps the write's
quorum may return them.

There are three exemptions. A write without an operation id that has an attempt of unknown outcome may take effect at
any time. A permitted fault may have destroyed data since the first write began. And a write with an operation id may
still be in progress on one of its nodes.
"""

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
"""A request can take effect up to this long after it was sent, because that is the clients' longest timeout."""
RETRY_DELAY_MIN_US: Final = 100_000
"""The minimum time before a forwarded put is retried at another node: a third of the shortest timeout."""
END_OF_RUN_US: Final = 1 << 62


class ReplacingWrites:
    """The writes of one key that replace all its values, ordered by their start."""

    def __init__(self, writes: Sequence[WriteEntry], replicas: int) -> None:
        self.found = 0
        """Number of writes that replace all values of the key."""
        self._times_by_quorum: list[tuple[list[int], list[int]]] = []
        """Entry W - 1 has two parallel lists for the writes with at least that W: their sorted start times, and for
        each start time, the earliest acknowledgement of a write that began then or later.
        """
        for w in range(1, replicas + 1):
            chosen = sorted((one.invoked_us, one.acks[0].completed_us) for one in writes if one.w >= w)
            self.found = max(self.found, len(chosen))
            done_us, earliest_us = [], 1 << 62
            for _, completed_us in reversed(chosen):
                earliest_us = min(earliest_us, completed_us)
                done_us.append(earliest_us)
            self._times_by_quorum.append(([begun_us for begun_us, _ in chosen], done_us[::-1]))

    def earliest_acknowledgement_us(self, after_us: int, w_min: int) -> float:
        """Return the earliest acknowledgement among the writes with at least this W that began after `after_us`."""
        begun_us, done_us = self._times_by_quorum[w_min - 1]
        index = bisect_right(begun_us, after_us)
        return done_us[index] if index < len(begun_us) else inf


def check_write_order(
    history: History,
    writes: Mapping[bytes, Sequence[WriteEntry]],
    observer: Observer,
    finals: Mapping[bytes, Record],
    n: int,
    last_write_wins: Callable[[bytes], bool],
    quorum_min: int = 1,
) -> tuple[list[Violation], int]:
    """Return the violations of write order, and the number of returned values that were checked.

    `finals` has the final record of each key. Reads and writes with an r or w below `quorum_min` are exempt.
    """
    check = _WriteOrderCheck(history, observer, n)
    for key, mine in writes.items():
        sure = [one for one in mine if one.strict and one.acks and one.w >= quorum_min]
        check.replacing_writes_by_key[key] = ReplacingWrites(
            [one for one in sure if one.context is None or last_write_wins(key)], n
        )
        for one in sure:
            if not one.attempts_open and (one.operation or not one.attempts_unknown):
                check.writes_by_dot.update(((key, dot), one) for dot in observer.dots_of(one))
        for one in sure:
            for sibling in one.shown:
                check.replaced.setdefault((key, sibling.dot), []).append(one)
    for key, final in finals.items():
        for sibling in representatives(final.siblings):
            check.check_returned(key, sibling.dot, n, END_OF_RUN_US, "is still present at the end")
    for read in history.reads:
        if read.strict and read.r >= quorum_min:
            for sibling in read.siblings:
                text = f"was returned by a read with r={read.r} from {read.invoked_us} µs"
                check.check_returned(read.storage_key, sibling.dot, read.r, read.invoked_us, text)
    return check.violations, check.values_checked


class _WriteOrderCheck:
    def __init__(self, history: History, observer: Observer, n: int) -> None:
        self._history = history
        self._n = n
        self.replacing_writes_by_key: dict[bytes, ReplacingWrites] = {}
        self.writes_by_dot: dict[tuple[bytes, Dot], WriteEntry] = {}
        self.replaced: dict[tuple[bytes, Dot], list[WriteEntry]] = {}
        """For each (storage key, dot), the writes that replace that event because their clients had read it."""
        self.violations: list[Violation] = []
        self.values_checked = 0

    def check_returned(self, key: bytes, dot: Dot, r: int, at_us: int, text: str) -> None:
        """Check that no write had replaced `dot` when `r` replicas returned it at `at_us`."""
        for second in self.replaced.get((key, dot), ()):
            stored_us = min(ack.completed_us for ack in second.acks)
            if stored_us < at_us and second.w + r > self._n and not self._lost_between(key, second.invoked_us, at_us):
                message = f"{dot} of {key!r} {text}, although write #{second.number}, whose writer had been shown it,"
                self.violations.append(Violation(Check.WRITE_ORDER, f"{message} was acknowledged at {stored_us} µs"))
                return
        write = self.writes_by_dot.get((key, dot))
        if write is None or not self.replacing_writes_by_key[key].found:
            return
        self.values_checked += 1
        ended_us = max(ack.completed_us for ack in write.acks)
        if write.attempts_unknown or (
            write.operation and any(ack.completed_us - ack.invoked_us >= RETRY_DELAY_MIN_US for ack in write.acks)
        ):
            ended_us += ATTEMPT_MAX_US
        w_min = max(1, self._n - min(write.w, r) + 1)
        if w_min > self._n:
            return
        done_us = self.replacing_writes_by_key[key].earliest_acknowledgement_us(ended_us, w_min)
        # All disks are back at the end of a run. Before that, a lost write may be on a disk that is offline.
        if done_us >= at_us or self._lost_between(key, write.invoked_us, done_us if at_us == END_OF_RUN_US else at_us):
            return
        message = (
            f"write #{write.number} of {key!r} ({write.value!r}) {text}, although a write that began after its end"
        )
        self.violations.append(
            Violation(Check.WRITE_ORDER, f"{message} (at {ended_us} µs) was acknowledged at {done_us} µs")
        )

    def _lost_between(self, key: bytes, from_us: float, until_us: float) -> bool:
        """True if a fault was allowed to destroy this key, or all keys, in this interval."""
        losses = [*self._history.losses_us, *self._history.key_losses_us.get(key, ())]
        return any(from_us <= loss_us <= until_us for loss_us in losses)
