"""Operations on keys of any type: existence, deletion, copying and renaming."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.core.cells import EXPIRY, LIST, TYPE_NAMES, assigned_again
from quorate.core.changes import ALWAYS, ASSIGN, CLEAR, DELETE, IF_ABSENT, Change
from quorate.core.errors import CallerError
from quorate.core.record import EMPTY_CONTEXT, VALUE, Context
from quorate.core.store import GetResult, PutRequest
from quorate.data import moves, paged_reads
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.lifetimes import BUCKET, NEVER, string_put
from quorate.data.session import Session, size_of
from quorate.data.transactions import many_keys
from quorate.data.transactions.runner import atomically_across
from quorate.data.types import lists, strings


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
    found = await paged_reads.as_one_value(session, source, found)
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
    return await moves.run(session, source, target, lambda inside: _rename(inside, source, target, overwrite))


async def _rename(session: Session, source: Key, target: Key, overwrite: bool) -> bool:
    """Writes the target first, so the value is never missing. What other clients add to the source meanwhile stays."""
    found = await session.get_before_write(source)
    if not found.found:
        raise CallerError("no such key")
    if source == target:
        return overwrite
    found = await paged_reads.as_one_value(session, source, found)
    first, *others = _each_sibling(session, found, target)
    request = replace(_copied(session, source, first, target), condition=ALWAYS if overwrite else IF_ABSENT)
    if not (await session.put(request)).done:
        return False
    session.progress = "some siblings were copied, and the old key still has all"
    for other in others:
        await session.put(_copied(session, source, other, target, EMPTY_CONTEXT))
    if session.workspace:
        await session.put(PutRequest(*source, changes=DELETE))
    else:
        await moves.remove(session, source, found)
    return True


def _each_sibling(session: Session, found: GetResult, target: Key) -> list[GetResult]:
    """`found` as values that one put each can write, the oldest first."""
    if len(found.siblings) < 2:
        return [found]
    if session.workspace or session.store.bucket_properties(target[0]).conflicts != "siblings":
        raise CallerError(
            f"the key has {len(found.siblings)} siblings, which can move only to a conflicts=siblings bucket, and not "
            "in a transaction; read them with KV.GET, and write one value first"
        )
    return [replace(found, siblings=[one]) for one in found.siblings]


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
    if found.collection.cells[0].name[:1] == LIST:
        lists.require_order(session, [target])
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
