"""Decides which seconds a history can restore, and from which files. This module does no IO.

A node's history consists of *segments*, each with the changes between two of its marks (`node.admin.history.marks`).
A *run* is a series of marks without a restart, a backup or a jump of the clock in between. Its *opening* segment has
the changes since the last mark of the run before it:

    run A   base ─ 100-160 ─ 160-171
                                    ╲ opening of B at 190
    run B                            190-220      280-340

This node can restore 101 to 171, and 191 to 220. It was down in between, and the segment 220-280 was lost. So 280-340
is useless, and the node is missing until its next *base*: its part of a backup.

If the opening is *idle*, that is, it has no writes, the store at 171 also stands for 172 to 190. So a clean restart
leaves no gap.

A second is *covered* if the nodes that can restore it have every acknowledged write, by the rules of `coverage`.
Only, a node that is receiving hints counts. Its sender deletes a hint after the delivery, so one of them has it.
A second is *usable* if it is covered for all but fragile buckets.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from quorate.interface.backups.coverage import (
    Replication,
    WriteRule,
    fragile_rules,
    straddles_conversion,
    uncovered_partitions,
    uncovered_rules,
)

SEGMENT_S: Final = 60
"""The nodes upload their changes whenever the time is a multiple of this."""
OVERDUE_S: Final = 300
"""A history is overdue if its latest second is this old. The alert in deploy/alerts.yaml has the same limit."""


def utc_text(second: int) -> str:
    """Write a second as `restore --to` accepts it."""
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Position(msgspec.Struct, frozen=True, array_like=True):
    """One mark of one node."""

    run: int
    second: int


EMPTY_STORE: Final = Position(0, 0)
"""The position before a store's first write. A history that begins there needs no base."""


class Base(msgspec.Struct, frozen=True):
    """Places a node's part of a backup in its history."""

    run: int
    first_s: int
    """The part has all writes before this mark."""
    last_s: int
    """The node's latest mark when the part was copied. The part has no write after the next mark."""


class Standing(msgspec.Struct, frozen=True):
    """What decides how much a node's store counts towards covering a second. It is not encrypted."""

    history: int
    number: int
    replication: Replication
    unfilled: list[int]
    is_stale: bool
    """True if the store was set back to a snapshot, and may still hold keys that were deleted since."""


class Description(msgspec.Struct, frozen=True):
    """What all seconds of a segment have in common."""

    run: int
    origin: Position | None
    """In the opening segment of a run, the mark that it follows. Otherwise None."""
    standing: Standing
    key_id: str = ""
    is_idle: bool | msgspec.UnsetType = msgspec.UNSET
    """Set in an opening segment that has no writes."""


class Segment(NamedTuple):
    """The changes after the mark `after_s`, up to the mark `last_s`. In an opening segment, the two are equal."""

    after_s: int
    last_s: int
    description: Description
    name: str = ""

    @property
    def is_opening(self) -> bool:
        return self.description.origin is not None

    @property
    def follows_s(self) -> int:
        """The mark after which its changes were made."""
        origin = self.description.origin
        return self.after_s if origin is None else origin.second

    def first_second_with(self, mark_s: int) -> int:
        """Return the first second that has its changes up to `mark_s`. A run's first mark stands for no second."""
        return mark_s + 1 if self.is_opening else mark_s


class Span(msgspec.Struct, frozen=True):
    """Consecutive seconds that one node can restore, including both ends."""

    first_s: int
    last_s: int
    run: int
    standing: Standing


class Route(NamedTuple):
    """The way to a node's store at some second: start from `base`, or from an empty store, and apply `segments`."""

    base: Base | None
    segments: list[Segment]


