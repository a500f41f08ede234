"""Who has acknowledged a put, and is it decided? (SOSP 2007, §4.5)

Pure: replies in, a verdict out; the coordinator does what the verdict says. A verdict other than WAIT is given once.

*A steady ring*: W of the nodes that were asked make the put.

*Two sides*, while a plan moves the partition (`ring/joint.py`): W of each are needed, of each its own W where the plan
changes that. Each node that is asked has a *home*: itself, or the one whose fallback it is; what it acknowledges
counts for every side of that home, so for both if the home is a replica before and after. As in a steady ring, it is
copies on distinct nodes that count: a slow home and its fallback are two.

Where a home of one side is gone and every possible fallback is a home of the other side (three nodes, a fourth
that joins, and one of the two is down), that side *borrows*: a copy that counts only for the other side counts for it,
one for each home that is gone and has its hint somewhere. These are still copies on W distinct nodes, with hints on
their way to those that lack it, which is what a sloppy quorum is; a strict put borrows nothing.

Invariants: `acknowledged + len(awaited) + len(failed)` is the number of nodes asked; a put fails as soon as those that
may still answer cannot make up W, of one side if there are two, and not before.
Rejected: counting replies without names. A duplicate ack (a retried frame) must not count twice, and an error has to
say which replicas did not answer. One set of counters for both cases: nearly all puts are of the first kind, and pay
for nothing else.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

WAIT: Final = 0
SUCCEED: Final = 1
FAIL: Final = 2


class PutTally:
    """Acks of one put. `awaited` are the replicas that have not answered yet, this node included."""

    __slots__ = ("acknowledged", "awaited", "decided", "failed", "joint", "needed")

    def __init__(self, needed: int, coordinator: int, others: tuple[int, ...]) -> None:
        assert needed >= 1
        self.needed = needed
        self.awaited = [coordinator, *others]
        self.acknowledged = 0
        self.failed: list[int] = []
        self.decided = False
        self.joint: JointPutTally | None = None
        """Set it if there are two sides: then that decides."""

    def on_acknowledged(self, member: int) -> int:
        """`member` holds the value durably. SUCCEED when that makes W."""
        if member not in self.awaited:
            return WAIT
        self.awaited.remove(member)
        self.acknowledged += 1
        if self.joint is not None:
            return self._by_sides(self.joint.on_acknowledged(member))
        if self.acknowledged == self.needed and not self.decided:
            self.decided = True
            return SUCCEED
        return WAIT

    def on_failed(self, member: int) -> int:
        """`member` refused or cannot be reached. FAIL when W can no longer be made."""
        if member not in self.awaited:
            return WAIT
        self.awaited.remove(member)
        self.failed.append(member)
        if self.joint is not None:
            return self._by_sides(self.joint.on_failed(member))
        if not self.decided and self.acknowledged + len(self.awaited) < self.needed:
            self.decided = True
            return FAIL
        return WAIT

    def await_also(self, member: int, home: int) -> None:
        """`member` was asked to be the fallback of `home`, which is slow or gone (sloppy quorum, §4.6)."""
        assert member not in self.awaited
        self.awaited.append(member)
        if self.joint is not None:
            self.joint.await_also(member, home)

    def lend(self, home: int) -> int:
        """`home` is gone, and no fallback is left for it: with two sides, its own may borrow."""
        if self.joint is None or home in self.joint.gone:
            return WAIT
        return self._by_sides(self.joint.lend(home))

    def _by_sides(self, verdict: int) -> int:
        self.decided = self.decided or verdict != WAIT
        return verdict

    def on_deadline(self) -> int:
        """Time is up: whoever has not answered counts as failed."""
        if self.decided:
            return WAIT
        self.decided = True
        if self.joint is not None:
            self.joint.decided = True
        return FAIL

    def missing(self) -> list[int]:
        """Replicas that did not acknowledge, for the error message."""
        return self.failed + self.awaited


class JointPutTally:
    """What the two sides have. `awaited` (node → home) are the nodes that have not answered yet, this one included."""

    __slots__ = ("acknowledged", "awaited", "borrowed", "decided", "elsewhere", "gone", "needed", "sides")

    def __init__(
        self,
        needed: Sequence[int],
        sides: Sequence[Sequence[int]],
        asked: Mapping[int, int],
        gone: Sequence[int] = (),
    ) -> None:
        """`needed`: by side. `gone`: homes without a fallback, whose hints are kept."""
        assert len(needed) == len(sides) and min(needed) >= 1
        self.needed = needed
        self.sides = sides
        self.awaited = dict(asked)
        self.acknowledged = [0] * len(sides)
        self.elsewhere = [0] * len(sides)
        """For each side: copies that are for homes of the other side alone."""
        self.borrowed = [sum(home in side for home in gone) for side in sides]
        """For each side: how many of those it may count."""
        self.gone = list(gone)
        """Homes without a fallback."""
        self.decided = False

    def on_acknowledged(self, member: int) -> int:
        """`member` holds the value durably. SUCCEED when that makes W of every side."""
        home = self.awaited.pop(member, None)
        if home is None:
            return WAIT
        for index, side in enumerate(self.sides):
            counts = home in side
            self.acknowledged[index] += counts
            self.elsewhere[index] += not counts and home != 0
        return self._judged()

    def lend(self, home: int) -> int:
        """`home` is gone, and no fallback is left for it. SUCCEED if what there is makes W of every side now."""
        self.gone.append(home)
        for index, side in enumerate(self.sides):
            self.borrowed[index] += home in side
        return self._judged()

    def _judged(self) -> int:
        if self.decided or not all(self._makes(index, ()) for index in range(len(self.sides))):
            return WAIT
        self.decided = True
        return SUCCEED

    def _makes(self, index: int, write_replicas: Iterable[int]) -> bool:
        """Would this side have W if nodes acknowledged for `write_replicas` as well?"""
        side = self.sides[index]
        counting, other = self.acknowledged[index], self.elsewhere[index]
        for home in write_replicas:
            counting += home in side
            other += home not in side and home != 0
        return counting + min(self.borrowed[index], other) >= self.needed[index]

    def on_failed(self, member: int) -> int:
        """`member` refused or cannot be reached. FAIL when some side can no longer make up W."""
        if self.awaited.pop(member, None) is None:
            return WAIT
        if self.decided or self.possible():
            return WAIT
        self.decided = True
        return FAIL

    def await_also(self, member: int, home: int) -> None:
        """`member` was asked to be the fallback of `home`, which is slow or gone (sloppy quorum, SOSP 2007, §4.6)."""
        assert member not in self.awaited
        self.awaited[member] = home

    def possible(self) -> bool:
        """May every side still get its W? If not at the start, nothing need be sent."""
        return all(self._makes(index, self.awaited.values()) for index in range(len(self.sides)))
