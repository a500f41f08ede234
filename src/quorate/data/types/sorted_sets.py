"""Sorted sets. Each member merges separately: concurrent increments add up, and the later assigned score wins.

In an always-writable bucket, conditions are checked only against the coordinator's copy, and an operation on a range
misses members that are added between its read and its write.
"""

from collections.abc import Callable, Iterable, Sequence, Set, Sized
from math import inf, isclose, nextafter
from typing import Final, NamedTuple, cast

from quorate.base.errors import CallerError
from quorate.base.limits import CHANGES_MAX, CHANGES_PER_STEP_MAX, ELEMENTS_MAX
from quorate.data import paged_reads, slices
from quorate.data.keys import Key
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically_if_possible, read_modify_write
from quorate.data.ttls import BUCKET
from quorate.data.types import algebra, elements, in_place, pops
from quorate.data.workspaces.operations import chain, done, then
from quorate.dynamo.requests import GetResult, Outcomes
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.collections.sorted_sets import Entry, PagedSortedSet, RangeBound, SortedSet
from quorate.values.elements import rescoring
from quorate.values.elements.changes import (
    ADD,
    ADDED,
    ALWAYS,
    ASSIGN,
    CHANGED,
    IF_GREATER,
    IF_LESS,
    IF_PRESENT,
    IF_SCORE_WITHIN,
    REMOVE,
    RESCORE,
    Change,
)
from quorate.values.elements.elements import (
    SET,
    SORTED_SET,
    amount_in,
    amounts_in,
    decode_score,
    encode_score,
    value_of,
)
from quorate.values.elements.rescoring import Aggregate, total
from quorate.values.pages.layout import SCORE_BYTES


async def read_sorted_set[T](session: Session, key: Key, reader: Callable[[SortedSet], T]) -> T:
    """Read a sorted set, and apply `reader` to it. `reader` may run several times."""
    return await elements.look(session, key, SORTED_SET, lambda found: reader(as_sorted_set(found)))


async def scores(session: Session, key: Key, members: Sequence[bytes]) -> list[float | None]:
    found = await elements.look_up_members(session, key, SORTED_SET, members)
    return await slices.map_in_steps(session, found, _scores_of_members)


def _scores_of_members(members: list[Elements]) -> list[float | None]:
    return [cast(float, value_of(member)) if member else None for member in members]


async def rank(session: Session, key: Key, member: bytes, reverse: bool) -> tuple[int, float] | None:
    """Return a member's rank and score, or None if it is absent."""

    def reader(found: SortedSet) -> tuple[int, float] | None:
        place, score = found.rank(member), found.score(member)
        if place is None or score is None:
            return None
        return len(found) - 1 - place if reverse else place, score

    return await read_sorted_set(session, key, reader)


def as_sorted_set(found: Members) -> SortedSet:
    return PagedSortedSet(found) if isinstance(found, PagedMembers) else SortedSet(found.elements)


def assign(
    session: Session, key: Key, entries: Iterable[Entry], conditions: int = ALWAYS
) -> Operation[tuple[int, int]]:
    """Set scores. Returns how many members are new, and how many others have a new score."""
    members = ((member, encode_score(score)) for score, member in entries)
    return then(elements.assign(session, key, SORTED_SET, members, conditions), _count_added_and_changed)


def _count_added_and_changed(outcomes: Outcomes) -> tuple[int, int]:
    return outcomes.count(ADDED), outcomes.count(CHANGED)


async def add(
    session: Session, key: Key, member: bytes, amount: float, conditions: int = ALWAYS, expiry_ms: int = BUCKET
) -> float | None:
    """Add to a score. Returns the new score, or None if the conditions are not met."""
    score = await elements.add(session, key, SORTED_SET + member, encode_score(amount), conditions, expiry_ms)
    return None if score is None else decode_score(score)


