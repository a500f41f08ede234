"""Strings. A command that needs a single value takes the latest sibling, or refuses (`values.versions.conflicts`).

In an always-writable bucket, a write with a condition is a key transaction, and the key's coordinator applies APPEND,
SETRANGE and KEEPTTL in one step.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import COMMAND_BYTES_MAX
from quorate.base.reply_codes import VALUE_TOO_LARGE_ADVICE
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions import many_keys
from quorate.data.transactions.one_key import exclusively
from quorate.data.transactions.runner import atomically, read_modify_write
from quorate.data.ttls import BUCKET, expiry_after, string_put
from quorate.data.types import elements
from quorate.data.workspaces.operations import then
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Sibling
from quorate.interface.store import KeyStore
from quorate.values.elements.changes import (
    ALWAYS,
    ASSIGN,
    DELETE,
    EXCHANGE,
    IF_ABSENT,
    IF_PRESENT,
    KEEP_EXPIRY_CHANGE,
    Change,
    patch,
)
from quorate.values.elements.elements import COUNTER, EXPIRY, NUMBER_TYPE
from quorate.values.requests import ChangeElements, PutRequest
from quorate.values.versions.conflicts import must_be_merged, siblings_error

MSETNX_NEEDS: Final = "MSETNX of several keys needs"
_GETDEL_ATTEMPTS_MAX: Final = 10
"""The most attempts that GETDEL makes if other clients keep taking the value first."""

ValueCondition = Callable[[bytes | None], bool]
"""A condition on the current value, which is None if the key is absent."""


def latest(store: KeyStore, siblings: list[Sibling]) -> Sibling | None:
    """Return the latest sibling. Raises `CallerError` if the others must not be hidden."""
    if len(siblings) > 1:
        store.count("resp_get_conflict")
        if must_be_merged(siblings):
            raise siblings_error()
    return siblings[-1] if siblings else None


def _string_in(session: Session, found: GetResult) -> bytes | None:
    """Return the string in `found`, or None. Raises WRONGTYPE if the key has another type."""
    elements.check_type(found, COUNTER)
    sibling = latest(session.store, found.siblings)
    return None if sibling is None else sibling.value


def get(session: Session, key: Key) -> Operation[bytes | None]:
    return then(session.get(key), partial(_string_in, session))


async def get_many(session: Session, keys: Sequence[Key]) -> list[bytes | None]:
    """Read several strings. A key of another type counts as absent."""
    values: dict[Key, bytes | None] = {}
    copies, total_bytes = Counter(keys), 0

    def take(key: Key, found: GetResult) -> None:
        nonlocal total_bytes
        sibling = latest(session.store, found.siblings)
        value = None if sibling is None else sibling.value
        more_bytes = copies[key] * (len(value or b"") - len(values.get(key) or b""))
        total_bytes += more_bytes
        if total_bytes > COMMAND_BYTES_MAX:
            raise CallerError(f"the values total more than {COMMAND_BYTES_MAX} bytes; ask for fewer keys")
        session.hold(more_bytes)
        values[key] = value

    await many_keys.read_all(session, keys, take)
    return [values[key] for key in keys]


async def get_pair(session: Session, first: Key, second: Key) -> tuple[bytes, bytes]:
    """Read two strings as of one moment. An absent key counts as empty."""
    found: dict[Key, GetResult] = {}
    await many_keys.read_all(session, [first, second], found.__setitem__)
    one, other = found[first], found[second]
    if one.collection is not None or other.collection is not None:
        raise CallerError("The specified keys must contain string values")
    return _string_in(session, one) or b"", _string_in(session, other) or b""


async def get_range(session: Session, key: Key, first: int, last: int) -> bytes:
    """Return a substring. Both ends are inclusive, and negative ones count from the end."""
    value = await get(session, key) or b""
    if last < first < 0:
        return b""
    first, last = [max(0, at + len(value) if at < 0 else at) for at in (first, last)]
    return value[first : last + 1]


def put(session: Session, key: Key, value: bytes, ttl_ms: int = BUCKET, condition: int = ALWAYS) -> Operation[bool]:
    """Replace whatever the key holds. Returns whether the `condition`, `IF_ABSENT` or `IF_PRESENT`, was met."""
    session.database.check_value(value)
    request = PutRequest(*key, value, ttl_ms=ttl_ms, condition=condition)
    sent = exclusively(session, key, lambda inside: inside.put(request)) if condition else session.put(request)
    return then(sent, lambda result: result.done)


async def put_many(session: Session, values: Mapping[Key, bytes]) -> None:
    for value in values.values():
        session.database.check_value(value)
    session.hold(sum(map(len, values.values())))
    await many_keys.write_all(session, [PutRequest(*key, value) for key, value in values.items()])


async def put_many_if_absent(session: Session, values: Mapping[Key, bytes]) -> bool:
    """Write all keys, or none if any exists. Returns whether it has written."""
    if len(values) == 1:
        return await put(session, *next(iter(values.items())), condition=IF_ABSENT)
    require_no_conflicts(session.store, values, MSETNX_NEEDS)

    async def put_if_all_absent(session: Session) -> bool:
        if any([(await session.get(key)).found for key in values]):
            return False
        await put_many(session, values)
        return True

    return await atomically(session, values, put_if_all_absent)


async def exchange(
    session: Session, key: Key, value: bytes | None, expiry_ms: int = BUCKET, condition: int = ALWAYS
) -> bytes | None:
    """Replace the string, or delete it if `value` is None. Returns the old value, even if the condition is not met.
    With a condition, it must run `exclusively`."""
    session.database.check_value(value or b"")
    changes = [Change(EXCHANGE, b"", value)]
    if expiry_ms != BUCKET:
        changes.append(Change(ASSIGN, EXPIRY, expiry_ms))
    for left in reversed(range(_GETDEL_ATTEMPTS_MAX)):
        try:
            result = await session.put(ChangeElements(*key, tuple(changes), condition=condition))
            break
        except Failed as error:
            if error.failure.code is not Code.TAKEN_BY_ANOTHER or not left or not session.connected:
                raise
    if result.before is not None:
        return _string_in(session, result.before)
    old = result.outcomes[0]
    assert old is None or isinstance(old, bytes)
    return old


class SetOptions(NamedTuple):
    ttl_ms: int = BUCKET
    keep_ttl: bool = False
    condition: int = ALWAYS
    test: ValueCondition | None = None
    get: bool = False
    """True if the command returns the old value."""
    expiry_ms: int = 0
    """The expiry in Unix milliseconds. If it is set, it overrides `ttl_ms`."""

    def expiry(self, now_ms: int) -> int:
        return self.expiry_ms or expiry_after(self.ttl_ms, now_ms)


def put_with_options(session: Session, key: Key, value: bytes, options: SetOptions) -> Operation[bool | bytes | None]:
    """Run SET with options. Returns the old value if the options ask for it, or else whether the value was written."""
    session.database.check_value(value)
    if options.condition == ALWAYS and options.test is None:
        return _put_with_options(session, key, value, options)
    return exclusively(session, key, lambda inside: _put_with_options(inside, key, value, options))


async def _put_with_options(session: Session, key: Key, value: bytes, options: SetOptions) -> bool | bytes | None:
    if options.keep_ttl and session.coordinates_edits(key):
        require(session.account, Need.READ, key[0])
        changes = (*(() if options.get else DELETE), Change(EXCHANGE, b"", value), KEEP_EXPIRY_CHANGE)
        old = (await session.put(ChangeElements(*key, changes))).outcomes[-2]
        assert old is None or isinstance(old, bytes)
        return old if options.get else True
    if options.test is not None or (options.keep_ttl and options.condition != IF_ABSENT):
        return await _put_after_read(session, key, value, options)
    if options.get:
        return await exchange(session, key, value, options.expiry(session.now_ms()), options.condition)
    if options.expiry_ms:
        request = string_put(key, value, "", options.expiry_ms, session.now_ms())
        return (await session.put(replace(request, condition=options.condition))).done
    return await put(session, key, value, options.ttl_ms, options.condition)


@read_modify_write
async def _put_after_read(session: Session, key: Key, value: bytes, options: SetOptions) -> bool | bytes | None:
    found = await session.get_before_write(key)
    old = _string_in(session, found) if options.get or options.test else None
    if (options.condition == IF_PRESENT and not found.found) or (options.test and not options.test(old)):
        return old if options.get else False
    now_ms = session.now_ms()
    expiry_ms = found.own_expiry_ms if options.keep_ttl else options.expiry(now_ms)
    if options.get:
        return await exchange(session, key, value, expiry_ms)
    return (await session.put(string_put(key, value, "", expiry_ms, now_ms))).done


def delete_if(session: Session, key: Key, test: ValueCondition) -> Operation[bool]:
    return exclusively(session, key, lambda inside: _delete_after_read(inside, key, test))


@read_modify_write
async def _delete_after_read(session: Session, key: Key, test: ValueCondition) -> bool:
    old = await get(session, key)
    if old is None or not test(old):
        return False
    await session.put(PutRequest(*key, delete=True))
    return True


async def append(session: Session, key: Key, suffix: bytes) -> int:
    """Append `suffix`, and return the new length."""
    if session.coordinates_edits(key):
        return await _patch_at_coordinator(session, key, -1, suffix)
    return await edit(session, key, lambda value: value + suffix, creates=True, rewrites=True)


async def set_range(session: Session, key: Key, offset: int, part: bytes) -> int:
    """Overwrite a part of the value, which is padded with zeros up to `offset`. Returns the new length."""
    end, most = offset + len(part), session.database.value_bytes_max
    if part and end > most:
        limit = f"a value has at most {most} bytes. {VALUE_TOO_LARGE_ADVICE}"
        raise CodedError(f"string exceeds maximum allowed size (proto-max-bulk-len): {limit}", Code.VALUE_TOO_LARGE)
    if part and session.coordinates_edits(key):
        return await _patch_at_coordinator(session, key, offset, part)

    def patched(value: bytes) -> bytes:
        return value[:offset].ljust(offset, b"\0") + part + value[end:] if part else value

    return await edit(session, key, patched, creates=bool(part), rewrites=bool(part))


async def _patch_at_coordinator(session: Session, key: Key, offset: int, part: bytes) -> int:
    require(session.account, Need.READ, key[0])
    session.database.check_value(part)
    changes = patch(offset, part, session.database.value_bytes_max)
    size = (await session.put(ChangeElements(*key, changes))).outcomes[0]
    assert isinstance(size, int)
    return size


@read_modify_write
async def edit(
    session: Session, key: Key, change: Callable[[bytes], bytes], creates: bool, rewrites: bool = False
) -> int:
    """Replace the value with `change(value)`, and return the new length. `change` may be called several times.

    The key keeps its own TTL and its content type. With `creates`, an absent key is created. With `rewrites`, an
    unchanged value is written too, which restarts the bucket's `ttl`.
    """
    found = await session.get_before_write(key)
    old = _string_in(session, found)
    value = change(old or b"")
    if creates if old is None else rewrites or value != old:
        session.database.check_value(value)
        content_type = found.siblings[-1].content_type if found.siblings else ""
        if content_type == NUMBER_TYPE and value != old:
            content_type = ""  # An edited number is unlikely to be valid JSON, so drop its content type.
        await session.put(string_put(key, value, content_type, found.own_expiry_ms, session.now_ms(), found.context))
    return len(value)
