"""Counter shards, and the observed resets that make each increment count once.

Each actor adds its increments to its own element, a *counter shard*. The shard holds the total of those increments
since the actor last saw a reset. A reset (SET, DEL, HSET, ZREM, ...) removes the shards that it sees. But the actor may
increment again before it receives the reset, and its new element then holds the whole total. That would bring back the
increments that were reset. So the reset stores an *observed reset*, which records how much of the shard it saw. Readers
subtract the latest observed reset of each shard.

A *sketch*, one actor's part of a HyperLogLog, is a shard too. Its observed resets have no amount: readers use its *log*
of recent additions instead (`values.crdt.sketches`).

A command that sets a TTL stores *checkpoints*: observed resets that take effect when the increments they saw expire.

Observed resets are elements, so they merge like any other element. Their number is bounded:
- An actor needs no observed resets for its own shards, so a key that is always written at one node has none.
- Each shard has one reset and one checkpoint, and more only if they were written concurrently.
- An actor removes the resets of its own shards that have ended.
- Some actors never write again. So of the resets older than `RESETS_KEPT_MS`, a write keeps only the latest
  `OLD_RESETS_MAX`, provided that all replicas have been reachable for `REPAIR_MS`.
- Together they take at most `ELEMENTS_BYTES_MAX`. To make room, a write drops those older than `DELIVERY_MS`, or
  `CATCH_UP_MS` if a replica may have missed them. If that is not enough, the write is refused. The reset of a shard
  that the record still holds is never dropped, because readers need it.

A large collection keeps most of its observed resets in trees instead (`values.collections.reset_trees`).

A context includes each shard's total, as the client read it. If the totals do not fit, the context is flagged
`PARTIAL`, and the coordinator takes them from its own record. The coordinator refuses the write if that record is older
than the context, or a shard has grown since.

A consensus key stores plain sums, which count as shard 0, and no observed resets. If
the bucket becomes always writable, nothing shows how much of such a sum an earlier reader saw. So the sum is never
incremented again, and a context that lacks it is refused. The same holds for sums that were written at feature level 1.
"""

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from struct import Struct
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import REGISTER_COUNT
from quorate.base.limits import ELEMENTS_BYTES_MAX
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Actor, Context, Dot, Record
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.storage.element_types import PARTIAL, Element, Elements, Expiry, ObservedReset, Paged, Sum, SumWithReset
from quorate.values.crdt.sketches import has_log, sketch_in
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    HASH,
    HYPERLOGLOG,
    OBSERVED_RESET,
    SORTED_SET,
    amount_in,
    elements_of,
    expiry_elements,
    value_elements,
)
from quorate.values.elements.shard_resets import amount_after_reset
from quorate.values.pages.layout import are_paged

RESETS_KEPT_MS: Final = 30 * 86_400_000
"""How long all observed resets are kept. Of older ones, a write may keep only the latest `OLD_RESETS_MAX`."""
OLD_RESETS_MAX: Final = 64
REPAIR_MS: Final = 86_400_000
"""The time allowed for anti-entropy to deliver the increments of a replica that is reachable again."""
DELIVERY_MS: Final = 60_000
"""The time allowed for a reset to reach all reachable replicas, and for their concurrent increments to arrive here."""
CATCH_UP_MS: Final = 600_000
"""The time allowed for a returning replica to catch up. Until then, resets that it may have missed are not dropped to
make room."""
CONTEXT_SUMS_MAX: Final = 100
"""If a collection has more elements than this, its context omits the shards' totals, which would make it too large."""
_RESET_BYTES: Final = 70
"""The size of an observed reset, without the name of its element."""
_TOO_MANY_RESETS: Final = (
    "this write affects too many counters that another node may be increasing, so increments could count twice. Remove "
    "members with HDEL or ZREM, up to 50000 a minute, when all replicas have been reachable for ten minutes; or remove "
    "all keys with `quorate bucket delete`"
)

Shard = tuple[bytes, Actor, int]
"""Identifies a counter shard: the element's name, the actor, and the actor's counter when the shard began."""

_name: Final = attrgetter("name")
_time: Final = attrgetter("time")
_RESET_NAME_STRUCT: Final = Struct(">QQQ?")


