"""Dotted version vectors: how a put adds a version (`update`), and how two replicas merge theirs (`sync`).

They take the place of the paper's vector clocks (§4.4). Every write has a unique *dot*: its actor and a counter. A
record has a *clock*, a version vector of all writes that it knows, and *siblings*, the writes that are still current. A
write that the clock covers and that is not a sibling has been overwritten. So a merge needs no history: a sibling
survives if the other record holds it too, or has never seen it.

Invariants (Preguiça et al., "Dotted Version Vectors", 2010; Almeida et al., "Scalable and Accurate Causality Tracking
for Eventually Consistent Stores", DAIS 2014):
- `sync` is commutative, associative and idempotent, so hints and repair may apply it in any order, and repeatedly.
- That holds only if no dot is ever issued twice, which `actor` ensures.
- A write has a later time than all that it replaces. So last-write-wins never contradicts causality.

These functions handle only siblings, not collections. The server wraps them in `values.versions.algebra`.
"""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.versions.record_types import (
    EMPTY_CONTEXT,
    TOMBSTONE,
    Actor,
    Context,
    Dot,
    Record,
    Sibling,
    VersionVector,
)
from quorate.dynamo.versions.version_vectors import covers, descends, end_of_block, join

SiblingChooser = Callable[[Sibling, Sibling], Sibling]
"""Chooses between two siblings that have the same dot but differ, say in their expiry. It must be commutative."""


def next_counter(record: Record | None, seen: VersionVector, actor: Actor) -> int:
    """The counter for the next put by `actor`. It exceeds that actor's counter in both `record` and the context
    `seen`."""
    known = seen.get(actor, 0)
    if record is not None and (clock := record.clock) is not seen:
        known = max(known, clock.get(actor, 0))
    return end_of_block(known) + 1


def has_seen(seen: VersionVector, sibling: Sibling) -> bool:
    """True if a writer with the context `seen` has seen the put that wrote `sibling`."""
    return end_of_block(seen.get(sibling.actor, 0)) >= sibling.counter


def update(record: Record | None, seen: VersionVector, write: Sibling) -> Record:
    """Add `write` to `record`. It replaces the siblings that its writer's context `seen` covers. The others stay."""
    siblings = [write]
    if record is None or seen is record.clock:
        clock = dict(seen)
    else:
        clock = dict(join(record.clock, seen))
        for sibling in record.siblings:
            if not has_seen(seen, sibling):
                siblings.append(sibling)
        if len(siblings) > 1:
            siblings.sort(key=by_dot)
    clock[write.actor] = write.counter
    return Record(clock, siblings)


def _greater_sibling(one: Sibling, other: Sibling) -> Sibling:
    return max(one, other, key=lambda copy: (copy.time, copy.value, copy.content_type, copy.kind, copy.expiry_ms))


def sync(left: Record, right: Record, choose: SiblingChooser = _greater_sibling) -> Record:
    """Merge two copies of a record. If the result equals `left` or `right`, that object is returned."""
    if left.clock == right.clock:
        if left.siblings == right.siblings:
            return left
    elif descends(right.clock, left.clock):
        if _all_survive(right.siblings, left):
            return right
    elif descends(left.clock, right.clock) and _all_survive(left.siblings, right):
        return left
    clock = join(left.clock, right.clock)
    siblings = _surviving_siblings(left, right, choose)
    for side in (left, right):
        if clock == side.clock and siblings == side.siblings:
            return side
    return Record(clock, siblings)


def _all_survive(siblings: list[Sibling], other: Record) -> bool:
    """True if `other` has neither overwritten nor changed any of `siblings`."""
    clock = other.clock
    for sibling in not_among(siblings, other.siblings):  # noqa: SIM110 - as in `version_vectors`
        if covers(clock, sibling.actor, sibling.counter):
            return False
    return True


def not_among(siblings: list[Sibling], others: list[Sibling]) -> list[Sibling]:
    """The `siblings` that equal none of `others`. The cost is linear in their number."""
    if len(others) < 2:
        return [one for one in siblings if one not in others]
    known = {(one.actor, one.counter): one for one in others}
    return [one for one in siblings if known.get((one.actor, one.counter)) != one]


def _surviving_siblings(left: Record, right: Record, choose: SiblingChooser) -> list[Sibling]:
    """The siblings that survive a merge: those in both records, and those that the other record's clock does not
    cover."""
    kept: dict[Dot, Sibling] = {}
    theirs = {sibling.dot: sibling for sibling in right.siblings}
    for sibling in left.siblings:
        twin = theirs.get(sibling.dot)
        if twin is not None:
            kept[sibling.dot] = sibling if sibling == twin else choose(sibling, twin)
        elif not covers(right.clock, sibling.actor, sibling.counter):
            kept[sibling.dot] = sibling
    for dot, sibling in theirs.items():
        if not covers(left.clock, sibling.actor, sibling.counter):
            kept[dot] = sibling
    return [kept[dot] for dot in sorted(kept)]


def context_of(record: Record | None, key_hash: int = 0) -> Context:
    """The context that a get of `record` returns. A put with it replaces all of the record's siblings."""
    if record is None:
        return EMPTY_CONTEXT
    return Context(record.clock, max([sibling.time for sibling in record.siblings], default=0), key_hash)


def live_siblings(record: Record, now_ms: int) -> list[Sibling]:
    """The values that a get returns at the Unix time `now_ms`, oldest first."""
    return sorted([sibling for sibling in record.siblings if is_live(sibling, now_ms)], key=by_time)


def is_live(sibling: Sibling, now_ms: int) -> bool:
    """True if `sibling` is a value that has not expired at the Unix time `now_ms`."""
    return sibling.kind != TOMBSTONE and not 0 < sibling.expiry_ms <= now_ms


def resolve_last_write_wins(record: Record) -> Record:
    """`record` with only its latest sibling. The clock stays, so the others count as overwritten on every replica."""
    return record if len(record.siblings) < 2 else Record(record.clock, [winner(record.siblings)])


def winner(siblings: list[Sibling]) -> Sibling:
    """The sibling that wins under last-write-wins: the latest. The higher dot breaks a tie."""
    assert siblings, "there is no winner among none"
    return siblings[0] if len(siblings) == 1 else max(siblings, key=by_time)


def by_dot(sibling: Sibling) -> Dot:
    return (sibling.actor, sibling.counter)


def by_time(sibling: Sibling) -> tuple[int, Actor, int]:
    return (sibling.time, sibling.actor, sibling.counter)


FOREIGN_CONTEXT_ERROR: Final = "this context belongs to another key. Pass one from a get or put of this key"
