"""Decides which client gets data that two commands have both *taken*, that is, removed from a key to return it.

A record does not show which write removed a value. So if a pop or GETDEL gets no answer, it is *in doubt*: the client's
node, or *origin node*, cannot tell whether a later holder of the lease missed the removal, and returned the same data.
*Take records*, which list the versions that a command took, settle the doubt:

- After a lease that may have left a take in doubt, each command that takes or edits data stores a take record on
  a majority of the replicas before it replies.
- The origin node of the in-doubt take acquires the lease, completes the removal, and reads the records of a majority.
  Its *share* is the data that no other record covers. It stores a record for that share, which supersedes its earlier
  ones, and then replies.

No data is returned twice, because a node that settles its take later has read the take records of those that
settled earlier. No data is lost, because a node gives up only data that another record lists, and the last node in
doubt reads the final records of all others.

Rejected: storing take records inside the key's record, which would then grow with the rate of pops. Also
rejected: reserving the data before its removal, which would double the cost of every pop, and block the data while its
node is away.
"""

from collections.abc import Iterable, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from quorate.base.limits import CHANGES_MAX, TAKE_IN_DOUBT_MS_MAX
from quorate.base.numbers import amount_of, number_of, text_of, total
from quorate.base.ranges import Body, Count
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Context, VersionVector
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.storage.element_types import ObservedReset
from quorate.values.crdt import seen
from quorate.values.elements.changes import EXCHANGE, REMOVE_SEEN, Change, VersionRange
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import OriginNode

TAKE_RECORDS_KEPT_MS: Final = TAKE_IN_DOUBT_MS_MAX + 60_000
"""How long replicas keep a take record, and how long lease holders keep writing them after an in-doubt take."""
RANGES_MAX: Final = 4 * CHANGES_MAX


Ranges = Annotated[tuple[VersionRange, ...], Meta(max_length=RANGES_MAX)]


class Take(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The versions that one request, such as a pop or GETDEL, removes from the stored record."""

    ranges: Ranges
    string: Body = b""
    """For GETDEL, the encoded versions to remove (`values.crdt.seen`)."""


class TakeRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Records which versions one request has taken, so that no other request returns them too."""

    ranges: Ranges
    origin_node: OriginNode | None = None
    attempt: Count = 0
    """One request may store several take records. Only the one with the highest `attempt` counts."""
    is_vague: bool = False
    """True if a command such as RENAME or SMOVE may have removed more versions than `ranges` lists."""


def removal_of(take: Take) -> tuple[Change, ...]:
    """The idempotent changes that remove exactly the versions in `take`."""
    if take.string:
        return (Change(REMOVE_SEEN, COUNTER, take.string),)
    changes = []
    for name, ranges in _group_by_name(take.ranges).items():
        clock = {one.source: one.end for one in sorted(ranges, key=lambda one: one.end)}
        resets = [
            ObservedReset(name, one.source, one.shard[0], one.end, one.shard[1], _sum_of_increments(one))
            for one in ranges
            if one.shard
        ]
        changes.append(Change(REMOVE_SEEN, name, msgspec.msgpack.encode(Context(clock, marks=tuple(resets)))))
    return tuple(changes)


def is_known(take: Take, clock: VersionVector) -> bool:
    """True if `clock` covers every version in `take`. A removal has no effect on a record whose clock lacks the
    version."""
    if take.string:
        return descends(clock, seen.decode(take.string).clock)
    return all(covers(clock, one.source, one.end) for one in take.ranges)


def rivals_of(origin_node: OriginNode, records: Iterable[TakeRecord]) -> list[TakeRecord]:
    """The latest take record of each request, except for the request that `origin_node` identifies."""
    latest: dict[OriginNode, TakeRecord] = {}
    others = []
    for record in records:
        if record.origin_node is None:
            others.append(record)
        elif record.origin_node != origin_node and record.attempt >= latest.get(record.origin_node, record).attempt:
            latest[record.origin_node] = record
    return [*others, *latest.values()]


def unclaimed_share_of(
    changes: Sequence[Change], outcomes: Sequence[Outcome], take: Take, rivals: Iterable[TakeRecord]
) -> tuple[tuple[Outcome, ...] | None, tuple[VersionRange, ...]]:
    """Return the outcomes and versions of `take`, without the data that the take records `rivals` show as
    returned to other clients. The outcomes are None if nothing is left."""
    own = _group_by_name([one for one in take.ranges if one.is_handed_out])
    theirs = _group_by_name([one for record in rivals for one in record.ranges if one.name in own])
    left = {name: _subtract_ranges(ranges, theirs.get(name, [])) for name, ranges in own.items()}
    if changes[0].action == EXCHANGE:
        value, ranges = outcomes[0], left.get(COUNTER, [])
        if ranges == own.get(COUNTER, []):
            return (value,), tuple(ranges)
        number = number_of(value) if isinstance(value, bytes) else None
        if not ranges or number is None:
            return None, ()
        gone = total([*map(_sum_of_increments, own[COUNTER]), *[-_sum_of_increments(one) for one in ranges]])
        return (text_of(total([number, -gone])),), tuple(ranges)
    # A member cannot be split, so this request gives it up if a rival has returned any of its versions.
    lost = {name for name in own if left[name] != own[name]}
    share = tuple([0 if change.name in lost else outcome for change, outcome in zip(changes, outcomes, strict=False)])
    return share if any(share) else None, tuple([one for name in own if name not in lost for one in own[name]])


def _subtract_ranges(ranges: list[VersionRange], cuts: list[VersionRange]) -> list[VersionRange]:
    for cut in cuts:
        ranges = [part for one in ranges for part in _subtract_range(one, cut)]
    return ranges


def _subtract_range(versions: VersionRange, cut: VersionRange) -> list[VersionRange]:
    is_alike = versions.source == cut.source and (versions.shard is None) == (cut.shard is None)
    if not is_alike or cut.end <= versions.begin or versions.end <= cut.begin:
        return [versions]
    parts = [replace(versions, end=cut.begin, after=cut.before), replace(versions, begin=cut.end, before=cut.after)]
    return [one for one in parts if one.begin < one.end]


def _sum_of_increments(versions: VersionRange) -> int | float:
    return amount_of(total([versions.after, -versions.before]))


def _group_by_name(ranges: Iterable[VersionRange]) -> dict[bytes, list[VersionRange]]:
    found: dict[bytes, list[VersionRange]] = {}
    for versions in ranges:
        found.setdefault(versions.name, []).append(versions)
    return found
