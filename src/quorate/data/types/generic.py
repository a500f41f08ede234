"""Operations on keys of any type: existence, deletion, copying and renaming."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code
from quorate.data import moves, paged_reads, slices
from quorate.data.built_trees import CollectionCopy, begin_copy, builder_to_copy
from quorate.data.keys import Key, require_field_ttls, require_streams
from quorate.data.session import Failed, Operation, Session, size_of
from quorate.data.transactions import many_keys
from quorate.data.transactions.runner import atomically_if_possible
from quorate.data.ttls import BUCKET, NEVER, string_put
from quorate.data.types import lists, strings
from quorate.data.workspaces.operations import done, then
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import VALUE, Context
from quorate.metadata.users import ADMIN_ACCOUNT
from quorate.values.elements.changes import ALWAYS, ASSIGN, CLEAR, DELETE, IF_ABSENT, ONLY_IF_ABSENT, Change, new_string
from quorate.values.elements.elements import EXPIRY, HASH, LIST, STREAM, TYPE_NAMES
from quorate.values.expiry.fields import assignments
from quorate.values.pages.adoption import Builder
from quorate.values.pages.layout import roots_of
from quorate.values.requests import ChangeElements, DataWrite, PutRequest

_DELETE_ATTEMPTS_MAX: Final = 100
_DELETE_RETRY_MS: Final = 50


def type_of(session: Session, key: Key) -> Operation[str]:
    opened = session.open_value(key) if session.at_leader else None
    return then(session.get(key), type_in) if opened is None else done(TYPE_NAMES.get(opened.kind, "none"))


def type_in(found: GetResult) -> str:
    if found.collection is not None:
        return TYPE_NAMES[found.collection.elements[0].name[:1]]
    return "string" if found.siblings else "none"


def count_existing(session: Session, keys: Sequence[Key]) -> Operation[int]:
    """Count the keys that exist. A key that is named twice counts twice."""
    if len(keys) == 1:
        return then(type_of(session, keys[0]), lambda name: int(name != "none"))
    exists: dict[Key, bool] = {}
    read = many_keys.read_all(session, keys, lambda key, found: exists.update({key: found.found}))
    return then(read, lambda _: sum([exists[key] for key in keys]))


def delete(session: Session, keys: Sequence[Key]) -> Operation[int]:
    """Delete keys, and return how many of them existed."""
    if len(keys) == 1:
        return then(session.put(ChangeElements(*keys[0], DELETE)), lambda result: result.outcomes.count(1))
    return _delete_several(session, keys)


async def _delete_several(session: Session, keys: Sequence[Key]) -> int:
    deletes: dict[Key, DataWrite] = {}

    def add(part: list[Key]) -> None:
        deletes.update({key: ChangeElements(*key, DELETE) for key in part})

    await slices.convert_slices(session, list(keys), add)
    return await many_keys.write_all(session, list(deletes.values()))


async def delete_with_retries(session: Session, request: DataWrite) -> bool:
    """Send one delete of a command that deletes very many keys. Such a command can overload the node, so retry if that
    happens. For a request with the changes `DELETE`, returns whether the key existed."""
    attempts_left = _DELETE_ATTEMPTS_MAX
    while True:
        try:
            return (await session.put(request)).outcomes == (1,)
        except Failed as error:
            attempts_left -= 1
            if error.failure.kind != "overloaded" or not attempts_left or not session.connected:
                raise
            await session.pause(max(error.failure.retry_after_ms, _DELETE_RETRY_MS))


async def copy(session: Session, source: Key, target: Key, overwrite: bool) -> bool:
    """Copy a value with its content type and TTL. Returns False if the source is absent, or the target must not be
    replaced."""
    if source == target:
        raise CallerError("source and destination objects are the same")
    return await _run_copy_or_rename(
        session, source, target, overwrite, _copy, partial(atomically_if_possible, session, [source, target])
    )


async def _run_copy_or_rename(
    session: Session,
    source: Key,
    target: Key,
    overwrite: bool,
    body: Callable[[Session, Key, Key, bool, CollectionCopy | None], Operation[bool | None]],
    run: Callable[[Callable[[Session], Operation[bool | None]]], Operation[bool | None]],
) -> bool:
    """Run a copy or rename (`body`) inside the transaction that `run` may provide. A large source takes two passes.

    In the first pass, `body` finds that the source is large, and returns None. The collection is then copied while no
    key is locked. The second pass copies only what has changed since.
    """
    done = await run(lambda inside: body(inside, source, target, overwrite, None))
    if done is None:
        copied = await begin_copy(session, source, target, overwrite)
        done = await run(lambda inside: body(inside, source, target, overwrite, copied))
    return bool(done)


async def _adopt_copied_tree(
    session: Session,
    source: Key,
    found: GetResult,
    target: Key,
    overwrite: bool,
    builder: Builder,
    copied: CollectionCopy,
) -> bool:
    """Give the target a copy of the large collection in `found`. Returns False if the target exists and must not be
    replaced."""
    assert found.collection is not None
    there = None if overwrite else await read_target(session, target)
    if there is not None and there.found:
        return False
    await copied.update(session, builder, found.collection)
    expiry_ms = expiry_in_target(session, source, found, target)
    ttl_change = () if expiry_ms == BUCKET else (Change(ASSIGN, EXPIRY, expiry_ms),)
    if there is None or session.is_consensus_key(target):
        request = ChangeElements(*target, copied.adoption().changes() + ttl_change)
        return (await session.put(replace(request, condition=ALWAYS if overwrite else IF_ABSENT))).done
    try:
        await session.put(ChangeElements(*target, copied.adoption(there.context.clock).changes() + ttl_change))
    except Failed as error:
        if error.failure.code is not Code.KEY_CHANGED or not (await read_target(session, target)).found:
            raise
        return False
    return True


async def read_target(session: Session, target: Key) -> GetResult:
    """Read the target without checking the user's rights. This is allowed because a write with `IF_ABSENT` also reveals
    whether a key exists, and needs no right to read."""
    reader = session.fork()
    reader.account = ADMIN_ACCOUNT
    return await reader.get_before_write(target)


def require_target_supports_type(session: Session, found: GetResult, target: Key) -> None:
    """Raise `CallerError` if the target's bucket cannot hold the type of collection in `found`."""
    kind = b"" if found.collection is None else found.collection.elements[0].name[:1]
    if kind == LIST:
        lists.require_list_support(session, [target])
    elif kind == STREAM:
        require_streams(session.database.store, [target])
    elif kind == HASH and found.collection and len(roots_of(found.collection.elements)) > 1:
        require_field_ttls(session.database.store, target)  # A second tree means that fields have TTLs.


