"""Lists, which need `conflicts=none` buckets.

Each element is stored under its *place*, a number that grows towards the tail. A push takes the next whole number,
and LINSERT a fraction. Other buckets have no lists, because two sides of a partition would use the same places.

A new list begins at a place that depends on the time. So a queue never reuses a place, even after it was empty, and a
requeued element returns to its old position.

A negative index counts from the end. A range includes both ends.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import count as count_from
from operator import itemgetter
from typing import Final, cast

from quorate.base.errors import CallerError
from quorate.base.limits import CHANGES_MAX, ELEMENTS_MAX
from quorate.data import paged_reads, slices
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.rights import Need, require
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically, read_modify_write
from quorate.data.types import elements
from quorate.data.workspaces.operations import chain, done, then
from quorate.dynamo.versions.record import Element, Elements
from quorate.values.collections.members import Members
from quorate.values.elements.changes import ASSIGN, REMOVE, Change
from quorate.values.elements.elements import LIST, LIST_MIDDLE, values
from quorate.values.requests import ChangeElements

LISTS_ERROR_PREFIX: Final = "lists need"

_POSITIONS_PER_MS: Final = 1 << 16
_FIRST_SEARCH_ELEMENTS: Final = 32
_INTEGER_NAME_BYTES: Final = len(LIST) + 8
_NAME_BYTES_MAX: Final = 256
_FRACTION_DIGIT_BYTES: Final = 4
_STEP_MAX: Final = 1 << 12
"""The largest gap that `name_between` leaves between a new name and the latest inserted one."""


def length(session: Session, key: Key) -> Operation[int]:
    return then(read_end(session, key, 0, True), itemgetter(1))


def get(session: Session, key: Key, index: int) -> Operation[bytes | None]:
    found = _read_list_with(session, key, lambda members: _element_at(members, index))
    return then(found, lambda one: _value_of(one[0]) if one else None)


async def read_range(session: Session, key: Key, first: int = 0, last: int = -1) -> list[bytes]:
    members, size = await _open_list(session, key)

    def read(begin: int, end: int) -> list[bytes]:
        return [_value_of(element) for element in members.slice(begin, end)]

    return await paged_reads.read_in_parts(
        session,
        _resolve_index_range(size, first, last),
        members.chunk_members(),
        read,
        lambda part: sum(map(len, part)),
    )


async def find_indexes(
    session: Session, key: Key, value: bytes, backwards: bool, compared_max: int, found_max: int = 0
) -> list[int]:
    """Return up to `found_max` indexes of `value` among the first or last `compared_max` elements. Zero means no
    limit."""
    found = await _search(session, key, value, backwards, found_max, compared_max)
    return await slices.map_in_steps(session, found, lambda part: [index for index, _ in part])


async def _search(
    session: Session, key: Key, value: bytes, backwards: bool, found_max: int, compared_max: int = 0
) -> list[tuple[int, bytes]]:
    """Return the index and stored name of up to `found_max` elements that equal `value`. Other requests run during a
    long search."""
    members, size = await _open_list(session, key)
    found: list[tuple[int, bytes]] = []
    done, step, most = 0, _FIRST_SEARCH_ELEMENTS, min(size, compared_max or size)
    while done < most and len(found) < (found_max or size):
        if done >= members.chunk_members():
            await session.pause()
        step = min(step, members.chunk_members(), most - done)
        begin = size - done - step if backwards else done
        search = partial(members.find_value, value, begin, begin + step)
        equal = await paged_reads.read_fetching_pages(session.store, search)
        found += reversed(equal) if backwards else equal
        done, step = done + step, 2 * step
    del found[found_max or size :]
    return found


@read_modify_write
def push(session: Session, key: Key, new: Sequence[bytes], left: bool, only_existing: bool = False) -> Operation[int]:
    """Add elements at one end, one after the other. Returns the new length."""

    def add_beyond(end: tuple[Sequence[Element], int]) -> Operation[int]:
        found, length = end
        if only_existing and not found:
            return done(0)
        step = -1 if left else 1
        place = _integer_position(found[0]) if found else LIST_MIDDLE + step * _POSITIONS_PER_MS * session.now_ms()
        changes = slices.collect_in_steps(session, map(_make_assignment, count_from(place + step, step), new))
        return then(chain(changes, partial(_write_changes, session, key)), lambda _: length + len(new))

    return chain(read_end(session, key, 1, left), add_beyond)


@read_modify_write
async def restore(session: Session, key: Key, name: bytes, value: bytes, left: bool) -> None:
    """Requeue a popped element under its old `name`. If that place is taken, push it onto the end that it came from."""
    if await _read_list_with(session, key, lambda members: members.named(name)):
        await push(session, key, [value], left)
    else:
        await _write_changes(session, key, [Change(ASSIGN, name, value)])


@read_modify_write
async def assign(session: Session, key: Key, index: int, value: bytes) -> None:
    exists, found = await _read_list_with(session, key, lambda members: (bool(members), _element_at(members, index)))
    if not found:
        raise CallerError("index out of range" if exists else "no such key")
    await _write_changes(session, key, [Change(ASSIGN, found[0].name, value)])


@read_modify_write
async def trim(session: Session, key: Key, first: int, last: int) -> None:
    """Remove all elements outside a range."""

    members, size = await _open_list(session, key)
    kept = _resolve_index_range(size, first, last)
    if paged_reads.is_cheaper_to_rewrite(size - len(kept), size):
        rest = await paged_reads.read_if_fits_one_write(
            session, [kept], members.chunk_members(), members.slice, _size_of
        )
        if rest is not None:
            await elements.rewrite(
                session, key, LIST, await slices.map_in_steps(session, rest, lambda part: values(tuple(part)))
            )
            return
    _check_count(size - len(kept))
    gone: list[Element] = []
    for span in (range(kept.start), range(kept.stop, size)):
        gone += await _read_elements(session, members, span)
    await _write_changes(session, key, await slices.map_in_steps(session, gone, _make_removals))


@read_modify_write
async def remove(session: Session, key: Key, value: bytes, count: int) -> int:
    """Remove `count` occurrences of `value`: from the tail if it is negative, and all if it is 0. Returns how
    many."""
    found = await _search(session, key, value, count < 0, min(abs(count) or CHANGES_MAX, CHANGES_MAX))
    _check_count(len(found))
    await _write_changes(session, key, [Change(REMOVE, name) for _, name in found])
    return len(found)


@read_modify_write
async def insert(session: Session, key: Key, pivot: bytes, value: bytes, after: bool) -> int:
    """Insert `value` next to `pivot`. Returns the new length, 0 if there is no list, or -1 if it lacks the pivot."""
    found = await _search(session, key, pivot, False, 1)
    size = await length(session, key)
    if not found:
        return -1 if size else 0
    at = found[0][0] + after
    await _write_changes(session, key, await _changes_to_insert(session, key, at, value))
    return size + 1


async def _changes_to_insert(session: Session, key: Key, at: int, value: bytes) -> list[Change]:
    """Return the changes that give `value` the index `at`. If no place is free there, the elements on the
    shorter side move outwards by one."""
    members, size = await _open_list(session, key)
    if 0 < at < size:
        low, high = await _read_elements(session, members, range(at - 1, at + 1))
        if name := name_between(low.name, high.name):
            return [Change(ASSIGN, name, value)]
    _check_count(min(at, size - at))
    step, span = (-1, range(at + 1)) if at < size - at else (1, range(at - 1, size))
    inner, *moved = (await _read_elements(session, members, span))[::step]
    last = moved[-1] if moved else inner

    def changes() -> Iterator[Change]:
        carried = value
        for element in moved:
            yield Change(ASSIGN, element.name, carried)
            carried = _value_of(element)
        yield _make_assignment(_integer_position(last) + step, carried)

    return await slices.collect_in_steps(session, changes())


def name_between(low: bytes, high: bytes) -> bytes:
    """Return a name that sorts between two elements' names, or an empty one if it would be too long."""
    longest = max(len(low), len(high))
    for size in range(longest, _NAME_BYTES_MAX, _FRACTION_DIGIT_BYTES)[:2]:
        below, above = [int.from_bytes(name.ljust(size, b"\0"), "big") for name in (low, high)]
        if step := (above - below) // 2:
            # The longer name is usually the latest insert. Staying close to it leaves room for further inserts.
            if size == longest and len(low) != len(high):
                step = min(step, _STEP_MAX)
            return (below + step if len(low) > len(high) else above - step).to_bytes(size, "big")
    return b""


