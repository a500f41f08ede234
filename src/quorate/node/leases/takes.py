"""What a command takes from a key of an always-writable bucket, and who gets it if two have.

A record does not show which write has removed a value. So if a pop or GETDEL gets no answer, its node cannot tell
whether a later holder of the key's turn has missed the removal, and has handed out the same data. *Receipts* tell it:

- After a turn that may have left a take in doubt, each command that takes or edits data leaves a receipt on a majority
  of the replicas before it replies.
- The node in doubt holds the turn, completes the removal, and reads the receipts of a majority. Its *share* is what no
  other receipt covers. It leaves a receipt for that share, which replaces its earlier ones, and then replies.

Two replies never have the same data, because the later node has read the earlier one's receipt. No data is left over,
because a node gives way only to receipts, and the last node in doubt reads the final receipts of all others.

Rejected: receipts in the record (they would grow with the rate of pops); a reservation before the removal (it doubles
the cost of every pop, and blocks the data while its node is away).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from quorate.base.limits import CHANGES_MAX, TAKE_IN_DOUBT_MS_MAX
from quorate.base.numbers import amount_of, number_of, text_of, total
from quorate.base.ranges import Amount, Body, Count, Hash
from quorate.dynamo.quorum.requests import Outcome
from quorate.dynamo.versions.record_types import Context, VersionVector
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.node.crdt import seen
from quorate.node.crdt.changes import EXCHANGE, REMOVE_SEEN, Change
from quorate.node.crdt.elements import COUNTER
from quorate.node.requests import OriginNode
from quorate.storage.element_types import ElementName, ObservedReset

COMPLETIONS_KEPT_MS: Final = TAKE_IN_DOUBT_MS_MAX + 60_000
"""For so long after a turn in doubt, later holders leave receipts. Replicas keep each for as long."""
SPANS_MAX: Final = 4 * CHANGES_MAX


class VersionRange(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A version of a member or string, or some increments of one run (`node.crdt.sums`)."""

    name: ElementName
    source: Hash
    """The actor. For a string that was put, its `name_of_put`."""
    begin: Count
    end: Count
    """The span has the source's events after `begin`, up to `end`."""
    before: Amount = 0
    after: Amount = 0
    """The run's total at both ends. A string that is a number goes from 0 to that number."""
    run: tuple[Count, Count] | None = None
    """Of increments: `Sum.run`, and the HLC time of the last one."""
    is_handed_out: bool = True
    """False: it is only removed, because it was hidden or an earlier request of the same write has had it."""


Spans = Annotated[tuple[VersionRange, ...], Meta(max_length=SPANS_MAX)]


class Take(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What one request removes from the stored record."""

    spans: Spans
    string: Body = b""
    """For GETDEL: the versions to remove (`node.crdt.seen`)."""


class CompletionRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    spans: Spans
    origin_node: OriginNode | None = None
    attempt: Count = 0
    """Of one taker's receipts, only that of the highest attempt counts."""
    is_vague: bool = False
    """A move may have taken more than `spans`."""


def removal_of(take: Take) -> tuple[Change, ...]:
    """The changes that remove exactly `take`, however often they are made."""
    if take.string:
        return (Change(REMOVE_SEEN, COUNTER, take.string),)
    changes = []
    for name, spans in _by_name(take.spans).items():
        clock = {one.source: one.end for one in sorted(spans, key=lambda one: one.end)}
        marks = [
            ObservedReset(name, one.source, one.run[0], one.end, one.run[1], _amount(one)) for one in spans if one.run
        ]
        changes.append(Change(REMOVE_SEEN, name, msgspec.msgpack.encode(Context(clock, marks=tuple(marks)))))
    return tuple(changes)


def is_known(take: Take, clock: VersionVector) -> bool:
    """True if a record with this clock has seen all that `take` names. A removal leaves no trace of anything else."""
    if take.string:
        return descends(clock, seen.decode(take.string).clock)
    return all(covers(clock, one.source, one.end) for one in take.spans)


def rivals_of(origin_node: OriginNode, completions: Iterable[CompletionRecord]) -> list[CompletionRecord]:
    """The receipts of others that count."""
    latest: dict[OriginNode, CompletionRecord] = {}
    others = []
    for receipt in completions:
        if receipt.origin_node is None:
            others.append(receipt)
        elif receipt.origin_node != origin_node and receipt.attempt >= latest.get(receipt.origin_node, receipt).attempt:
            latest[receipt.origin_node] = receipt
    return [*others, *latest.values()]


def share_of(
    changes: Sequence[Change], outcomes: Sequence[Outcome], take: Take, rivals: Iterable[CompletionRecord]
) -> tuple[tuple[Outcome, ...] | None, tuple[VersionRange, ...]]:
    """The outcomes without what `rivals` have got, and the spans that remain. None: nothing remains."""
    own = _by_name([one for one in take.spans if one.is_handed_out])
    theirs = _by_name([one for receipt in rivals for one in receipt.spans if one.name in own])
    left = {name: _without(spans, theirs.get(name, [])) for name, spans in own.items()}
    if changes[0].action == EXCHANGE:
        value, spans = outcomes[0], left.get(COUNTER, [])
        if spans == own.get(COUNTER, []):
            return (value,), tuple(spans)
        number = number_of(value) if isinstance(value, bytes) else None
        if not spans or number is None:
            return None, ()
        gone = total([*map(_amount, own[COUNTER]), *[-_amount(one) for one in spans]])
        return (text_of(total([number, -gone])),), tuple(spans)
    # A member is handed out whole, whichever of its versions a rival has seen.
    lost = {name for name in own if left[name] != own[name]}
    share = tuple([0 if change.name in lost else outcome for change, outcome in zip(changes, outcomes, strict=False)])
    return share if any(share) else None, tuple([one for name in own if name not in lost for one in own[name]])


def _without(spans: list[VersionRange], cuts: list[VersionRange]) -> list[VersionRange]:
    for cut in cuts:
        spans = [part for one in spans for part in _cut(one, cut)]
    return spans


def _cut(span: VersionRange, cut: VersionRange) -> list[VersionRange]:
    is_alike = span.source == cut.source and (span.run is None) == (cut.run is None)
    if not is_alike or cut.end <= span.begin or span.end <= cut.begin:
        return [span]
    parts = [replace(span, end=cut.begin, after=cut.before), replace(span, begin=cut.end, before=cut.after)]
    return [one for one in parts if one.begin < one.end]


def _amount(span: VersionRange) -> int | float:
    return amount_of(total([span.after, -span.before]))


def _by_name(spans: Iterable[VersionRange]) -> dict[bytes, list[VersionRange]]:
    found: dict[bytes, list[VersionRange]] = {}
    for span in spans:
        found.setdefault(span.name, []).append(span)
    return found