async def _copy(
    session: Session, source: Key, target: Key, overwrite: bool, copied: CollectionCopy | None
) -> bool | None:
    found = await session.get_before_write(source)
    return found.found and await _copy_found(session, source, found, target, overwrite, copied)


async def _copy_found(
    session: Session, source: Key, found: GetResult, target: Key, overwrite: bool, copied: CollectionCopy | None
) -> bool | None:
    require_target_supports_type(session, found, target)
    if builder := builder_to_copy(session, found):
        return (
            None
            if copied is None
            else await _adopt_copied_tree(session, source, found, target, overwrite, builder, copied)
        )
    found = await paged_reads.as_one_value(session, source, found)
    if overwrite or session.is_consensus_key(target):
        request = copy_request(session, source, found, target)
        return (await session.put(replace(request, condition=ALWAYS if overwrite else IF_ABSENT))).done
    session.hold(size_of(found))
    there = await session.get_before_write(target)
    return not there.found and await create(session, copy_request(session, source, found, target, there.context))


async def create(session: Session, request: DataWrite) -> bool:
    """Create a key in an always-writable bucket, after a read has found it absent. Returns False if another client has
    created it since.

    `request` either assigns a collection's members, or comes from `string_put` with the context of that read.
    """
    if type(request) is not PutRequest:
        request = replace(request, changes=(ONLY_IF_ABSENT, *request.changes))
    else:
        ttl_change = () if request.ttl_ms == BUCKET else (Change(ASSIGN, EXPIRY, request.expiry_ms),)
        changes = new_string(request.value, request.content_type) + ttl_change
        request = ChangeElements(request.bucket, request.key, changes)
    try:
        await session.put(request)
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return False
    return True


async def rename(session: Session, source: Key, target: Key, overwrite: bool = True) -> bool:
    """Rename a key. Returns False if the target exists and must not be overwritten."""
    return await _run_copy_or_rename(
        session, source, target, overwrite, _rename, partial(moves.run, session, source, target, moves.RENAME_NEEDS)
    )


async def _rename(
    session: Session, source: Key, target: Key, overwrite: bool, copied: CollectionCopy | None
) -> bool | None:
    found = await session.get_before_write(source)
    if not found.found:
        raise CallerError("no such key")
    if source == target:
        return overwrite
    is_copied = await _copy_found(session, source, found, target, overwrite, copied)
    if is_copied:
        await session.put(ChangeElements(*source, DELETE))
    return is_copied


def expiry_in_target(session: Session, source: Key, found: GetResult, target: Key) -> int:
    """Return the expiry that the value in `found` gets in the target key."""
    expiry_ms = found.own_expiry_ms
    if expiry_ms == NEVER and source[0] != target[0] and _is_permanent_by_default(session, source, found):
        expiry_ms = BUCKET
    if expiry_ms == BUCKET and source[0] != target[0] and not session.store.bucket_properties(target[0]).ttl:
        # The target bucket has no `ttl`, so keep the expiry that the source bucket's `ttl` gave this value.
        expiry_ms = (found.collection or found.siblings[-1]).expiry_ms or BUCKET
    return expiry_ms


def copy_request(
    session: Session, source: Key, found: GetResult, target: Key, seen: Context | None = None
) -> DataWrite:
    """Build the put that copies `found` to the target. It replaces the target's whole value or, if the context `seen`
    is given, only the versions that it covers."""
    expiry_ms = expiry_in_target(session, source, found, target)
    if found.collection is None:
        string = strings.latest(session.store, found.siblings)
        assert string is not None, "the source exists"
        return string_put(target, string.value, string.content_type, expiry_ms, session.now_ms(), seen)
    changes = list(assignments(found.collection.elements))
    if seen is None:
        changes.insert(0, Change(CLEAR, changes[0].name))
    if expiry_ms != BUCKET:
        changes.append(Change(ASSIGN, EXPIRY, expiry_ms))
    return ChangeElements(*target, tuple(changes))


def _is_permanent_by_default(session: Session, key: Key, found: GetResult) -> bool:
    """True if a string lacks a TTL only because its bucket has none. Quorate's first release stored such a string in
    the same way as one that a client had made permanent."""
    is_plain = bool(found.siblings) and found.siblings[-1].kind == VALUE
    return is_plain and not session.store.bucket_properties(key[0]).ttl