async def replace(session: Session, key: Key, new: Iterable[bytes]) -> int:
    """Replace whatever the key holds by a list, and return its length."""
    places = enumerate(new, LIST_MIDDLE + _POSITIONS_PER_MS * session.now_ms())
    members = await slices.collect_in_steps(session, map(_as_member, places))
    return await elements.replace(session, key, LIST, members)


def _as_member(placed: tuple[int, bytes]) -> elements.Member:
    return placed[0].to_bytes(8, "big"), placed[1]


async def _read_elements(session: Session, members: Members, span: range) -> list[Element]:
    return await paged_reads.read_in_parts(session, span, members.chunk_members(), members.slice, _size_of)


async def move(session: Session, source: Key, target: Key, from_left: bool, to_left: bool) -> bytes | None:
    """Move one element to another list, and return it. Returns None if the source is empty."""

    async def push_and_remove(session: Session) -> bytes | None:
        found, _ = await read_end(session, source, 1, from_left)
        if not found:
            return None
        element = found[0]
        # Push first, because a list that is rotated would lose its TTL if it became empty in between.
        await push(session, target, [_value_of(element)], to_left)
        await _write_changes(session, source, _make_removals([element]))
        return _value_of(element)

    require_list_support(session, [source, target])
    return await atomically(session, [source, target], push_and_remove)