async def pop(session: Session, key: Key, count: int, highest: bool) -> list[Entry]:
    """Remove up to `count` members with the lowest or highest scores."""

    async def choose_many(session: Session, most: int) -> list[tuple[bytes, Entry]]:
        entries = await read_range(session, key, ByRank(0, min(most, CHANGES_MAX) - 1, highest), to_write=True)
        return await slices.map_in_steps(session, entries, lambda part: [(SORTED_SET + one[1], one) for one in part])

    if count > CHANGES_PER_STEP_MAX:
        return await pops.take_many(session, key, count, choose_many, _with_score)

    def choose(found: Members, taken: Set[bytes]) -> dict[bytes, Entry]:
        entries = ByRank(0, count + len(taken) - 1, highest).of(as_sorted_set(found)) if count else []
        free = [entry for entry in entries if SORTED_SET + entry[1] not in taken]
        return {SORTED_SET + entry[1]: entry for entry in free[:count]}

    return await pops.take(session, key, SORTED_SET, lambda _: choose, _with_score)


def _with_score(entry: Entry, score: bytes) -> Entry:
    """Return `entry` with its score replaced by the encoded `score`."""
    return decode_score(score), entry[1]


def _entries_to_members(entries: Iterable[Entry]) -> list[elements.Member]:
    return [(member, encode_score(score)) for score, member in entries]


# Ranges.


class ByRank(NamedTuple):
    """A range of ranks. Both ends are inclusive, and negative ranks count from the end."""

    first: int
    last: int
    reverse: bool = False

    def span(self, found: Sized) -> range:
        """Return the ascending ranks that this range covers in `found`."""
        count = len(found)
        low = max(self.first + count if self.first < 0 else self.first, 0)
        high = min(self.last + count if self.last < 0 else self.last, count - 1)
        if low > high:
            return range(0)
        return range(count - 1 - high, count - low) if self.reverse else range(low, high + 1)

    def of(self, found: SortedSet) -> list[Entry]:
        """Return the entries of `found` that lie in this range."""
        span = self.span(found)
        return found.by_rank(span.start, span.stop)[:: -1 if self.reverse else 1]


class Between(NamedTuple):
    """A range between two scores or two names. A negative `limit` means no limit."""

    low: RangeBound
    high: RangeBound
    by_name: bool = False
    reverse: bool = False
    offset: int = 0
    limit: int = -1

    def span(self, found: SortedSet) -> range:
        """Return the positions that this range covers in `found`, in the order of scores or of names."""
        begin, end = map(found.name_index if self.by_name else found.score_index, (self.low, self.high))
        if not 0 <= self.offset < end - begin:
            return range(0)
        count = end - begin - self.offset if self.limit < 0 else min(self.limit, end - begin - self.offset)
        first = end - self.offset - count if self.reverse else begin + self.offset
        return range(first, first + count)


Range = ByRank | Between


def read_range(session: Session, key: Key, chosen: Range, to_write: bool = False) -> Operation[list[Entry]]:
    """Read the entries in a range, in steps if it is long. With `to_write`, they must be few enough for one write."""

    def read(members: Members) -> Operation[list[Entry]]:
        return read_range_of_open(session, members, chosen, to_write) if members else done([])

    return chain(elements.open_members(session, key, SORTED_SET, before_write=to_write), read)


async def read_range_of_open(session: Session, members: Members, chosen: Range, to_write: bool = False) -> list[Entry]:
    """Read a range like `read_range`, from a sorted set that is open already."""
    found = as_sorted_set(members)
    span = await paged_reads.read_fetching_pages(session.store, lambda: chosen.span(found))
    if to_write and len(span) > CHANGES_MAX:
        raise CallerError(f"one command can change at most {ELEMENTS_MAX} members; use several smaller ranges")
    entries = await paged_reads.read_in_parts(
        session, span, members.chunk_members(), _choose_range_reader(found, chosen), _size_of
    )
    if chosen.reverse:
        entries.reverse()
    return entries


def _choose_range_reader(found: SortedSet, chosen: Range) -> Callable[[int, int], list[Entry]]:
    return found.by_name if isinstance(chosen, Between) and chosen.by_name else found.by_rank


def _size_of(entries: Sequence[Entry]) -> int:
    return sum([len(member) + SCORE_BYTES for _, member in entries])


