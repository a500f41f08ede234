"""Creates, finds, changes and deletes tables.

Requests for items use a cached description, which is valid for `DESCRIPTION_LEASE_MS`, for one epoch of the bucket,
and until the ring declares other indexes for it.

Creating and deleting a table are visible at every node when they return. Deleting ends the bucket's epoch, which
invalidates all caches. No node caches that a table is absent. A majority of the nodes learns of a table's bucket before
the table exists, and a node asks a majority before it reports a bucket as unknown. So every node finds a new table.

A rollback brings a deleted table back as it was last stored: flagged as `deleting`, and with closed streams. The first
read of its description *revives* it, so no node can finish the deletion a second time.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import ALL_BUCKETS, TOKEN_BUCKET
from quorate.base.ranges import COUNT_MAX
from quorate.data.failures import NOT_SERVING
from quorate.data.fan_out import for_each
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Session, raise_if_failure
from quorate.data.tables import deleted_streams, indexes, limits
from quorate.data.tables.errors import TableError, invalid, not_found
from quorate.data.tables.storage import TABLE_DECODER, load, privileged_session, store, transact
from quorate.data.tables.stream_search import StreamSearch
from quorate.data.tables.table import DESCRIPTION_KEY, Table, bucket_of
from quorate.data.tables.values import Item
from quorate.dynamo.ring.transition import staged
from quorate.interface.store import Admin, Store
from quorate.interface.undo import RollbackPreview
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.placement.regions import largest_region_size
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.metadata.undo import FEW_KEYS
from quorate.values.indexes.declarations import Index

_CACHED_TABLES_MAX: Final = 2_500
_BUCKET_CHANGE_ATTEMPTS: Final = 20
_BUCKET_RETRY_PAUSE_MS: Final = 200
_COPY_MS: Final = 2_000
"""The longest time that DeleteTable spends archiving a table's streams. The background task `upkeep` does the rest."""


class _CachedDescription(NamedTuple):
    table: Table
    read_ms: float
    epoch: int
    """From `UndoAdmin.live_since`."""
    indexes: tuple[Index, ...]
    """The indexes that the ring declared before the description was read."""


