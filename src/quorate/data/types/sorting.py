"""Sorts a list, set or sorted set, as Redis's SORT does.

A *pattern* names another key, or a field of a hash, for each member: `weight:*` or `user:*->age`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import isnan, nan
from typing import Final, NamedTuple, cast

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_BYTES_MAX, ELEMENTS_MAX
from quorate.data import paged_reads, slices
from quorate.data.fan_out import for_each
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically, atomically_if_possible
from quorate.data.types import elements, hashes, lists, sorted_sets, strings
from quorate.metadata.table_names import is_reply_key
from quorate.values.elements.elements import LIST, SET, SORTED_SET, values

_LOOKUPS_PER_STEP: Final = 256
_LACKS_KEYS: Final = Failure("unavailable", "the transaction needs keys that are not loaded yet, and will run again")


class SortOptions(NamedTuple):
    key_of: Callable[[bytes], Key]
    """Converts a name that a pattern has produced to its key."""
    by: bytes | None = None
    """The pattern of the values to sort by. One without a `*` keeps the collection's own order."""
    get: Sequence[bytes] = ()
    """The patterns of the values to return in place of each member. `#` is the member itself."""
    offset: int = 0
    limit: int = -1
    descending: bool = False
    alphabetical: bool = False
    in_script: bool = False
    """True inside a script. If a pattern leads to an always-writable bucket, a script fails as a whole, whereas in a
    MULTI only the SORT fails."""


async def read(session: Session, key: Key, how: SortOptions) -> list[bytes | None]:
    """Return the sorted members, or the values that `how.get` selects for them."""
    return await _run_isolated(session, [key], how, lambda inside: _sort_and_select(inside, key, how))


async def store(session: Session, target: Key, source: Key, how: SortOptions) -> int:
    """Replace the target by a list with the result, and return its length."""

    async def body(inside: Session) -> int:
        found = await _sort_and_select(inside, source, how)
        return await lists.replace(inside, target, (value or b"" for value in found))

    lists.require_list_support(session, [target])
    return await (
        atomically(session, [target], body) if target == source else _run_isolated(session, [target, source], how, body)
    )


async def _run_isolated[T](
    session: Session, keys: list[Key], how: SortOptions, body: Callable[[Session], Operation[T]]
) -> T:
    """Run `body` as a transaction if the keys and the patterns are all in `conflicts=none` buckets."""
    patterns = [how.key_of(pattern) for pattern in (how.by or b"", *how.get) if b"*" in pattern]
    return await (atomically_if_possible(session, keys, body) if session.spans(patterns) else body(session))


async def _sort_and_select(session: Session, key: Key, how: SortOptions) -> list[bytes | None]:
    first = max(0, how.offset)
    if how.by is not None and b"*" not in how.by:
        last = -1 if how.limit < 0 else first + how.limit - 1
        members = await _read_members(session, key, sorted_sets.ByRank(first, last, how.descending))
        members = members if how.limit else []
    else:
        members = await _sort_members(session, await _read_members(session, key, sorted_sets.ByRank(0, -1)), how)
        members = (members[::-1] if how.descending else members)[first : None if how.limit < 0 else first + how.limit]
    return await _look_up_patterns(session, members, how.get, how) if how.get else [*members]


async def _read_members(session: Session, key: Key, chosen: sorted_sets.ByRank) -> list[bytes]:
    """Read a range of a collection in its own order. A set is ordered by name."""
    found = await session.get(key)
    elements.check_type(found, LIST + SET + SORTED_SET)
    members = paged_reads.members_in(session, key, found)
    kind = SET if found.collection is None else found.collection.elements[0].name[:1]
    if kind == SORTED_SET:
        entries = await sorted_sets.read_range_of_open(session, members, chosen)
        return await slices.map_in_steps(session, entries, lambda part: [member for _, member in part])

    def texts(begin: int, end: int) -> list[bytes]:
        return [cast(bytes, value) if kind == LIST else name for name, value in values(members.slice(begin, end))]

    span = await paged_reads.read_fetching_pages(session.store, partial(chosen.span, members))
    result = await paged_reads.read_in_parts(
        session, span, members.chunk_members(), texts, lambda part: sum(map(len, part))
    )
    return result[::-1] if chosen.reverse else result


async def _sort_members(session: Session, members: list[bytes], how: SortOptions) -> list[bytes]:
    def ranked(weight: bytes | None) -> object:
        return (weight is not None, weight) if how.alphabetical else _parse_sort_weight(weight)

    weights: Sequence[bytes | None] = (
        members if how.by is None else await _look_up_patterns(session, members, [how.by], how)
    )
    pairs = await slices.collect_in_steps(session, zip(map(ranked, weights), members, strict=True))
    return await slices.map_in_steps(
        session, await slices.sort_in_steps(session, pairs), lambda part: [one for _, one in part]
    )


def _parse_sort_weight(text: bytes | None) -> float:
    try:
        number = float(text or 0) if not text or not (b"_" in text or text[-1:].isspace()) else nan
    except ValueError:
        number = nan
    if isnan(number):
        raise CallerError("One or more scores can't be converted into double; use ALPHA to sort text")
    return number


async def _look_up_patterns(
    session: Session, members: list[bytes], patterns: Sequence[bytes], how: SortOptions
) -> list[bytes | None]:
    """Return the value that each pattern selects for the first member, then for the second, and so on."""
    if len(members) * len(patterns) > ELEMENTS_MAX:
        raise CallerError(f"SORT can look up at most {ELEMENTS_MAX} values; use LIMIT, or keep a sorted set")
    places = (_resolve_pattern(session, pattern, member, how) for member in members for pattern in patterns)
    wanted = await slices.collect_in_steps(session, places, _LOOKUPS_PER_STEP)
    if session.workspace is not None:
        keys = [one[0] for one in wanted if isinstance(one, tuple)]
        if not how.in_script:
            require_no_conflicts(session.store, keys, "SORT patterns that do not begin with their bucket need")
        if session.workspace.lacks(keys):
            raise Failed(_LACKS_KEYS)
    found: list[bytes | None] = []
    size_bytes = 0

    async def value_at(place: tuple[Key, bytes] | bytes | None) -> bytes | None:
        nonlocal size_bytes
        value = await _read_string_or_field(session, *place) if isinstance(place, tuple) else place
        size_bytes += len(value or b"")
        if size_bytes > COMMAND_BYTES_MAX:
            raise CallerError(f"the values total more than {COMMAND_BYTES_MAX} bytes; use LIMIT")
        session.hold(len(value or b""))
        return value

    for begin in range(0, len(wanted), _LOOKUPS_PER_STEP):
        if begin:
            await session.pause()
        found += await for_each(session, wanted[begin : begin + _LOOKUPS_PER_STEP], value_at)
    return found


def _resolve_pattern(
    session: Session, pattern: bytes, member: bytes, how: SortOptions
) -> tuple[Key, bytes] | bytes | None:
    """Return the key and the field (empty for a string) that a pattern selects, or its value if that needs no read."""
    before, star, after = pattern.partition(b"*")
    if not star:
        return member if pattern == b"#" else None
    suffix, _, field = after.partition(b"->")
    try:
        key = how.key_of(before + member + (suffix if field else after))
    except CallerError:
        return None  # The name is too long to be a key.
    require(session.account, Need.READ, key[0])
    return None if is_reply_key(*key) else (key, field)


async def _read_string_or_field(session: Session, key: Key, field: bytes) -> bytes | None:
    try:
        return (await hashes.get(session, key, [field]))[0] if field else await strings.get(session, key)
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return None
