"""Runs a …STORE command whose target is one of its sources, in an always-writable bucket.

Replacing the key would lose what other clients write between the read and the write. Instead, one write *edits* the
target: it adds or merges the members of the other sources, and removes the versions that it has read of members that
must go. So the command merges with concurrent writes, as SADD and ZINCRBY do.

Two such commands would not merge with each other: each writes its scores as new versions, and the other cannot remove
versions that it has not read. So each command holds a lock on the key from its read to its write, and retries if it
loses the lock.

If one edit cannot express the result, the command replaces the key on condition that it is unchanged, and otherwise
retries. This is only a fallback, because on a busy key it might never succeed.
"""

from collections.abc import Callable
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from quorate.base.failure import Code
from quorate.base.limits import COLLECTION_READ_BYTES_MAX, ELEMENTS_BYTES_MAX, ELEMENTS_MAX, ISOLATED_MS_MAX
from quorate.data import built_trees, paged_reads, target_locks
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.transactions.attempts import CONTENDED
from quorate.data.ttls import BUCKET
from quorate.data.types import elements
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record_types import VersionVector
from quorate.storage.element_types import Elements
from quorate.values.crdt import seen
from quorate.values.elements.changes import (
    ASSIGN,
    CHANGED,
    DELETE,
    IF_KEY_PRESENT,
    REMOVE_SEEN,
    REQUIRE_TYPE,
    RESCORE,
    Change,
)
from quorate.values.elements.elements import EXPIRY
from quorate.values.leased_writes import needs_lease
from quorate.values.pages.adoption import Adoption
from quorate.values.requests import ChangeElements

_ATTEMPTS_MIN: Final = 3
"""Make this many attempts even if they exceed the time limit."""
_BACKOFF_MS_MAX: Final = 20
_MEMBERS_PER_STEP: Final = 1_024


class Edit:
    """The changes that turn the target into the result, and the size of that result."""

    def __init__(self) -> None:
        self.size = 0
        """The number of members that the target has after the edit."""
        self.changes: list[Change] = []
        self.is_possible = True
        """False if the edit does not fit into one write."""
        self.needs_lease = False
        """True if the edit needs the key's lease, because it removes members or depends on their scores."""
        self._size_bytes = 2  # Room for the changes that `_write_edit` adds.

    def add(self, change: Change) -> None:
        self.needs_lease |= change.action in (REMOVE_SEEN, RESCORE)
        self._size_bytes += len(change.name) + (len(change.value) if isinstance(change.value, bytes) else 0)
        if len(self.changes) >= ELEMENTS_MAX or self._size_bytes > ELEMENTS_BYTES_MAX:
            self.is_possible = False
        if self.is_possible:
            self.changes.append(change)

    async def visit(self, session: Session, key: Key, found: GetResult, stays: Callable[[Elements], bool]) -> None:
        """Call `stays` with the versions of each member in `found`, and add a removal of the member if it returns
        False."""
        if paged_reads.size_in_pages(found) > COLLECTION_READ_BYTES_MAX:
            self.is_possible = False
            return
        members = paged_reads.members_in(session, key, found)
        count = await paged_reads.read_fetching_pages(session.store, partial(len, members))
        step = min(_MEMBERS_PER_STEP, members.chunk_members())
        for begin in range(0, count, step):
            if not self.is_possible:
                return
            if begin:
                await session.pause()
            part = await paged_reads.read_fetching_pages(session.store, partial(members.slice, begin, begin + step))
            for name, group in groupby(part, attrgetter("name")):
                if stays(member := tuple(group)):
                    self.size += 1
                else:
                    self.add(Change(REMOVE_SEEN, name, seen.encode_element_versions(member)))


class Source(Protocol):
    """Computes a command's result from the target as it was read: as an edit, or as the full list of members."""

    async def edit(self, found: GetResult) -> Edit | None:
        """Return the result as an edit of the target, or None if it cannot be expressed as one."""

    async def result(self, found: GetResult) -> list[elements.Member]: ...