class Catalog:
    """One node's access to the descriptions of tables, with its cache of them."""

    def __init__(self, node: Store) -> None:
        self.node = node
        self._cached_by_name: dict[str, _CachedDescription] = {}
        self._cached_buckets: tuple[int, list[bytes]] = (-1, [])
        """The cached result of `buckets`, with the ring version for which it is valid."""
        self.in_doubt: deque[tuple[Table, Item]] = deque()
        """The table and key of each write by this node whose outcome is unknown. `late_writes` resolves them."""
        self.stream_search = StreamSearch()
        self._large_undos: dict[bytes, int] = {}
        """For each bucket that is known to keep a large table, the id of the `Undo`."""

    async def table(self, session: Session, name: str, need: Need) -> Table:
        """Return a table's description, possibly from the cache. Raises `TableError`, or `Forbidden` if the user lacks
        the permission `need`."""
        lease = self._cached_by_name.get(name)
        if lease is not None and self._is_cache_current(session, lease):
            table: Table | None = lease.table
        else:
            require(session.account, need, bucket_of(name))
            table = await self.find(session, name)
        if table is None or table.deleting:
            raise not_found()
        require(session.account, need, table.bucket)
        return table

    def current_until_ms(self, table: Table) -> float:
        """Return the monotonic time until which `table.stream` is certain to be current. Before that time, no request
        to enable a different stream can have completed. The time is in the past if the table was deleted, or if this
        node already knows of another stream."""
        lease = self._cached_by_name.get(table.name)
        if lease is None or lease.epoch != self.node.admin.undo.live_since(table.bucket):
            return -inf
        is_same = lease.table is table or (lease.table.id == table.id and lease.table.stream == table.stream)
        return lease.read_ms + limits.SETTLING_MS if is_same else -inf

    def _forget_deleted(self) -> None:
        """Drop the cached descriptions of deleted tables."""
        epoch_of = self.node.admin.undo.live_since
        cached = self._cached_by_name
        self._cached_by_name = {name: one for name, one in cached.items() if one.epoch == epoch_of(one.table.bucket)}
        entry_of = self.node.admin.undo.versions().epochs.entry
        self._large_undos = {name: one for name, one in self._large_undos.items() if one == entry_of(name).undo}

    def _is_cache_current(self, session: Session, lease: _CachedDescription) -> bool:
        is_recent = session.database.clock.monotonic_ms() - lease.read_ms < limits.DESCRIPTION_LEASE_MS
        node, bucket = self.node, lease.table.bucket
        is_live = lease.epoch == node.admin.undo.live_since(bucket)
        return is_recent and is_live and lease.indexes == node.indexes.declared(bucket)

    async def find(self, session: Session, name: str) -> Table | None:
        """Read a table's current description from its replicas, and cache it. Returns None if the table is absent."""
        read_ms, epoch = session.database.clock.monotonic_ms(), self.node.admin.undo.live_since(bucket_of(name))
        declared = self.node.indexes.declared(bucket_of(name))
        table = await self.read(session, bucket_of(name))
        if table is None or len(self._cached_by_name) > _CACHED_TABLES_MAX:
            self._cached_by_name.pop(name if table is None else next(iter(self._cached_by_name)), None)
        if table is not None and (name not in self._cached_by_name or self._cached_by_name[name].read_ms <= read_ms):
            self._cached_by_name[name] = _CachedDescription(table, read_ms, epoch, declared)
        return table

    async def describe(self, session: Session, name: str) -> Table:
        """Read a table's current description, like `find`, but raise `TableError` if the table is absent."""
        return _require_table(await self.find(session, name), name)

    async def read(self, session: Session, bucket: bytes) -> Table | None:
        """Read the description of the table in `bucket`, without using the cache. Returns None if there is no table."""
        require(session.account, Need.READ, bucket)
        if not self.node.serves:
            raise Failed(NOT_SERVING)
        if not self._may_hold_table(bucket) and session.workspace is None:
            await self._confirm_ring()
        raise_if_failure(self.node.gate.read_refusal(bucket))  # A restore may not have set the properties yet.
        if not self._may_hold_table(bucket):
            return None
        table = await load(session, (bucket, DESCRIPTION_KEY), TABLE_DECODER)
        if table is not None and self._is_deletion_undone(bucket, table) and session.workspace is None:
            table = await transact(
                privileged_session(session), [(bucket, DESCRIPTION_KEY)], partial(self._revive, bucket)
            )
        if table is None or table.bucket == bucket:
            return table
        # The bucket was imported or restored under another name, so take the table's name from the bucket.
        return replace(table, name=bucket.removeprefix(BUCKET_PREFIX).decode(errors="replace"))

    def _rolled_back_in(self, bucket: bytes) -> int:
        return self.node.admin.undo.versions().epochs.entry(bucket).rolled_back

    def _is_deletion_undone(self, bucket: bytes, table: Table) -> bool:
        return table.deleting and self._rolled_back_in(bucket) > table.deleted_after

    async def _revive(self, bucket: bytes, inside: Session) -> Table | None:
        table = await load(inside, (bucket, DESCRIPTION_KEY), TABLE_DECODER)
        if table is None or not self._is_deletion_undone(bucket, table):
            return table
        # Consumers may have seen the end of the old stream, so begin a new one. The archive still serves the old.
        old = table.stream
        streams = () if old is None else (replace(old, created_ms=max(inside.now_ms(), old.created_ms + 1)),)
        table = replace(table, deleting=False, deleted_by="", deleted_after=0, streams=streams)
        await store(inside, (bucket, DESCRIPTION_KEY), table)
        return table

    async def revive_tables(self, session: Session, version: int) -> None:
        """Revive the tables that were rolled back after this ring version, and declare their indexes."""
        buckets = [bucket for bucket in self.buckets() if self._rolled_back_in(bucket) > version]
        for bucket, table in zip(buckets, await for_each(session, buckets, partial(self.read, session)), strict=True):
            await self.declare_indexes(bucket, table)

    async def declare_indexes(self, bucket: bytes, table: Table | None) -> None:
        """Make the replicas' indexes match `table`. Those of a large, deleted table stay while it can return."""
        if table is not None and not table.deleting:
            await indexes.declare_indexes(self.node, bucket, table)
        elif self.node.indexes.declared(bucket):
            will_be_kept = table is not None and self.node.bucket_properties(bucket).undo
            if not will_be_kept and not await self._keeps_large_table(bucket):
                await indexes.declare_indexes(self.node, bucket, None)

    async def _keeps_large_table(self, bucket: bytes) -> bool:
        versions = self.node.admin.undo.versions()
        number = versions.epochs.entry(bucket).undo
        if versions.until_ms(bucket) is None:
            return False
        if self._large_undos.get(bucket) != number:
            found = await steps.Wait[RollbackPreview | Failure](partial(self.node.admin.undo.preview, bucket, number))
            if isinstance(found, RollbackPreview) and found.complete and found.returned_keys <= FEW_KEYS:
                return False
            self._large_undos[bucket] = number
        return True

    def _may_hold_table(self, bucket: bytes) -> bool:
        return self.node.bucket_properties(bucket).uses_consensus

    async def _confirm_ring(self) -> None:
        """Check with a majority that this node's ring is current, so that it knows the bucket of every table."""
        raise_if_failure(await steps.Wait[Failure | None](self.node.confirm_ring))

    def buckets(self) -> list[bytes]:
        """Return the buckets that are named like tables. Their tables may have been deleted, or not created yet."""
        version = self.node.ring().version
        if self._cached_buckets[0] != version:
            self._forget_deleted()
            self._cached_buckets = (
                version,
                sorted([one for one in self.node.buckets() if one.startswith(BUCKET_PREFIX)]),
            )
        return self._cached_buckets[1]

    async def all(self, session: Session, after: str = "", count: int = COUNT_MAX) -> list[Table]:
        """List the first `count` tables after the name `after` that the user may read, sorted by name."""
        await self._confirm_ring()
        raise_if_failure(self.node.gate.read_refusal(ALL_BUCKETS))
        buckets = [one for one in self.buckets() if session.account.reads(one) and self._may_hold_table(one)]
        # Bucket names sort in the same order as table names, except for truncated ones, which contain `~`.
        ordered = [one for one in buckets if b"~" not in one and one > BUCKET_PREFIX + after.encode()]
        read, tables = partial(self.read, session), list[Table]()
        while ordered and len(tables) < count:
            tables += filter(None, await for_each(session, ordered[:count], read))
            del ordered[:count]
        tables += filter(None, await for_each(session, [one for one in buckets if b"~" in one], read))
        return sorted([table for table in tables if table.name > after], key=lambda table: table.name)[:count]

    async def create(self, session: Session, table: Table, is_retry: bool = False) -> Table:
        """Create `table`. A retry returns the table that an earlier attempt of its request has created."""
        require(session.account, Need.WRITE, table.bucket)
        raise_if_failure(self.node.gate.read_refusal(table.bucket))
        await self.prepare_tokens(session)

        async def body(inside: Session) -> Table:
            if (found := await self.read(inside, table.bucket)) is not None:
                if is_retry and not found.deleting and set(table.requests) & set(found.requests):
                    return found
                raise TableError("ResourceInUseException", f"Table already exists: {table.name}")
            await store(inside, (table.bucket, DESCRIPTION_KEY), table)
            return table

        # The properties of an earlier table of this name may be removed at this moment. Then set them again.
        for attempts_left in reversed(range(_BUCKET_CHANGE_ATTEMPTS)):
            await self.prepare_bucket(session, table.bucket, self._should_pin(table))
            await self._confirm_ring()
            try:
                created = await transact(session, [(table.bucket, DESCRIPTION_KEY)], body)
                break
            except (Failed, CallerError) as error:
                if not attempts_left or not self._has_lost_bucket(table.bucket, error):
                    raise
            await session.pause(_BUCKET_RETRY_PAUSE_MS)
        # If the defaults have `conflicts=none`, the write has succeeded even without the bucket's own properties.
        await self.prepare_bucket(session, table.bucket)
        await indexes.declare_indexes(self.node, table.bucket, created)
        return created

    def _has_lost_bucket(self, bucket: bytes, error: Failed | CallerError) -> bool:
        """True if a write did nothing, because the bucket's properties are being removed, or have been."""
        if not isinstance(error, Failed):
            return not self._is_prepared(bucket)
        is_refused = error.failure.code in (Code.BUCKET_REPLACED, Code.NEEDS_CONSENSUS)
        return error.failure.kind != "unknown" and (is_refused or not self._is_prepared(bucket))

    def _should_pin(self, table: Table) -> bool:
        """True if a new table should get `placement=together`, which puts its items and its stream on the same
        replicas.

        If the stream has one shard, all writes change that shard's key, so spreading the items would only make each
        commit slower.
        """
        ring, properties = staged(self.node.ring()), self.node.bucket_properties(table.bucket)
        if table.stream is None or table.stream.shards > 1 or properties.placement or table.bucket in self.buckets():
            return False
        # Changing the placement needs a cluster plan, which would wait for members that are down, joining or leaving.
        # So pin the table only if there are no such members.
        is_calm = ring.transition is None or ring.transition.before == ring.transition.after
        is_whole = all(self.node.reachable(member.number) for member in ring.members)
        return is_calm and is_whole and largest_region_size(ring.members) > properties.n

    async def prepare_tokens(self, session: Session) -> None:
        await self.prepare_bucket(session, TOKEN_BUCKET)
        if TOKEN_BUCKET not in self.node.buckets():
            # Only a bucket with its own properties is counted apart, and so left out of DBSIZE. A failure is harmless.
            await steps.Wait[Admin | Failure](partial(self.node.admin.set_bucket, TOKEN_BUCKET, {"conflicts": "none"}))

    async def prepare_bucket(self, session: Session, bucket: bytes, pins: bool = False) -> None:
        """Set `conflicts=none` on the bucket itself, so that a change of the cluster's defaults cannot remove it. With
        `pins`, also try once to set `placement=together`."""
        changes = {"conflicts": "none", "placement": "together"} if pins else {"conflicts": "none"}
        for attempts_left in reversed(range(_BUCKET_CHANGE_ATTEMPTS)):
            if self._is_prepared(bucket):
                return
            result = await steps.Wait[Admin | Failure](partial(self.node.admin.set_bucket, bucket, changes))
            changes = {"conflicts": "none"}
            if isinstance(result, Failure) and self._is_prepared(bucket):
                # The change took effect despite the failure. A stalled member catches up before it uses the table.
                return
            if isinstance(result, Failure) and result.code is Code.RING_FULL:
                raise TableError("LimitExceededException", result.message)
            # Give up if members are unreachable. Any other refusal is temporary, and is retried: the members are
            # deciding on another change of the ring.
            if isinstance(result, Failure) and (result.missing or not attempts_left):
                raise Failed(Failure("unavailable", result.message))
            if isinstance(result, Failure) or "becomes" in result.document:
                await session.pause(_BUCKET_RETRY_PAUSE_MS * session.database.random())
        raise Failed(
            Failure("unavailable", "the bucket is still being converted; `quorate transfers` shows the progress")
        )

    def _is_prepared(self, bucket: bytes) -> bool:
        return self._may_hold_table(bucket) and (bucket == TOKEN_BUCKET or bucket in self.node.buckets())

    async def change(self, session: Session, name: str, change: Callable[[Table], Table]) -> Table:
        """Replace a table's description by the result of `change`, which may run repeatedly or raise `TableError`."""
        key = (bucket_of(name), DESCRIPTION_KEY)
        require(session.account, Need.WRITE, key[0])
        before = await self.describe(session, name)
        declared = self.node.indexes.declared(key[0])

        async def body(inside: Session) -> Table:
            table = change(_require_table(await self.read(inside, key[0]), name))
            await store(inside, key, table)
            return table

        table = await transact(session, [key], body)
        self._cached_by_name.pop(name, None)
        await self.declare_indexes(table.bucket, table)
        if len(table.indexes) < len(before.indexes) and self.node.indexes.declared(key[0]) == declared:
            await session.pause(limits.SETTLING_MS)  # No ring invalidates the caches, so wait until they expire.
        return table

    async def delete(self, session: Session, name: str, table_id: str) -> Table:
        """Flag a table as `deleting`, and then drop its keys. `upkeep` finishes a long or interrupted deletion."""

        def flag(table: Table) -> Table:
            if table.id != table_id:
                raise not_found(f"Table: {name} not found")
            if table.protected:
                protected = "Resource cannot be deleted as it is currently protected against deletion"
                raise invalid(f"{protected}. Disable deletion protection first.")
            user = session.account.name if self.node.bucket_properties(table.bucket).undo else ""
            return replace(table, deleting=True, deleted_by=user, deleted_after=self._rolled_back_in(table.bucket))

        table = await self.change(session, name, flag)
        await self.drop(session, table.bucket, _COPY_MS)
        return table

    async def drop(self, session: Session, bucket: bytes, copy_ms: float) -> bool:
        """Delete all keys of a bucket whose table is flagged as `deleting`. Its properties go a little later.

        The table's streams are copied first. If that takes longer than `copy_ms`, this returns False, and the next call
        continues.
        """
        until_ms = session.database.clock.monotonic_ms() + copy_ms
        for _ in range(_BUCKET_CHANGE_ATTEMPTS):
            # Read the epoch before the description. Then, if a new table is created between the two reads, the delete
            # is refused and the new table survives.
            delete = partial(self.node.admin.delete_buckets, [bucket], if_live=self.node.admin.bucket_epoch(bucket))
            table = await self.read(session, bucket)
            if table is None or not table.deleting:
                return True
            keeps_streams = deleted_streams.streams_to_keep(session, table) and await self._prepare_archive(session)
            if keeps_streams and not await deleted_streams.archive_streams(session, table, until_ms):
                return False
            result = await steps.Wait[Admin | Failure](partial(delete, by=Author("DeleteTable", table.deleted_by)))
            if isinstance(result, Admin):
                return True
            if result.missing or result.code is Code.RING_FULL:
                break
            await session.pause(_BUCKET_RETRY_PAUSE_MS * session.database.random())
        assert isinstance(result, Failure), "otherwise the loop has returned"
        raise Failed(result)

    async def _prepare_archive(self, session: Session) -> bool:
        """Prepare the bucket for deleted tables' streams. False if the ring has no room for it. The table must then go
        without its streams, because deleting tables is the way to make room."""
        try:
            await self.prepare_bucket(session, deleted_streams.BUCKET)
        except TableError:
            return False
        return True


def _require_table(table: Table | None, name: str) -> Table:
    if table is None:
        raise not_found(f"Table: {name} not found")
    return table