def shard_of(element: Element) -> Shard:
    """The identity of the counter shard or sketch in `element`."""
    value = element.value
    return (
        element.name,
        element.actor,
        value.run if isinstance(value, Sum) else sketch_in(element).run if has_log(element) else 0,
    )


def is_shard(element: Element) -> bool:
    """True if `element` is a counter shard or a sketch with a log, and False if it holds an assigned value."""
    return _total_in(element) is not None


def reset_elements(elements: Elements) -> Elements:
    """The elements that hold observed resets and checkpoints."""
    for at in range(len(elements)):
        if name := elements[at].name:
            return () if name >= EXPIRY else elements[at : bisect_left(elements, EXPIRY, key=_name)]
    return ()


def observed_resets_in(elements: Elements) -> list[ObservedReset]:
    return [element.value for element in reset_elements(elements) if isinstance(element.value, ObservedReset)]


def observed_resets_for(elements: Iterable[Element], reset: bool = True) -> list[ObservedReset]:
    """Build an observed reset for each counter shard among `elements`. With `reset=False`, build checkpoints instead,
    which take effect only when the key expires."""
    resets = []
    for element in elements:
        amount = _total_in(element)
        if amount is not None:
            resets.append(
                ObservedReset(
                    element.name, element.actor, shard_of(element)[2], element.counter, element.time, amount, reset
                )
            )
    return resets


def _total_in(element: Element) -> int | float | None:
    """The total of all increments in a shard, including those that were reset. None if `element` is not a shard."""
    value = element.value
    if isinstance(value, bytes):
        return 0 if len(value) > REGISTER_COUNT and has_log(element) else None
    return value.total if type(value) is SumWithReset else amount_in(value)


def effective_resets(elements: Elements, since: int) -> dict[Shard, ObservedReset]:
    """The observed reset that readers subtract from each shard. Everything before the HLC time `since` has expired, so
    checkpoints before it count as resets."""
    found: dict[Shard, ObservedReset] = {}
    for observed in observed_resets_in(elements):
        if observed.reset or observed.time < since:
            shard = (observed.name, observed.actor, observed.run)
            if shard not in found or found[shard].counter < observed.counter:
                found[shard] = observed
    return found


def without_reset_increments(elements: Elements, resets: dict[Shard, ObservedReset]) -> Elements:
    """Subtract `resets` from the counter shards in `elements`, leaving only the increments made after each reset."""
    if not resets:
        return elements
    names = {shard[0] for shard in resets} if len(resets) < len(elements) else {element.name for element in elements}
    result: list[Element] = []
    at = 0
    for name in sorted(names):
        begin = bisect_left(elements, name, at, key=_name)
        result += elements[at:begin]
        at = begin
        while at < len(elements) and elements[at].name == name:
            element = elements[at]
            at += 1
            amount = _total_in(element)
            observed = None if amount is None else resets.get(shard_of(element))
            if amount is None or observed is None:
                result.append(element)
            elif observed.counter < element.counter:
                result.append(
                    Element(
                        name, element.actor, element.counter, element.time, _remaining_sum(element, amount, observed)
                    )
                )
    result += elements[at:]
    return tuple(result)


def fold_resets_into_values(elements: Elements, resets: dict[Shard, ObservedReset]) -> Elements:
    """Subtract `resets` from `elements` permanently, because a `conflicts=none` key stores no observed resets. Each
    reduced shard becomes a plain number, so that a put with an older context cannot subtract the same increments
    again."""
    left = []
    for element in without_reset_increments(elements, resets):
        is_rest = isinstance(element.value, Sum) and shard_of(element) in resets
        left.append(replace(element, value=amount_in(element.value)) if is_rest else element)
    return tuple(left)


def _remaining_sum(element: Element, amount: int | float, observed: ObservedReset) -> Sum | bytes:
    if element.name == HYPERLOGLOG:
        return sketch_in(element).after_reset(observed.time).encoded()
    value, rest = element.value, amount_after_reset(amount, observed.amount)
    if isinstance(value, SumWithReset) and value.reset > observed.counter:
        return SumWithReset(value.run, value.amount, rest, value.reset)
    return Sum(observed.run, rest)