def require_list_support(session: Session, keys: Sequence[Key]) -> None:
    require_no_conflicts(session.store, keys, LISTS_ERROR_PREFIX)


def _read_list_with[T](session: Session, key: Key, reader: Callable[[Members], T]) -> Operation[T]:
    if not session.at_leader:
        require_list_support(session, [key])
    return elements.look(session, key, LIST, reader)


async def _open_list(session: Session, key: Key) -> tuple[Members, int]:
    """Open a list for a read of several steps, and return its members and its length."""
    if (members := elements.members_at_leader(session, key, LIST)) is not None:
        return members, len(members)
    require_list_support(session, [key])
    members = await elements.open_members(session, key, LIST)
    return members, await paged_reads.read_fetching_pages(session.store, partial(len, members))


def read_end(session: Session, key: Key, count: int, left: bool) -> Operation[tuple[Sequence[Element], int]]:
    """Return up to `count` elements from one end inwards, and the list's length."""
    found = () if session.workspace is None else session.workspace.edited_elements(key)
    if found and found[0].name[:1] == LIST:
        require(session.account, Need.READ, key[0])
        return done((found[:count] if left else found[: -count - 1 : -1], len(found)))
    if count > slices.ITEMS_PER_STEP:
        return _read_end_in_steps(session, key, count, left)
    return _read_list_with(session, key, partial(_elements_at_end, count, left))


async def _read_end_in_steps(session: Session, key: Key, count: int, left: bool) -> tuple[Sequence[Element], int]:
    members, size = await _open_list(session, key)
    _check_count(min(count, size))
    taken = await _read_elements(session, members, range(size)[:count] if left else range(size)[-count:])
    return taken if left else taken[::-1], size


def _elements_at_end(count: int, left: bool, members: Members) -> tuple[Elements, int]:
    size = len(members)
    return members.slice(0, count) if left else members.slice(max(0, size - count), size)[::-1], size


def _check_count(count: int) -> None:
    if count > ELEMENTS_MAX:
        raise CallerError(f"one command can change at most {ELEMENTS_MAX} elements; use several smaller commands")


def _size_of(found: Sequence[Element]) -> int:
    return sum([len(element.name) + len(_value_of(element)) for element in found])


def _element_at(members: Members, index: int) -> Elements:
    place = index + len(members) if index < 0 else index
    return members.slice(place, place + 1) if place >= 0 else ()


def _write_changes(session: Session, key: Key, changes: list[Change]) -> Operation[object]:
    return session.put(ChangeElements(key[0], key[1], tuple(changes))) if changes else done(None)


def _resolve_index_range(size: int, first: int, last: int) -> range:
    begin = min(size, max(0, first + size if first < 0 else first))
    return range(begin, max(begin, min(size, (last + size if last < 0 else last) + 1)))


def _integer_position(element: Element) -> int:
    """The integer part of the element's sort position. Elements added by LINSERT also have a fractional part."""
    return int.from_bytes(element.name[1:_INTEGER_NAME_BYTES], "big")


def _value_of(element: Element) -> bytes:
    return cast(bytes, element.value)


def _make_assignment(place: int, value: bytes) -> Change:
    return Change(ASSIGN, LIST + place.to_bytes(8, "big"), value)


def _make_removals(found: Sequence[Element]) -> list[Change]:
    return [Change(REMOVE, element.name) for element in found]