class NodeHistory:
    """The segments and bases of one node. Segments may overlap, because a shipper that crashes repeats its work."""

    def __init__(self, segments: Iterable[Segment], bases: Iterable[Base]) -> None:
        self._bases = {base.run: base for base in bases}
        self._openings: dict[int, Segment] = {}
        self._stretches: dict[int, list[list[Segment]]] = {}
        """For each run, its series of segments without a gap."""
        self._sequels: dict[Position, Segment] = {}
        """The first opening that follows each mark. A later one comes from a store that was set back."""
        for segment in sorted(segments, key=lambda one: (one.after_s, -one.last_s)):
            run, origin = segment.description.run, segment.description.origin
            if origin is not None:
                self._openings[run] = segment
                self._sequels.setdefault(origin, segment)
                continue
            stretches = self._stretches.setdefault(run, [])
            if not stretches or segment.after_s > stretches[-1][-1].last_s:
                stretches.append([segment])
            elif segment.last_s > stretches[-1][-1].last_s:
                stretches[-1].append(segment)

    def route(self, position: Position) -> Route | None:
        """Return the shortest route to a second of a run, or None if a gap is in the way."""
        for stretch in self._stretches.get(position.run, ()):
            if stretch[-1].last_s < position.second <= self._idle_until_s(stretch[-1]):
                position = Position(position.run, stretch[-1].last_s)
        segments: list[Segment] = []
        for _ in range(len(self._openings) + 1):
            run, second = position.run, position.second
            stretch = next((one for one in self._stretches.get(run, ()) if _reaches(one, second)), [])
            start_s = stretch[0].after_s if stretch else second
            before = [one for one in stretch if one.after_s < second]
            # A base may have writes after its last mark, which is harmless if a later run follows.
            base = self._bases.get(run)
            if base is not None and start_s <= base.first_s and base.last_s < second + bool(segments):
                return Route(base, before + segments)
            opening = self._openings.get(run)
            if opening is None or opening.last_s != start_s:
                return None
            assert opening.description.origin is not None
            segments, position = [opening, *before, *segments], opening.description.origin
            if position == EMPTY_STORE:
                return Route(None, segments)
        return None

    def _idle_until_s(self, last: Segment) -> int:
        """Return the last second in which the store still was as at the end of the segment `last`."""
        sequel = self._sequels.get(Position(last.description.run, last.last_s))
        return max(last.last_s, sequel.last_s) if sequel is not None and sequel.description.is_idle else last.last_s

    def holes(self) -> list[tuple[int, int]]:
        """Return the first and last second of each range that is missing within a run, so the node was not down."""
        pairs = (pair for stretches in self._stretches.values() for pair in pairwise(stretches))
        return [(before[-1].last_s + 1, after[0].after_s) for before, after in pairs]

    def spans(self) -> list[Span]:
        """Return the seconds that this node can restore, the earliest first."""
        spans: list[Span] = []
        for run, stretches in self._stretches.items():
            for stretch in stretches:
                starts = [stretch[0].after_s + 1, *([self._bases[run].last_s + 1] if run in self._bases else [])]
                first_s = next((s for s in starts if _reaches(stretch, s) and self.route(Position(run, s))), None)
                if first_s is not None:
                    *earlier, last = _spans_of(stretch, first_s)
                    spans += [*earlier, msgspec.structs.replace(last, last_s=self._idle_until_s(stretch[-1]))]
        return sorted([one for one in spans if not one.standing.is_stale], key=lambda one: one.first_s)


def _reaches(stretch: list[Segment], second: int) -> bool:
    return stretch[0].after_s < second <= stretch[-1].last_s


def _spans_of(stretch: list[Segment], first_s: int) -> list[Span]:
    spans: list[Span] = []
    for _, last_s, description, _ in stretch:
        if last_s < first_s:
            continue
        if spans and spans[-1].standing == description.standing:
            first_s = spans.pop().first_s
        spans.append(Span(first_s, last_s, description.run, description.standing))
        first_s = last_s + 1
    return spans


class Interval(NamedTuple):
    """Consecutive seconds in which the same spans count, including both ends."""

    first_s: int
    last_s: int
    spans: list[Span]

    @property
    def replication(self) -> Replication:
        return max((span.standing.replication for span in self.spans), key=lambda one: one.ring.version)

    def is_covered(self) -> bool:
        return bool(self.spans) and not self._count_uncovered(self.replication)

    def is_usable(self) -> bool:
        return bool(self.spans) and not self._count_uncovered(self.replication.without(fragile_rules(self.replication)))

    def covers_any_bucket(self) -> bool:
        return bool(self.spans) and self.uncovered_rules() != self.replication.quorums

    def uncovered_rules(self) -> list[WriteRule]:
        return uncovered_rules(self.replication, self._count_uncovered)

    def _count_uncovered(self, replication: Replication) -> int:
        standings = [span.standing for span in self.spans]
        if straddles_conversion([one.replication for one in standings]):
            return replication.ring.partitions
        return uncovered_partitions(replication, {one.number: set(one.unfilled) for one in standings})


def intervals(spans: Iterable[Span]) -> Iterator[Interval]:
    """Cut time wherever a span of any node begins or ends, and yield the pieces that have a span."""
    waiting = sorted(spans, key=lambda one: -one.first_s)
    cuts = sorted({cut for span in waiting for cut in (span.first_s, span.last_s + 1)})
    active: list[Span] = []
    for first_s, end_s in pairwise(cuts):
        active = [span for span in active if span.last_s >= first_s]
        while waiting and waiting[-1].first_s <= first_s:
            active.append(waiting.pop())
        if active:
            yield Interval(first_s, end_s - 1, _spans_of_members(active))


def _spans_of_members(spans: Sequence[Span]) -> list[Span]:
    """Return one span for each member of the newest ring. A removed node may hold keys that were deleted since."""
    newest = max((span.standing for span in spans), key=lambda one: (one.history, one.replication.ring.version))
    by_number = {span.standing.number: span for span in spans if span.standing.history == newest.history}
    return [by_number[one.number] for one in newest.replication.ring.members if one.number in by_number]


def covered_seconds(
    spans: Iterable[Span], counts: Callable[[Interval], bool] = Interval.is_covered
) -> list[tuple[int, int]]:
    """Return the first and last second of each range that can be restored."""
    ranges: list[tuple[int, int]] = []
    for first_s, last_s, _ in filter(counts, intervals(spans)):
        continues = ranges and ranges[-1][1] + 1 == first_s
        ranges.append((ranges.pop()[0] if continues else first_s, last_s))
    return ranges
