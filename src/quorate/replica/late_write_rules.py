"""The rules for *late writes*: writes that a cut-off member acknowledges after the others have deleted or replaced the
bucket. They land in an outdated bucket epoch (`metadata.bucket_epochs`).

With w=1, a node accepts writes even while it is cut off, and the other members cannot distinguish it from a node that
is down. A bucket may be deleted or replaced while one host of a region is away, so each of its members must rescue its
own late writes.

Before a write with w=1, a member checks for *contact*: a recent answer from another host of its region. The command
that deletes or replaces a bucket delays its reply until the absent member's contact has expired. So only writes without
contact, or *lone* writes, can be late.

The member records each period of lone writes (a *span*). It makes these writes under a new actor id, which keeps them
apart from its earlier writes (`replica.lone_spans`). When contact returns, it copies them from outdated epochs into the
current ones, as concurrent writes (`node.upkeep.buckets.late_writes`).

The member skips a span that certainly ended before the bucket changed. This test compares durations, so clocks need not
agree. If the order is uncertain, the writes are copied, just as a write survives a concurrent DEL.

Two absent hosts could acknowledge writes together, so in that case the bucket cannot be deleted or replaced
(`could_acknowledge`).
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.dynamo.versions.actor import member_of, memberless_actor
from quorate.dynamo.versions.record_types import Actor, Record
from quorate.storage.element_types import Elements
from quorate.values.crdt.sums import effective_resets, without_reset_increments
from quorate.values.elements.elements import OBSERVED_RESET
from quorate.values.elements.merge import element_sort_key
from quorate.values.pages import layout
from quorate.values.pages.page_set import PageSet

CONTACT_MS: Final = 700
"""When another member answers a request, the sender is *in contact* until this long after it sent the request."""
REPLY_DELAY_MS: Final = 800
"""How long a command that deletes or replaces a bucket delays its reply if a member is unreachable. This exceeds
`CONTACT_MS`, so by then that member treats itself as cut off, and records its writes."""
SPAN_MS: Final = 200
"""How long one `LoneSpan` lasts. A later write begins a new one."""
SPANS_MAX: Final = 64
_CLOCK_DRIFT_MAX: Final = 0.001
"""The largest assumed difference between the rates of two clocks."""


class LoneSpan(msgspec.Struct, frozen=True, array_like=True):
    """A period in which this member accepted writes while it could reach no other member of its region."""

    first_actor: int
    first_time: int
    """Identifies the span's writes: their HLC time is at least `first_time`, and their actor id at least
    `first_actor`."""
    ring_version: int
    staged: list[int]
    """The ids of the bucket epochs that a bulk load was filling during the span. Their records belong to the load, and
    must not be copied into a live bucket."""
    ends_monotonic_ms: float
    ends_wall_ms: int

    def is_before(self, change_age_ms: float, monotonic_ms: float, wall_ms: int) -> bool:
        """True if this span ended before the command that deleted or replaced the bucket replied. The bucket changed at
        most `change_age_ms` ago.

        The wall clock and the monotonic clock must both agree, because the first can jump and the second restarts on a
        reboot.
        """
        age_ms = min(monotonic_ms - self.ends_monotonic_ms, wall_ms - self.ends_wall_ms)
        return age_ms > change_age_ms * (1 + _CLOCK_DRIFT_MAX) - REPLY_DELAY_MS / 2


def join_spans(spans: Sequence[LoneSpan]) -> LoneSpan:
    """Merge `spans`, which must be sorted by start time, into one span that covers them all."""
    return replace(
        spans[-1],
        first_actor=min(one.first_actor for one in spans),
        first_time=min(one.first_time for one in spans),
        ring_version=min(one.ring_version for one in spans),
        staged=sorted(set(spans[0].staged).intersection(*[one.staged for one in spans])),
    )


def limit_spans(spans: list[LoneSpan]) -> list[LoneSpan]:
    """If there are more than `SPANS_MAX` spans, join the two adjacent ones that cover the shortest time."""
    if len(spans) <= SPANS_MAX:
        return spans
    at = min(range(1, len(spans) - 1), key=lambda at: abs(spans[at + 1].ends_wall_ms - spans[at - 1].ends_wall_ms))
    return [*spans[:at], join_spans(spans[at : at + 2]), *spans[at + 2 :]]


def could_acknowledge(away: Collection[int], groups: Iterable[tuple[Mapping[int, str], int]]) -> bool:
    """True if the members in `away` could acknowledge a write without any other member. Each of `groups` is (what
    each member counts as, acknowledgements needed). Members that count as the same give one acknowledgement."""
    return any(len({units[one] for one in away if one in units}) >= needed for units, needed in groups)


def written_in(span: LoneSpan, pages: PageSet, record: Record, bucket_epoch: int) -> Record | None:
    """The part of `record` that this member has written since `span` began, or None. Raises `PagesMissing`.

    The result uses new actor ids. With the original ids, merging it into the current bucket would erase this member's
    earlier writes, if a restore has put them there.
    """
    actors: dict[Actor, Actor] = {
        actor: memberless_actor(xxh3_64_intdigest(b"%d %d" % (actor, bucket_epoch)))
        for actor in record.clock
        if actor >= span.first_actor and member_of(actor) == member_of(span.first_actor)
    }
    if not actors:
        return None
    time = span.first_time
    siblings = [
        replace(one, actor=actors[one.actor]) for one in record.siblings if one.actor in actors and one.time >= time
    ]
    elements = [
        replace(one, actor=actors[one.actor])
        for one in _elements_since(pages, record, time)
        if one.actor in actors and one.time >= time and one.name[:1] != OBSERVED_RESET
    ]
    if not siblings and not elements:
        return None
    clock = {new: record.clock[actor] for actor, new in actors.items()}
    return Record(clock, sorted(siblings, key=lambda one: one.dot), tuple(sorted(elements, key=element_sort_key)))


def _elements_since(pages: PageSet, record: Record, time: int) -> Elements:
    """The collection elements of `record` that were written at or after `time`, and possibly some older ones. Counter
    resets are already subtracted."""
    elements = record.elements
    if layout.is_paged(record):
        others, trees = layout.split(pages, elements, 0)
        elements = layout.join_elements(
            others, [element for top in trees.values() for element in layout.elements_since(pages, top, time)]
        )
    return without_reset_increments(elements, effective_resets(elements, 0))