async def store(session: Session, target: Key, kind: bytes, kinds: bytes, source: Source) -> int:
    """Store the result as a collection of type `kind`, and return its size. `kinds` are the types that the target may
    have now."""
    clock = session.database.clock
    ends_ms = clock.monotonic_ms() + min(ISOLATED_MS_MAX, session.left_ms() or ISOLATED_MS_MAX)
    attempts = 0
    last_read: VersionVector | None = None

    async def attempt(session: Session) -> int:
        nonlocal last_read
        found = await session.get_before_write(target)
        elements.check_type(found, kinds)
        was_refused, last_read = found.context.clock == last_read, found.context.clock
        return await _try_store(session, target, kind, source, found, was_refused)

    while True:
        try:
            return await target_locks.with_lock(session, target, attempt, ends_ms)
        except Failed as error:
            if error.failure.code is Code.LOCK_EXPIRED:
                last_read = None  # The write failed before its condition was tested, so it does not count as refused.
            elif error.failure.code is not Code.KEY_CHANGED:
                raise
        attempts += 1
        if not session.connected or (attempts >= _ATTEMPTS_MIN and clock.monotonic_ms() >= ends_ms):
            raise Failed(CONTENDED)
        await session.pause(session.database.random() * min(attempts, _BACKOFF_MS_MAX))


async def _try_store(
    session: Session, key: Key, kind: bytes, source: Source, found: GetResult, was_refused: bool
) -> int:
    """Try to store the result once. `was_refused` is true if the previous attempt read the same version and failed."""
    has_kind = found.collection is None or found.collection.elements[0].name[:1] == kind
    edit = await source.edit(found) if has_kind else None
    if edit is not None and edit.is_possible:
        return await _write_edit(session, key, kind, found, edit)
    if members := await source.result(found):
        size, builder = len(members), built_trees.builder_of(session)
        assert builder is not None, "a node with pages has one"
        adoption = await built_trees.build_from_members(session, builder, key, kind, members, found)
        await target_locks.acquire(session, key)  # Renew the lock, which may have expired while the tree was built.
        try:
            await session.put(ChangeElements(*key, adoption.changes()))
        except Failed as error:
            if error.failure.code in (Code.KEY_CHANGED, Code.LOCK_EXPIRED):
                builder.discard(session.store.pages(*key).key, adoption)
            raise
        return size
    edit = Edit()
    await edit.visit(session, key, found, lambda _: False)
    if edit.is_possible:
        return await _write_edit(session, key, kind, found, edit)
    # The conditional delete always fails if the key hides a value of another type. So if it was refused before, delete
    # unconditionally.
    await session.put(ChangeElements(*key, DELETE if was_refused else Adoption(seen=found.context.clock).changes()))
    return 0


async def _write_edit(session: Session, key: Key, kind: bytes, found: GetResult, edit: Edit) -> int:
    expires = found.collection is not None and found.collection.expiry_ms > 0
    changes = edit.changes
    if not changes or edit.needs_lease or needs_lease((changes[0],)):
        # Begin with a guard that takes the key's lease, and makes W replicas store what was read. A write that began
        # with `REMOVE_SEEN` would be mistaken for the completion of a pop, which needs the region that grants the
        # bucket's leases.
        changes.insert(0, Change(REQUIRE_TYPE, changes[0].name[:1] if changes else kind))
    has_own = found.own_expiry_ms != BUCKET
    # Even without changes, the write restarts the bucket's `ttl`. If the key was absent at the read, leave the TTL
    # alone, because another client may have created the key since.
    if expires or has_own or (found.found and session.store.bucket_properties(key[0]).ttl):
        changes.append(Change(ASSIGN, EXPIRY, BUCKET, IF_KEY_PRESENT))
    outcomes = await elements.change(session, key, changes)
    # If the key has expired since the read, the result's size is unknown.
    if expires and edit.size and outcomes[-1] != CHANGED:
        session.progress = "the result is stored, but its size is not known"
        return await elements.look(session, key, kind, len)
    return edit.size
