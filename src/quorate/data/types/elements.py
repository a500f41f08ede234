"""Reads and writes that all collection types share.

A collection is a sorted list of elements. An element's name is one byte for the type (`kind`, such as `HASH`), followed
by the *member*: a hash's field, a set's member, or a list's position.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice, repeat
from operator import itemgetter
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError, Failure
from quorate.base.limits import (
    CHANGES_MAX,
    COLLECTION_READ_BYTES_MAX,
    COMMAND_BYTES_MAX,
    ELEMENTS_BYTES_MAX,
    ELEMENTS_MAX,
)
from quorate.data import built_trees, paged_reads, slices
from quorate.data.keys import Key, check_element_name
from quorate.data.session import Failed, Operation, Session, put_at_leader, size_of
from quorate.data.transactions import many_keys
from quorate.data.ttls import BUCKET
from quorate.data.workspaces.operations import chain, done, then
from quorate.dynamo.requests import GetResult, Outcomes
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.collections.edited_pages import EditedPages
from quorate.values.collections.members import READ_TOO_LARGE_ERROR, Members, PagedMembers
from quorate.values.elements.changes import ADD, ADDED, ALWAYS, ASSIGN, DELETE, REMOVE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY, LIST, STREAM, value_of, values
from quorate.values.pages import layout
from quorate.values.requests import ChangeElements

WRONG_TYPE: Final = Failure("wrong type", "Operation against a key holding the wrong kind of value")
TOO_LARGE: Final = f"these collections hold more than {COMMAND_BYTES_MAX} bytes; use fewer keys"

Member = tuple[bytes, ElementValue]
"""A member and its value."""

_first: Final = itemgetter(0)
_LOOKUPS_PER_STEP: Final = 256
"""How many members are looked up between two pauses. Each lookup may read a separate page."""
_RANDOM_MEMBERS_MAX: Final = COLLECTION_READ_BYTES_MAX // layout.ELEMENT_BYTES

# Reading.


def check_type(found: GetResult, kinds: bytes) -> None:
    """Raise WRONGTYPE unless the key is absent or has one of these types. `COUNTER` stands for strings."""
    if found.found and kinds.find(COUNTER if found.collection is None else found.collection.elements[0].name[:1]) < 0:
        raise Failed(WRONG_TYPE)


def members_at_leader(session: Session, key: Key, kinds: bytes, by_name: bool = False) -> Members | None:
    """Return the members of the key's open value, or None if the caller must get the key. Raises WRONGTYPE.

    Edits over pages can be read only by name or position. Lists and streams always are, and other types with `by_name`.
    """
    opened = session.open_value(key)
    if opened is None:
        return None
    if kinds.find(opened.kind) < 0:
        raise Failed(WRONG_TYPE)
    members = opened.members
    return members if by_name or not isinstance(members, EditedPages) or opened.kind in (LIST, STREAM) else None


def look[T](
    session: Session, key: Key, kinds: bytes, reader: Callable[[Members], T], before_write: bool = False
) -> Operation[T]:
    """Read a collection, and apply `reader` to it. Only the pages that `reader` touches are loaded.

    `reader` runs again whenever pages had to be fetched, so it must have no side effects, and must not keep its
    argument.
    """
    if (members := members_at_leader(session, key, kinds)) is not None:
        return done(reader(members))
    return _get_and_look(session, key, kinds, reader, before_write)


async def _get_and_look[T](
    session: Session, key: Key, kinds: bytes, reader: Callable[[Members], T], before_write: bool
) -> T:
    found = await (session.get_before_write(key) if before_write else session.get(key))
    check_type(found, kinds)
    return await paged_reads.read_collection(session, key, found, reader)


def count_members(session: Session, key: Key, kind: bytes) -> Operation[int]:
    members = members_at_leader(session, key, kind, by_name=True)
    return look(session, key, kind, len) if members is None else done(len(members))


def open_members(session: Session, key: Key, kinds: bytes, before_write: bool = False) -> Operation[Members]:
    """Open a collection for a read of several steps, each with `paged_reads.read_fetching_pages`. All steps see the
    same version."""
    if (members := members_at_leader(session, key, kinds)) is not None:
        return done(members)
    return _get_members(session, key, kinds, before_write)


async def _get_members(session: Session, key: Key, kinds: bytes, before_write: bool) -> Members:
    found = await (session.get_before_write(key) if before_write else session.get(key))
    check_type(found, kinds)
    return paged_reads.members_in(session, key, found)


def read[T](session: Session, key: Key, kind: bytes, convert: Callable[[Elements], Iterable[T]]) -> Operation[list[T]]:
    """Read a whole collection, and pass it through `convert` in chunks. Prefer `look` if a part is enough."""
    return chain(open_members(session, key, kind), partial(_convert_members, session, convert))


def _convert_members[T](
    session: Session, convert: Callable[[Elements], Iterable[T]], members: Members
) -> Operation[list[T]]:
    if not isinstance(members, PagedMembers):
        return done(list(convert(members.elements)))
    found: list[T] = []
    return then(paged_reads.for_each_chunk(session, members, lambda part: found.extend(convert(part))), lambda _: found)


async def get_all(session: Session, keys: Sequence[Key], kinds: bytes) -> list[GetResult]:
    """Read several collections as of one moment, without their pages. Raises `CallerError` if they are too large."""
    results: dict[Key, GetResult] = {}
    total_bytes = 0

    def take(key: Key, found: GetResult) -> None:
        nonlocal total_bytes
        more_bytes = size_of(found) - (size_of(results[key]) if key in results else 0)
        total_bytes += more_bytes
        if total_bytes > COMMAND_BYTES_MAX:
            raise CallerError(TOO_LARGE)
        session.hold(more_bytes)
        results[key] = found

    await many_keys.read_all(session, keys, take)
    for found in results.values():
        check_type(found, kinds)
    return [results[key] for key in keys]


def look_up_members(
    session: Session, key: Key, kind: bytes, members: Sequence[bytes], before_write: bool = False
) -> Operation[list[Elements]]:
    """Look up each of these members. The result for an absent member is empty."""
    names = [kind + member for member in members]
    opened = members_at_leader(session, key, kind, by_name=True) if len(names) <= _LOOKUPS_PER_STEP else None
    if opened is not None:
        return done(opened.all_named(names))
    return _get_named(session, key, kind, names, before_write)


async def _get_named(session: Session, key: Key, kind: bytes, names: list[bytes], before_write: bool) -> list[Elements]:
    found = await (session.get_before_write(key) if before_write else session.get(key, by_name=True))
    check_type(found, kind)
    if len(names) <= _LOOKUPS_PER_STEP:
        return await paged_reads.read_collection(session, key, found, lambda stored: stored.all_named(names))
    return await look_up_members_in(session, paged_reads.members_in(session, key, found), names)


async def look_up_members_in(session: Session, found: Members, names: Sequence[bytes]) -> list[Elements]:
    """Look up `names`, which include the type's byte, in a collection that is open already."""
    return await _look_up(session, found, len(names), lambda begin, end: found.all_named(names[begin:end]))


