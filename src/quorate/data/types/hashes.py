"""Hashes. Each field merges separately: of two concurrent values, the later one wins."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, cast

from quorate.base.limits import ELEMENTS_BYTES_MAX, SHORT_NAME_BYTES_MAX
from quorate.data import slices
from quorate.data.keys import Key
from quorate.data.session import Operation, Session
from quorate.data.transactions.one_key import exclusively
from quorate.data.transactions.runner import atomically
from quorate.data.ttls import BUCKET, NEVER
from quorate.data.types import elements
from quorate.data.workspaces.operations import chain, then
from quorate.dynamo.requests import Outcome
from quorate.storage.element_types import Elements
from quorate.values.elements.changes import ADDED, ASSIGN, IF_ABSENT, REMOVE, Change
from quorate.values.elements.elements import HASH, value_of, values
from quorate.values.expiry import fields as ttls
from quorate.values.requests import ChangeElements


class Field(NamedTuple):
    value: bytes
    expiry_ms: int = NEVER


Fields = dict[bytes, Field]
type Editor[T] = Callable[[Fields, int], Iterator[T]]
"""A callback that receives the fields and the Unix time in milliseconds. It edits the fields in place, and yields one
result for each requested name."""


def get(session: Session, key: Key, fields: Sequence[bytes]) -> Operation[list[bytes | None]]:
    named = elements.look_up_members(session, key, HASH, fields)
    return chain(named, lambda found: slices.map_in_steps(session, found, _field_values))


def _field_values(fields: list[Elements]) -> list[Any]:
    return [value_of(field) if field else None for field in fields]


async def get_with_ttls(session: Session, key: Key, names: Sequence[bytes]) -> Fields:
    """Look up these fields. Absent ones are left out."""
    found: Fields = {}

    def take(part: list[Elements]) -> None:
        found.update({one[0].name[1:]: Field(cast(bytes, value_of(one)), ttls.expiry_of(one)) for one in part if one})

    await slices.convert_slices(session, await elements.look_up_members(session, key, HASH, names), take)
    return found


async def edit[T](session: Session, key: Key, names: Sequence[bytes], editor: Editor[T]) -> list[T]:
    """Atomically read the fields `names`, let `editor` change them, and store the changes. Returns what `editor`
    yields."""

    async def body(inside: Session) -> list[T]:
        before = await get_with_ttls(inside, key, names)
        after = dict(before)
        results = await slices.collect_in_steps(inside, editor(after, inside.now_ms()))
        changed = (name for name in dict.fromkeys(names) if before.get(name) is not after.get(name))
        if changes := await slices.collect_in_steps(
            inside, (_change_for_field(name, after.get(name)) for name in changed)
        ):
            await elements.change(inside, key, changes)
        return results

    return await exclusively(session, key, lambda inside: atomically(inside, [key], body))


def _change_for_field(name: bytes, field: Field | None) -> Change:
    return Change(REMOVE, HASH + name) if field is None else ttls.assignment(HASH + name, *field)


def items(session: Session, key: Key) -> Operation[list[tuple[bytes, Any]]]:
    return elements.read(session, key, HASH, values)


def assign(session: Session, key: Key, fields: Iterable[tuple[bytes, bytes]]) -> Operation[int]:
    """Set fields, and return how many of them are new."""
    return then(elements.assign(session, key, HASH, fields), elements.count_added)


def make_assign_request(key: Key, field: bytes, value: bytes) -> ChangeElements | None:
    """Build the request that `assign` sends for one field, for callers without a session. Returns None if it is too
    large."""
    name = HASH + field
    if len(field) > SHORT_NAME_BYTES_MAX or len(name) + len(value) > ELEMENTS_BYTES_MAX:
        return None
    return ChangeElements(*key, (Change(ASSIGN, name, value),))


async def assign_if_absent(session: Session, key: Key, field: bytes, value: bytes) -> bool:
    def assign_field(inside: Session) -> Operation[tuple[Outcome, ...]]:
        return elements.assign(inside, key, HASH, [(field, value)], IF_ABSENT)

    return ADDED in await exclusively(session, key, assign_field)


def add(session: Session, key: Key, field: bytes, amount: float, expiry_ms: int = BUCKET) -> Operation[int | bytes]:
    """Add to the number in a field. Returns the sum, as `counters.add` does."""
    return elements.add(session, key, HASH + field, amount, expiry_ms=expiry_ms)
