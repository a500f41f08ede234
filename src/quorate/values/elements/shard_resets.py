"""Counter *shards* that record how much of them has been reset. A shard holds one actor's increments
(`values.crdt.sums`).

A large collection stores its resets apart from its shards (`values.collections.reset_trees`). When a merge finds a
reset and a concurrent increment, it copies the reset into the shard, so readers need only the shard. A *checkpoint* is
a delayed reset: it removes the increments up to some point once they expire.

A shard keeps its dot when it gains a reset, so two copies with the same dot can differ. Resets are never removed, so a
merge of the copies keeps the resets of both.
"""

from msgspec.structs import replace

from quorate.base.numbers import amount_of, total
from quorate.base.ranges import FLOAT_MAX
from quorate.storage.element_types import CHECKPOINTS_MAX, Checkpoint, Element, Elements, StoredValue, Sum, SumWithReset


def amount_after_reset(amount: int | float, seen: int | float) -> int | float:
    """Return what remains of a shard's total `amount` after a reset that observed the total `seen`."""
    return max(-FLOAT_MAX, min(amount_of(total([amount, -seen])), FLOAT_MAX))


def as_resettable(value: StoredValue) -> SumWithReset | None:
    """Convert any counter shard to the form that can carry resets. Returns None if `value` is not a shard."""
    if isinstance(value, SumWithReset):
        return value
    if isinstance(value, Sum):
        return SumWithReset(value.run, value.amount, value.amount)
    return SumWithReset(0, value, value) if isinstance(value, (int, float)) else None


def with_observed_reset(element: Element, earlier: Element, reset: bool) -> Element:
    """Mark the counter shard `element` as reset up to its older version `earlier`. If `reset` is False, add a
    checkpoint instead. Returns `element` unchanged if `earlier` belongs to another shard."""
    now, then = as_resettable(element.value), as_resettable(earlier.value)
    if now is None or then is None or (element.actor, now.run) != (earlier.actor, then.run):
        return element
    if not now.reset < earlier.counter < element.counter:
        return element
    seen = (earlier.counter, earlier.time, then.total)
    return replace(element, value=_reset_to_checkpoint(now, seen) if reset else _with_checkpoints(now, (seen,)))


def merge_shard_copies(one: Element, other: Element) -> Element | None:
    """Merge two copies of a shard with the same name and dot. Returns None if they differ in more than their resets."""
    left, right = as_resettable(one.value), as_resettable(other.value)
    if left is None or right is None or (one.time, left.run, left.total) != (other.time, right.run, right.total):
        return None
    if not isinstance(one.value, SumWithReset) and not isinstance(other.value, SumWithReset):
        return None
    later = max(left, right, key=lambda value: (value.reset, value.amount))
    return replace(one, value=_with_checkpoints(later, left.checkpoints + right.checkpoints))


def without_expired(elements: Elements, since: int) -> Elements:
    """The elements written at or after the HLC time `since`. Checkpoints before that time take effect as resets."""
    return tuple(
        [
            _apply_expired_checkpoints(element, since) if type(element.value) is SumWithReset else element
            for element in elements
            if element.time >= since
        ]
    )


def oldest_time(element: Element) -> int:
    """Return the HLC time of the oldest checkpoint in `element`, whose increments expire first. Without checkpoints,
    return the element's own time."""
    value = element.value
    return value.checkpoints[0][1] if type(value) is SumWithReset and value.checkpoints else element.time


def _apply_expired_checkpoints(element: Element, since: int) -> Element:
    value = element.value
    assert isinstance(value, SumWithReset)
    expired = [one for one in value.checkpoints if one[1] < since]
    return replace(element, value=_reset_to_checkpoint(value, expired[-1])) if expired else element


def _reset_to_checkpoint(value: SumWithReset, seen: Checkpoint) -> SumWithReset:
    reset = SumWithReset(value.run, amount_after_reset(value.total, seen[2]), value.total, seen[0])
    return _with_checkpoints(reset, value.checkpoints)


def _with_checkpoints(value: SumWithReset, more: tuple[Checkpoint, ...]) -> SumWithReset:
    later = sorted({one for one in value.checkpoints + more if one[0] > value.reset})
    return SumWithReset(value.run, value.amount, value.total, value.reset, tuple(later[-CHECKPOINTS_MAX:]))