async def _look_up(
    session: Session, found: Members, count: int, read: Callable[[int, int], list[Elements]]
) -> list[Elements]:

    def size_of_part(part: Sequence[Elements]) -> int:
        elements = [element for member in part for element in member] if isinstance(found, PagedMembers) else []
        return layout.size_of(elements) - layout.ELEMENT_BYTES * len(elements)

    step = min(_LOOKUPS_PER_STEP, found.chunk_members())
    return await paged_reads.read_in_parts(session, range(count), step, read, size_of_part)


def contains(session: Session, key: Key, kind: bytes, members: Sequence[bytes]) -> Operation[list[bool]]:
    return then(look_up_members(session, key, kind, members), _are_present)


def _are_present(members: list[Elements]) -> list[bool]:
    return [len(member) > 0 for member in members]


async def random_members(
    session: Session, key: Key, kind: bytes, count: int, before_write: bool = False
) -> list[Member]:
    """Choose up to `count` distinct members at random. If `count` is negative, choose exactly `-count` members, and
    allow duplicates."""
    seed, found = _draw_random_seed(session), await open_members(session, key, kind, before_write)
    size = await paged_reads.read_fetching_pages(session.store, partial(len, found))
    if count >= size:
        everything: list[Member] = []
        await paged_reads.for_each_chunk(session, found, lambda part: everything.extend(values(part)))
        return everything
    if count > _RANDOM_MEMBERS_MAX:
        raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
    places = await slices.collect_in_steps(session, _random_indexes(seed, size, count))
    # Read in sorted order, so that each page is loaded only once.
    ordered: list[int] = await slices.sort_in_steps(
        session, places.copy() if count > 0 else list(dict.fromkeys(places))
    )
    chosen: dict[int, Member] = {}

    def read(begin: int, end: int) -> list[Elements]:
        part = {at: found.slice(at, at + 1) for at in ordered[begin:end]}
        chosen.update({at: (elements[0].name[1:], value_of(elements)) for at, elements in part.items()})
        return list(part.values())

    await slices.convert_slices(session, await _look_up(session, found, len(ordered), read), len)
    return await slices.map_in_steps(session, places, partial(map, chosen.pop if count > 0 else chosen.__getitem__))