def resets_after(
    before: Elements,
    new: list[ObservedReset],
    values: Elements,
    dot: Dot,
    time: int,
    since: int,
    in_touch_ms: int | None,
) -> list[Element]:
    """The elements that hold observed resets after the write `dot`, sorted. Raises `CallerError` if they do not fit.

    `before` holds the observed resets before the write, and `new` those that it adds. `values` are the data elements
    after the write. `in_touch_ms` is how long all replicas have been reachable. None means that one may be unreachable
    and still incrementing, so no reset is dropped for its age.
    """
    if not before and not new:
        return []
    adds_resets, new = bool(new), new.copy()
    kept: dict[bytes, Element] = {}
    for element in before:
        observed = element.value
        if isinstance(observed, ObservedReset):
            _keep_latest_reset(kept, element, observed, values, dot[0])
            if not observed.reset and observed.time < since and _last_increment_time(observed, values) >= since:
                # This checkpoint has taken effect, so store it as a reset. Otherwise the next checkpoint would replace
                # it, and the expired increments would count again.
                new.append(replace(observed, reset=True))
    for one in new:
        _keep_latest_reset(
            kept, Element(_reset_element_name(one, one.reset), dot[0], dot[1], time, one), one, values, dot[0]
        )
    elements = list(kept.values())
    if in_touch_ms is not None and in_touch_ms >= REPAIR_MS and len(elements) > OLD_RESETS_MAX:
        elements = _without_resets(
            elements, _unneeded_resets(elements, values, time - (RESETS_KEPT_MS << LOGICAL_BITS))[:-OLD_RESETS_MAX]
        )
    if not _do_resets_fit(elements):
        elements = _drop_resets_until_fit(kept, elements, values, time, in_touch_ms)
        if adds_resets and len(elements) > len(before) and not _do_resets_fit(elements):
            raise CallerError(_TOO_MANY_RESETS)
    return sorted(elements, key=_name)