@read_modify_write
async def remove_range(session: Session, key: Key, chosen: Range) -> int:
    # Rewrite the whole set only inside a transaction. Outside one, that would remove what other clients have added
    # since the read.
    if session.workspace is not None:
        members = await elements.open_members(session, key, SORTED_SET)
        found = as_sorted_set(members)
        span, size = await paged_reads.read_fetching_pages(session.store, lambda: (chosen.span(found), len(found)))
        if paged_reads.is_cheaper_to_rewrite(len(span), size):
            spans, step = [range(span.start), range(span.stop, size)], members.chunk_members()
            rest = await paged_reads.read_if_fits_one_write(
                session, spans, step, _choose_range_reader(found, chosen), _size_of
            )
            if rest is not None:
                await elements.rewrite(
                    session, key, SORTED_SET, await slices.map_in_steps(session, rest, _entries_to_members)
                )
                return len(span)
    entries = await read_range(session, key, chosen, to_write=True)
    if not entries or session.is_consensus_key(key):
        return await elements.remove(session, key, SORTED_SET, [member for _, member in entries]) if entries else 0
    # Send the range of scores with each removal, so that a member stays if another client has moved it out of the range
    # since the read. Such a removal also needs a replica, since fallbacks may lack other members of the range.
    bounds = b"".join(map(encode_score, _scores_within(chosen, entries)))
    changes = (Change(REMOVE, SORTED_SET + member, bounds, IF_SCORE_WITHIN) for _, member in entries)
    return (await elements.change(session, key, await slices.collect_in_steps(session, changes))).count(1)


def _scores_within(chosen: Range, entries: list[Entry]) -> tuple[float, float]:
    """Return the lowest and highest score that the ascending range `chosen` covers, given the `entries` found in it."""
    if isinstance(chosen, ByRank):
        return -inf if chosen.first == 0 else entries[0][0], inf if chosen.last == -1 else entries[-1][0]
    if chosen.by_name:
        return -inf, inf
    low, high = cast(float, chosen.low.value), cast(float, chosen.high.value)
    return nextafter(low, inf) if chosen.low.after else low, high if chosen.high.after else nextafter(high, -inf)


async def replace(session: Session, key: Key, entries: list[Entry]) -> int:
    return await elements.replace(
        session, key, SORTED_SET, await slices.map_in_steps(session, entries, _entries_to_members)
    )


async def store_range(session: Session, target: Key, source: Key, chosen: Range) -> int:
    """Replace the target by a range of the source. Returns its size."""
    if target == source and session.coordinates_edits(target):
        return await in_place.store(session, target, SORTED_SET, SORTED_SET, _RangeInPlace(session, target, chosen))

    async def store(session: Session) -> int:
        return await replace(session, target, await read_range(session, source, chosen, to_write=True))

    return await atomically_if_possible(session, [target, source], store)


class _RangeInPlace(NamedTuple):
    """Computes the result of a ZRANGESTORE whose target is also its source. Implements `in_place.Source`."""

    session: Session
    key: Key
    chosen: Range

    async def edit(self, found: GetResult) -> in_place.Edit:
        edit, kept = in_place.Edit(), dict[bytes, ElementValue]()
        await slices.convert_slices(self.session, await self.result(found), kept.update)
        await edit.visit(self.session, self.key, found, lambda own: own[0].name[1:] in kept)
        return edit

    async def result(self, found: GetResult) -> list[elements.Member]:
        members = paged_reads.members_in(self.session, self.key, found)
        entries = await read_range_of_open(self.session, members, self.chosen, to_write=True)
        return await slices.map_in_steps(self.session, entries, _entries_to_members)


# Combining several keys. A plain set counts as a sorted set whose scores are all 1.

COMBINABLE_KINDS: Final = SET + SORTED_SET


class Combination(NamedTuple):
    """The arguments of ZUNION, ZINTER or ZDIFF. Each key's scores are multiplied by its weight before they are
    combined."""

    keys: Sequence[Key]
    weights: Sequence[float]
    operator: algebra.Operator
    aggregate: Aggregate = total