def _draw_random_seed(session: Session) -> float:
    return (session.database.random if session.workspace is None else session.workspace.random)()


def make_sampler(session: Session) -> Callable[[Members, int], list[Elements]]:
    """Return a function that chooses random members. It makes the same choice on every call, so `look` can repeat
    it."""
    seed = _draw_random_seed(session)

    def choose(members: Members, count: int) -> list[Elements]:
        places = list(_random_indexes(seed, len(members), count))
        found: dict[int, Elements] = {}
        size_bytes = 0
        for place in sorted(set(places)):
            found[place] = members.slice(place, place + 1)
            size_bytes += layout.size_of(found[place])
            if size_bytes > COLLECTION_READ_BYTES_MAX:
                raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
        return [found[place] for place in places]

    return choose


def _random_indexes(seed: float, size: int, count: int) -> Iterator[int]:
    if not size or count >= size:
        yield from range(size)
    elif abs(count) == 1:
        yield int(seed * size)
    else:
        moved: dict[int, int] = {}
        for place in range(abs(count)):
            draw = xxh3_64_intdigest(b"%d" % place, int(seed * 2**53))
            if count < 0:
                yield draw % size
            else:  # A step of a Fisher-Yates shuffle.
                other = place + draw % (size - place)
                yield moved.get(other, other)
                moved[other] = moved.pop(place, place)


async def page(session: Session, key: Key, kind: bytes, after: bytes, count: int) -> tuple[Elements, bytes]:
    """Return up to `count` members that follow the name `after`, and the cursor of the next page, which is empty at the
    end.

    A member that exists throughout the scan is returned exactly once.
    """

    def reader(members: Members) -> tuple[Elements, bytes]:
        begin = members.index(after + b"\0") if after else 0
        end = begin + min(count, members.chunk_members())
        elements = members.slice(begin, end)
        return elements, elements[-1].name if end < len(members) else b""

    return await look(session, key, kind, reader)


# Writing. A function that is given an `expiry_ms` also sets the key's expiry.


def assign(
    session: Session,
    key: Key,
    kind: bytes,
    members: Iterable[Member],
    conditions: int = ALWAYS,
    expiry_ms: int = BUCKET,
) -> Operation[Outcomes]:
    """Set members. The outcome of each is `ADDED`, `CHANGED`, `UNCHANGED`, or None if the conditions are not met."""
    return _change_each(session, key, ASSIGN, kind, iter(members), conditions, expiry_ms)


def remove(
    session: Session, key: Key, kind: bytes, members: Iterable[bytes], expiry_ms: int = BUCKET
) -> Operation[int]:
    """Remove members, and return how many of them existed."""
    return then(_change_each(session, key, REMOVE, kind, zip(members, repeat(None)), ALWAYS, expiry_ms), _count_removed)


def _count_removed(outcomes: Outcomes) -> int:
    return outcomes.count(1)


def without_result(session: Session, write: Operation[object]) -> Operation[object]:
    """Run a `write` whose result nobody needs. It also succeeds if only that result is unknown."""
    return write if session.workspace is not None else _despite_unknown_result(session, write)


async def _despite_unknown_result(session: Session, write: Operation[object]) -> None:
    try:
        await write
    except Failed as error:
        if error.failure.code is not Code.REPLY_UNKNOWN:
            raise
        session.database.store.notifications.doubt()  # The write has published no keyspace event.


