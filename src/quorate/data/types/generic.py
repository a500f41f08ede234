"""Operations on keys of any type: existence, deletion, copying and renaming."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.core.cells import COUNTER, EXPIRY, TYPE_NAMES, assigned_again
from quorate.core.changes import ALWAYS, ASSIGN, CLEAR, DELETE, IF_ABSENT, WITHDRAW, Change
from quorate.core.errors import CallerError
from quorate.core.record import VALUE, Context
from quorate.core.store import GetResult, PutRequest
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.lifetimes import BUCKET, NEVER, string_put
from quorate.data.session import Failed, Session, size_of
from quorate.data.transactions import many_keys
from quorate.data.transactions.runner import atomically_across
from quorate.data.types import strings


async def type_of(session: Session, key: Key) -> str:
    """The name that Redis's TYPE uses."""
    found = await session.get(key)
    if found.collection is not None:
        return TYPE_NAMES[found.collection.cells[0].name[:1]]
    return "string" if found.siblings else "none"


async def count_existing(session: Session, keys: Sequence[Key]) -> int:
    """A key that is named twice counts twice."""
    exists: dict[Key, bool] = {}
    await many_keys.read_all(session, keys, lambda key, found: exists.update({key: found.found}))
    return sum([exists[key] for key in keys])


async def delete(session: Session, keys: Sequence[Key]) -> int:
    """Returns how many of the keys existed."""
    writes = [PutRequest(*key, changes=DELETE) for key in dict.fromkeys(keys)]
    return await many_keys.write_all(session, writes)


async def copy(session: Session, source: Key, target: Key, overwrite: bool) -> bool:
    """Copy a value with its content type and lifetime. False: the source is absent, or the target exists."""
    if source == target:
        raise CallerError("source and destination objects are the same")
    return await atomically_across(session, [source, target], lambda inside: _copy(inside, source, target, overwrite))


async def _copy(session: Session, source: Key, target: Key, overwrite: bool) -> bool:
    found = await session.get_before_write(source)
    if not found.found:
        return False
    if overwrite or session.is_register(target):
        request = _copied(session, source, found, target)
        return (await session.put(replace(request, condition=ALWAYS if overwrite else IF_ABSENT))).done
    session.hold(size_of(found))
    there = await session.get_before_write(target)
    return not there.found and (await session.put(_copied(session, source, found, target, there.context))).done


async def rename(session: Session, source: Key, target: Key, overwrite: bool = True) -> bool:
    """False: the target exists, and must not be overwritten."""
    if not overwrite:
        require_no_conflicts(session.store, [target])
    return await atomically_across(session, [source, target], lambda inside: _rename(inside, source, target, overwrite))


async def _rename(session: Session, source: Key, target: Key, overwrite: bool) -> bool:
    """Writes the target first, so the value is never missing. What other clients add to the source meanwhile stays."""
    found = await session.get_before_write(source)
    if not found.found:
        raise CallerError("no such key")
    if source == target:
        return overwrite
    request = replace(_copied(session, source, found, target), condition=ALWAYS if overwrite else IF_ABSENT)
    if not (await session.put(request)).done:
        return False
    session.progress = "the value was copied, but the old key may still exist; repeat the command"
    try:
        await session.put(PutRequest(*source, changes=DELETE if session.workspace else _withdrawn(found)))
    except Failed as error:
        if error.failure.kind != "wrong type":  # Otherwise, another client has replaced the source.
            raise
    return True


def _copied(session: Session, source: Key, found: GetResult, target: Key, seen: Context | None = None) -> PutRequest:
    """The put of `found` to the target. It replaces everything there, or only what was `seen`."""
    expiry_ms = found.own_expiry_ms
    if expiry_ms == NEVER and source[0] != target[0] and _is_permanent_by_default(session, source, found):
        expiry_ms = BUCKET
    if expiry_ms == BUCKET and source[0] != target[0] and not session.store.bucket_properties(target[0]).ttl:
        # The source bucket's ttl was to end this value, and no ttl takes its place.
        expiry_ms = (found.collection or found.siblings[-1]).expiry_ms or BUCKET
    if found.collection is None:
        string = strings.latest(session.store, found.siblings)
        assert string is not None, "the source exists"
        return string_put(target, string.value, string.content_type, expiry_ms, session.now_ms(), seen)
    changes = [Change(ASSIGN, name, value) for name, value in assigned_again(found.collection.cells)]
    if seen is None:
        changes.insert(0, Change(CLEAR, changes[0].name))
    if expiry_ms != BUCKET:
        changes.append(Change(ASSIGN, EXPIRY, expiry_ms))
    return PutRequest(*target, changes=tuple(changes))


def _is_permanent_by_default(session: Session, key: Key, found: GetResult) -> bool:
    """True for a string that was put without a lifetime, in the form of feature level 1, into a bucket without one."""
    is_plain = bool(found.siblings) and found.siblings[-1].kind == VALUE
    return is_plain and not session.store.bucket_properties(key[0]).ttl


def _withdrawn(found: GetResult) -> tuple[Change, ...]:
    """Removes what was read, and nothing that was added since."""
    if found.collection is None:
        return (Change(WITHDRAW, COUNTER, found.siblings[-1].value),)
    return tuple([Change(WITHDRAW, name, value) for name, value in assigned_again(found.collection.cells)])