async def combine_sorted_sets(
    session: Session, how: Combination, earlier: algebra.ReadEarlier = algebra.NONE_READ
) -> list[Entry]:
    """Combine sorted sets, and return the entries in no particular order."""

    def weighted(place: int, part: Elements) -> dict[bytes, float]:
        return {member: rescoring.number(how.weights[place] * score) for score, member in SortedSet(part).entries()}

    result = await algebra.combine_keys(
        session, how.keys, COMBINABLE_KINDS, how.operator, weighted, how.aggregate, earlier
    )
    return await slices.map_in_steps(session, result, lambda part: [(score, member) for member, score in part])


async def store_combined(session: Session, target: Key, how: Combination) -> int:
    """Replace the target by the combination. Returns its size."""
    if target in how.keys and session.coordinates_edits(target):
        return await in_place.store(
            session, target, SORTED_SET, COMBINABLE_KINDS, _SortedSetsInPlace(session, target, how)
        )

    async def store(session: Session, earlier: algebra.ReadEarlier) -> int:
        return await replace(session, target, await combine_sorted_sets(session, how, earlier))

    return await algebra.store(session, target, how.keys, COMBINABLE_KINDS, store)


class _SortedSetsInPlace(algebra.InPlaceCombination[float]):
    """A combination of sorted sets into one of its sources. A sum becomes an increment of the target's score, and a
    minimum or maximum a conditional assignment. The coordinator applies the target's own weight."""

    def __init__(self, session: Session, target: Key, how: Combination) -> None:
        super().__init__(session, target, how.keys, how.operator)
        self._combination = how
        self._weights = [weight for key, weight in zip(how.keys, how.weights, strict=True) if key == target]

    async def combine_others(self, operator: algebra.Operator) -> list[tuple[bytes, float]]:
        keys, weights = [self.keys[at] for at in self.others], [self._combination.weights[at] for at in self.others]
        entries = await combine_sorted_sets(
            self.session, Combination(keys, weights, operator, self._combination.aggregate)
        )
        return await slices.map_in_steps(
            self.session, entries, lambda part: [(member, score) for score, member in part]
        )

    async def combine_all(self, earlier: algebra.ReadEarlier) -> list[elements.Member]:
        return await slices.map_in_steps(
            self.session, await combine_sorted_sets(self.session, self._combination, earlier), _entries_to_members
        )

    async def edit(self, found: GetResult) -> in_place.Edit | None:
        return await super().edit(found) if len(self._weights) == 1 else None

    def keep(self, edit: in_place.Edit, member: bytes) -> None:
        if self._weights != [1.0]:
            edit.add(Change(RESCORE, SORTED_SET + member, rescoring.encode(self._weights[0])))

    def merge(self, edit: in_place.Edit, member: bytes, own: Elements, value: float) -> None:
        conditions = IF_PRESENT if self.operator is algebra.Operator.INTERSECTION else ALWAYS
        name, weight, aggregate = SORTED_SET + member, self._weights[0], self._combination.aggregate
        if weight != 1.0 or (aggregate is total and own and not _can_store_as_increment(own, value)):
            edit.add(Change(RESCORE, name, rescoring.encode(weight, aggregate, value), conditions))
        elif aggregate is not total:
            edit.add(
                Change(ASSIGN, name, encode_score(value), conditions | (IF_GREATER if aggregate is max else IF_LESS))
            )
        elif value or not conditions:
            edit.add(Change(ADD, name, encode_score(value), conditions))


def _can_store_as_increment(own: Elements, amount: float) -> bool:
    """True if storing `amount` as an increment gives the correct score. That fails if infinities cancel, or if `amount`
    is lost to rounding in a much larger sum of increments."""
    assigned = [element for element in own if amount_in(element.value) is None]
    base = cast(float, value_of(assigned)) if assigned else 0.0
    return isclose(base + (sum(amounts_in(own)) + amount), cast(float, value_of(own)) + amount, rel_tol=1e-14)