def count_added(outcomes: Outcomes) -> int:
    return outcomes.count(ADDED)


def _change_each(
    session: Session, key: Key, action: int, kind: bytes, members: Iterator[Member], conditions: int, expiry_ms: int
) -> Operation[Outcomes]:
    changes = _next_changes(action, kind, members, conditions)
    if len(changes) < slices.ITEMS_PER_STEP:
        return change(session, key, changes, expiry_ms)
    return _change_many(session, key, changes, partial(_next_changes, action, kind, members, conditions), expiry_ms)


def _next_changes(action: int, kind: bytes, members: Iterator[Member], conditions: int) -> list[Change]:
    return [Change(action, kind + name, value, conditions) for name, value in islice(members, slices.ITEMS_PER_STEP)]


async def _change_many(
    session: Session, key: Key, changes: list[Change], more: Callable[[], list[Change]], expiry_ms: int
) -> Outcomes:
    part = changes
    while len(part) == slices.ITEMS_PER_STEP:
        await session.pause()
        part = more()
        changes += part
    return await change(session, key, changes, expiry_ms)


def add(
    session: Session, key: Key, name: bytes, amount: ElementValue, conditions: int = ALWAYS, expiry_ms: int = BUCKET
) -> Operation[Any]:
    """Add `amount` to the number in the element `name`. Returns the outcome of an `ADD`, or None if the conditions are
    not met."""
    return then(change(session, key, [Change(ADD, name, amount, conditions)], expiry_ms), _first)


async def replace(session: Session, key: Key, kind: bytes, members: list[Member], expiry_ms: int = BUCKET) -> int:
    """Replace the key's value with a collection, and return its size. A long `members` list is emptied as it is
    used."""
    count = len(members)
    if builder := built_trees.builder_for(session, count):
        changes = (await built_trees.build_from_members(session, builder, key, kind, members)).changes()
    elif count > ELEMENTS_MAX:
        raise CallerError(f"one command can write at most {ELEMENTS_MAX} members, but the result has {count}")
    else:
        changes = (*DELETE, *[Change(ASSIGN, kind + member, value) for member, value in members])
        _check_size(changes)
    ttl_change = (Change(ASSIGN, EXPIRY, expiry_ms),) if count and expiry_ms != BUCKET else ()
    await session.put(ChangeElements(*key, changes + ttl_change))
    return count


async def rewrite(session: Session, key: Key, kind: bytes, kept: list[Member]) -> None:
    """Remove all members except `kept`, and keep the key's TTL. It must run in a transaction."""
    await replace(session, key, kind, kept, (await session.get(key)).own_expiry_ms)


def change(session: Session, key: Key, changes: Sequence[Change], expiry_ms: int = BUCKET) -> Operation[Outcomes]:
    """Make all these changes in one write. Returns the outcome of each."""
    if session.at_leader and expiry_ms == BUCKET:
        return done(put_at_leader(session, _put_of(key, changes, expiry_ms)).outcomes)
    return _send_changes(session, key, changes, expiry_ms)


async def _send_changes(session: Session, key: Key, changes: Sequence[Change], expiry_ms: int) -> Outcomes:
    outcomes = (await session.put(_put_of(key, changes, expiry_ms))).outcomes
    return outcomes if expiry_ms == BUCKET else outcomes[:-1]


def _put_of(key: Key, changes: Sequence[Change], expiry_ms: int) -> ChangeElements:
    _check_size(changes)
    with_ttl = tuple(changes) if expiry_ms == BUCKET else (*changes, Change(ASSIGN, EXPIRY, expiry_ms))
    return ChangeElements(key[0], key[1], with_ttl)


def _check_size(changes: Sequence[Change]) -> None:
    if len(changes) > CHANGES_MAX:
        raise CallerError(
            f"one command can change at most {ELEMENTS_MAX} members, but this one has {len(changes)}; split it"
        )
    size = 0
    for one in changes:
        check_element_name(len(one.name) - 1)
        size += len(one.name) + (len(one.value) if isinstance(one.value, bytes) else 0)
    if size > ELEMENTS_BYTES_MAX:
        raise CallerError(
            f"one command can write at most {ELEMENTS_BYTES_MAX} bytes of a collection, but this one has {size}; "
            "split it"
        )