def may_drop_resets(elements: Elements, written: list[Element], now_ms: int) -> bool:
    """True if a write that replaces the elements `written` may have to drop observed resets that are old or do not
    fit."""
    resets = reset_elements(elements)
    old_before = (now_ms - RESETS_KEPT_MS // 2) << LOGICAL_BITS
    # The write can at most double the size of the resets: each checkpoint may add a reset, and each shard a reset and a
    # checkpoint.
    size_bytes = sum(map(_size_of, resets)) + sum([_RESET_BYTES + len(element.name) for element in written])
    return 2 * size_bytes > ELEMENTS_BYTES_MAX or any(element.time < old_before for element in resets)


def require_room_for_resets(count: int, name_bytes: int = 0) -> None:
    """Raise `CallerError` if a key cannot hold observed resets for `count` shards."""
    if count * (_RESET_BYTES + name_bytes) > ELEMENTS_BYTES_MAX:
        raise CallerError(_TOO_MANY_RESETS)


def with_observed_resets(
    before: Elements, kept: Elements, seen: tuple[ObservedReset, ...], dot: Dot, time: int
) -> Elements:
    """Return the elements after the put `dot`. These are the surviving elements, `kept`, plus an observed reset for
    each shard of `before` that the put has removed.

    `seen` are the observed resets in the put's context. Raises `CallerError` if the resets do not fit.
    """
    standing = set(kept)
    removed = [element for element in before if element not in standing]
    new = [one for one in seen if one.reset] + observed_resets_for(removed)
    # Store the context's resets again under the put's dot, even if this node already has them. Another replica may hold
    # the same reset under a dot that the put removes, and would otherwise lose it.
    carried = set(seen)
    older = tuple([element for element in reset_elements(before) if element.value not in carried])
    resets = resets_after(older, new, kept, dot, time, 0, None if PARTIAL in carried else 0)
    at = bisect_left(kept, OBSERVED_RESET, key=_name)
    return kept[:at] + tuple(resets) + kept[at:]


def context_resets_in(elements: Elements) -> tuple[ObservedReset, ...]:
    """Return the stored counter resets to include in a context. A put with that context removes the stored resets, so
    it needs these copies to store them again."""
    resets = [observed for observed in observed_resets_in(elements) if observed.reset]
    if len(resets) > CONTEXT_SUMS_MAX:
        return (*[observed for observed in resets if observed.name == COUNTER], PARTIAL)
    return tuple(resets)


def totals_in(elements: Elements) -> tuple[ObservedReset, ...]:
    """The observed resets and shard totals that a read puts into its context. A put with that context then resets only
    the increments that were read."""
    if len(elements) <= CONTEXT_SUMS_MAX:
        totals = observed_resets_for(elements)
        is_partial = are_paged(elements) and any(map(_has_paged_sums, elements))
    else:  # Skip the fields and members of a large collection: scanning them would slow down every read.
        # Only each actor's latest sketch can still grow, so the context needs no others.
        last = {observed.actor: observed for observed in observed_resets_for(elements_of(elements, HYPERLOGLOG))}
        totals = (
            observed_resets_for(elements_of(elements, COUNTER)) + sorted(last.values(), key=_time)[-CONTEXT_SUMS_MAX:]
        )
        is_partial = _has_type(elements, HASH) or _has_type(elements, SORTED_SET)
    if is_partial:
        totals.append(PARTIAL)
    return context_resets_in(elements) + tuple(totals)


def consensus_totals_in(elements: Elements) -> tuple[ObservedReset, ...]:
    """Like `totals_in`, for a `conflicts=none` key. If the key has counters, the result includes the flag `PARTIAL`, so
    that the totals are checked if the context is used after the bucket has become always writable."""
    totals = totals_in(elements)
    if PARTIAL not in totals and (totals or (elements and elements[-1].name == HYPERLOGLOG)):
        return (*totals, PARTIAL)
    return totals


def _has_paged_sums(element: Element) -> bool:
    value = element.value
    return isinstance(value, Paged) and any(writer[2] for writer in value.writers)


def _has_type(elements: Elements, kind: bytes) -> bool:
    at = bisect_left(elements, kind, key=_name)
    return at < len(elements) and elements[at].name[:1] == kind


def lacks_totals(record: Record | None, seen: Context) -> bool:
    """True if neither the context `seen` nor `record` shows how many increments a put's client has read."""
    elements = () if record is None else record.elements
    if PARTIAL in seen.marks:
        if record is None or not descends(record.clock, seen.clock):
            return True
    # A large collection is checked even without the flag, because early releases did not set `PARTIAL`.
    elif len(elements) <= CONTEXT_SUMS_MAX:
        return False
    carried = {(observed.name, observed.actor, observed.run) for observed in seen.marks}
    for element in elements:
        value, known = element.value, end_of_block(seen.clock.get(element.actor, 0))
        if isinstance(value, Sum) and value.run <= known < element.counter and shard_of(element) not in carried:
            return True
    return False


def misses_consensus_write(record: Record, seen: Context) -> bool:
    """True if a write under `conflicts=none` may have changed the key's counters or sketches since the read that
    returned `seen`."""
    for element in value_elements(record.elements):
        known = end_of_block(seen.clock.get(element.actor, 0))
        if known >= element.counter:
            continue
        if isinstance(element.value, (int, float)) and (known or seen.marks):
            return True
        if known and element.name == HYPERLOGLOG and _includes_sketch_read(element, record, seen):
            return True
    return False


def _includes_sketch_read(element: Element, record: Record, seen: Context) -> bool:
    """True if the sketch `element` was written under `conflicts=none`, and may include a sketch that the client has
    read.

    A sketch written under `conflicts=none` has no log. A sketch from COPY has no log either, and is told apart by its
    time, which equals the key's creation time.
    """
    if has_log(element):
        return False
    expiries = expiry_elements(record.elements)
    if any(isinstance(one.value, Expiry) and one.value.since == element.time for one in expiries):
        return False
    return PARTIAL in seen.marks or any(one.name == HYPERLOGLOG and one.actor == element.actor for one in seen.marks)


def outgrows_log(record: Record, seen: Context) -> bool:
    """True if a sketch has grown since the read that returned `seen`, and its log no longer reaches back to that
    read."""
    logs = sorted([one for one in seen.marks if one.name == HYPERLOGLOG], key=_time)
    # `logs` is sorted by time, so this keeps the latest entry of each shard.
    read = {(one.name, one.actor, one.run): one for one in logs}
    logged = list(filter(has_log, elements_of(record.elements, HYPERLOGLOG)))
    resets = effective_resets(record.elements, 0) if logged else {}
    for element in logged:
        sketch, observed, reset = sketch_in(element), read.get(shard_of(element)), resets.get(shard_of(element))
        if observed is None:
            if reset is None and 0 < sketch.absorbed <= end_of_block(seen.clock.get(element.actor, 0)) < sketch.run:
                # This sketch began after the read, but includes an older one that was read. So the items that were read
                # cannot be separated from the later ones.
                return True
        elif (reset is None or reset.counter < observed.counter) and observed.time < sketch.logged_after:
            return True
    return False


def _reset_element_name(observed: ObservedReset, reset: bool) -> bytes:
    return OBSERVED_RESET + _RESET_NAME_STRUCT.pack(
        observed.actor, observed.run, xxh3_64_intdigest(observed.name), reset
    )


def _keep_latest_reset(
    kept: dict[bytes, Element], element: Element, observed: ObservedReset, values: Elements, writer: Actor
) -> None:
    if observed.actor == writer and is_shard_gone(observed, values):
        return  # The writer's own shard is gone and can never grow again, so its reset is no longer needed.
    rival = kept[element.name].value if element.name in kept else None
    if not isinstance(rival, ObservedReset) or rival.counter < observed.counter:
        kept[element.name] = element


def is_shard_gone(observed: ObservedReset, values: Elements) -> bool:
    """True if the shard that `observed` refers to is not among `values`."""
    return _last_increment_time(observed, values) < 0


def _last_increment_time(observed: ObservedReset, values: Elements) -> int:
    """The HLC time of the last increment in the shard that `observed` refers to, or -1 if it is not among `values`."""
    for element in elements_of(values, observed.name):
        if is_shard(element) and shard_of(element) == (observed.name, observed.actor, observed.run):
            return element.time
    return -1


def _size_of(element: Element) -> int:
    return _RESET_BYTES + (len(element.value.name) if isinstance(element.value, ObservedReset) else 0)


def _age_sort_key(element: Element) -> tuple[int, int]:
    """Sort observed resets by the time of their write, then by the time of the last increment that they saw."""
    return (element.time, element.value.time if isinstance(element.value, ObservedReset) else 0)


def _do_resets_fit(resets: list[Element]) -> bool:
    return sum(map(_size_of, resets)) <= ELEMENTS_BYTES_MAX


def _unneeded_resets(resets: list[Element], values: Elements, before: int) -> list[Element]:
    """The observed resets from before the HLC time `before` whose shards are not among `values`, oldest first."""
    old = [element for element in resets if element.time < before]
    spare = [
        element for element in old if isinstance(element.value, ObservedReset) and is_shard_gone(element.value, values)
    ]
    return sorted(spare, key=_age_sort_key)


def _without_resets(resets: list[Element], dropped: list[Element]) -> list[Element]:
    names = {element.name for element in dropped}
    return [element for element in resets if element.name not in names] if names else resets


def _is_superseded(element: Element, by_name: dict[bytes, Element]) -> bool:
    """True if `element` is a checkpoint that is redundant, because a reset already removes the same increments."""
    observed = element.value
    if not isinstance(observed, ObservedReset) or observed.reset:
        return False
    reset = by_name.get(_reset_element_name(observed, True))
    return reset is not None and isinstance(reset.value, ObservedReset) and reset.value.counter >= observed.counter


def _drop_resets_until_fit(
    by_name: dict[bytes, Element], resets: list[Element], values: Elements, time: int, in_touch_ms: int | None
) -> list[Element]:
    """Drop observed resets that are safe to lose, oldest first, until the rest fit or no more can be dropped."""
    resets = [element for element in resets if not _is_superseded(element, by_name)]
    excess_bytes = sum(map(_size_of, resets)) - ELEMENTS_BYTES_MAX
    dropped: list[Element] = []
    spare = [] if in_touch_ms is None else _unneeded_resets(resets, values, time - (DELIVERY_MS << LOGICAL_BITS))
    if in_touch_ms is not None and in_touch_ms < CATCH_UP_MS:
        spare = [element for element in spare if element.time >= time - (in_touch_ms << LOGICAL_BITS)]
    for element in spare:
        if excess_bytes <= 0:
            break
        excess_bytes -= _size_of(element)
        dropped.append(element)
    return _without_resets(resets, dropped)
