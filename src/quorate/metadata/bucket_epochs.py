"""Maps each bucket's name to the id of its live bucket epoch, so that one ring change deletes or replaces all its keys.

Records are stored under the name and the id (`base.keyspace.stored_bucket`). Every bucket begins in bucket epoch 0,
which is stored under the name alone. A new id is the version of the ring that introduces it, so none is used twice.

    live      clients read and write it
    staged    a load or a restore is writing to it
    previous  it was live before the last swap, flush or deletion (`undo`), and a rollback returns to it
    dropped   any other: no request reaches it, and each node removes its records in the background

An `EpochEntry` holds a bucket's ids. Buckets without their own entry use a shared one, so deleting or replacing all
buckets takes constant work. Likewise, a *wildcard* has an entry for all buckets with a prefix, and the longest prefix
applies. The entry of a bucket that stays empty is eventually removed (`node.upkeep.buckets.vacant_buckets`).

Epochs are needed because simply deleting a bucket's key range would not work: buckets share Merkle trees, and a node
that was down would bring the records back.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.keyspace import ALL_BUCKETS, bucket_epoch_of, bucket_name, stored_bucket
from quorate.base.limits import BUCKET_NAME_BYTES_MAX
from quorate.base.ranges import COUNT_MAX, Bucket, BucketOrAll, Count, Reason, Text

ENTRIES_MAX: Final = 20_000
"""The most buckets that can have their own `EpochEntry`. A bucket gets one when it is deleted or replaced
individually."""
FREED_TOGETHER_MAX: Final = 128
"""The most empty buckets whose entries are removed in one ring change."""
LOSSES_MAX: Final = 256
LOSS_NAMES_MAX: Final = 8
RESTORES_MAX: Final = 64
LOAD_CANCELLED_ERROR: Final = "the load was cancelled: the bucket was deleted, or another load of it has started"
NOTHING_KEPT_ERROR: Final = "there is nothing to roll back to"
_WILDCARD_SUFFIX: Final = b"*:"
"""Ends the name of a wildcard. The colon keeps it distinct from bucket names, which may contain `*` but no colon."""


def wildcard_name(prefix: bytes) -> bytes:
    """Return the name that stands for all buckets with this prefix."""
    return prefix + _WILDCARD_SUFFIX if prefix else ALL_BUCKETS


def is_wildcard(name: bytes) -> bool:
    return name == ALL_BUCKETS or name.endswith(_WILDCARD_SUFFIX)


def names_matching(wildcards: Iterable[bytes], names: Iterable[bytes]) -> list[bytes]:
    """The buckets and wildcards in `names` that one of `wildcards` covers. Plain names in `wildcards` are ignored."""
    prefixes = tuple(one.removesuffix(_WILDCARD_SUFFIX) for one in wildcards if is_wildcard(one))
    return [name for name in names if name.removesuffix(_WILDCARD_SUFFIX).startswith(prefixes)]


def prefix_lengths(names: Iterable[bytes]) -> list[int]:
    """The lengths of the prefixes of the wildcards among `names`, longest first."""
    distinct = {len(name) - len(_WILDCARD_SUFFIX) for name in names if name.endswith(_WILDCARD_SUFFIX)}
    return sorted(distinct, reverse=True)


def inherited_value[T](values: Mapping[bytes, T], lengths: Sequence[int], name: bytes, shared: T) -> T:
    """Return the value that `name` inherits from the longest matching wildcard other than itself, or else `shared`.

    `lengths` is the result of `prefix_lengths` for the keys of `values`.
    """
    prefix = name.removesuffix(_WILDCARD_SUFFIX)
    for length in lengths:
        covering = prefix[:length] + _WILDCARD_SUFFIX
        if covering in values and covering != name:
            return values[covering]
    return shared


class Author(msgspec.Struct, frozen=True, array_like=True):
    """Who has changed a bucket's epoch, and how."""

    command: Literal["FLUSHALL", "FLUSHDB", "bucket delete", "DeleteTable", "rollback", "load"]
    user: Text = ""
    address: Text = ""

    @property
    def is_deletion(self) -> bool:
        return self.command in ("bucket delete", "DeleteTable")

    @property
    def is_flush(self) -> bool:
        return self.command in ("FLUSHALL", "FLUSHDB")


class Undo(msgspec.Struct, frozen=True, array_like=True):
    """A change that a rollback can undo. Its id is the version of the ring that has made the change."""

    by: Author
    at_ms: Count = 0
    keys: Count | None = None
    """The number of keys that it has removed. None if they could not all be counted."""
    is_partial: bool = False
    """True if the same flush has deleted other keys one by one, as releases before 0.18 did in an outage."""
    size_bytes: Count | None = None
    """The size of one copy of these keys. None if they were not counted, and below feature level 14."""

    @property
    def weight(self) -> tuple[int, int]:
        """Orders changes by how much they have removed. An unknown size counts as the largest."""
        size_bytes = COUNT_MAX if self.size_bytes is None and self.keys != 0 else self.size_bytes or 0
        return size_bytes, COUNT_MAX if self.keys is None else self.keys


LossReason = Literal["smaller", "replaced", "limit", "space", "outage", "pruned", "load"]


class Loss(msgspec.Struct, frozen=True, array_like=True):
    """Keys that the change `id` has removed, and that were dropped before `until_ms` (`undo_losses`)."""

    id: Count
    undo: Undo
    buckets: Annotated[tuple[BucketOrAll, ...], Meta(max_length=LOSS_NAMES_MAX)]
    reason: LossReason
    until_ms: Count


class Restore(msgspec.Struct, frozen=True):
    """A restore of whole buckets that is neither finished nor aborted (`restores`)."""

    mode: Literal["load", "merge", "replace"]
    """`load` fills empty buckets. The others are the options of `quorate restore`."""
    buckets: Annotated[tuple[BucketOrAll, ...], Meta(min_length=1, max_length=ENTRIES_MAX)]
    loading: Annotated[tuple[BucketOrAll, ...], Meta(max_length=ENTRIES_MAX)]
    """The buckets that refuse clients."""
    command: Reason
    """The shell command that finishes it."""
    staged: Count = 0
    """The id of the epoch that it fills, once it has one."""


class EpochEntry(msgspec.Struct, frozen=True, array_like=True):
    """The ids of one bucket's live, previous and staged epochs."""

    live: Count = 0
    previous: Count | None = None
    staged: Count | None = None
    changed: Count = 0
    """The ring version in which this entry last changed."""
    undo: Count = 0
    """The id of the `Undo` that describes `previous`, if any. Below feature level 13, this and the following fields
    keep their defaults, and older nodes skip them."""
    flushed_again: bool = False
    """True if keys that were written after `previous` have been flushed for good."""
    rolled_back: Count = 0
    """The ring version in which `live` has returned, if a flush or deletion was undone."""

    def without_previous(self) -> EpochEntry:
        return replace(self, previous=None, undo=0, flushed_again=False)

    def kept(self) -> list[int]:
        """The ids of the bucket's live, previous and staged epochs, for those that exist."""
        return [number for number in (self.live, self.previous, self.staged) if number is not None]


class BucketEpochs(msgspec.Struct, frozen=True):
    """The epochs of all buckets. The table is immutable: its methods return a changed copy, or raise `CallerError`.

    The argument `version` is the version of the ring that will hold the changed table. The name `ALL_BUCKETS` stands
    for every bucket.
    """

    shared: EpochEntry = EpochEntry()
    buckets: Annotated[dict[Bucket, EpochEntry], Meta(max_length=ENTRIES_MAX)] = {}
    changed: Count = 0
    """The ring version in which any entry, or `restores`, last changed."""
    swapped: Count = 0
    """The ring version of the last swap or rollback."""
    closed: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)] | UnsetType = UNSET
    """Empty buckets whose entries or properties are about to be removed (`node.upkeep.buckets.vacant_buckets`).
    Writes to them wait."""
    closed_at: Count | UnsetType = UNSET
    """The ring version that added the buckets to `closed`."""
    freed: Count | UnsetType = UNSET
    """The value that `closed_at` had when entries were last removed. An epoch whose id is at most this version counts
    as dropped, unless its bucket's entry still lists it."""
    prefix_lengths: Annotated[list[Count], Meta(max_length=BUCKET_NAME_BYTES_MAX)] | UnsetType = UNSET
    """The lengths of the wildcards' prefixes, longest first, so that a request need not search `buckets` for wildcards.
    Unset if there are no wildcards."""
    forgotten: Count | UnsetType = UNSET
    """The latest `EpochEntry.changed` among the removed entries. Unset below feature level 12."""
    undos: Annotated[dict[Count, Undo], Meta(max_length=ENTRIES_MAX + 1)] | UnsetType = UNSET
    """The changes to which entries refer, by id. Unset if there are none."""
    losses: Annotated[list[Loss], Meta(max_length=LOSSES_MAX)] | UnsetType = UNSET
    """Unset if there are none."""
    restores: Annotated[dict[Count, Restore], Meta(max_length=RESTORES_MAX)] | UnsetType = UNSET
    """The unfinished restores, by the ring version that started them. Unset if there are none. Since level 17."""
    continuing: Annotated[list[Count], Meta(max_length=ENTRIES_MAX + 1)] | UnsetType = UNSET
    """The epochs that a restore has filled in place of an empty epoch 0. Contexts of epoch 0 stay valid there, because
    they can only be from the backup's cluster. Unset if there are none. Since level 17."""

    @property
    def complete_after(self) -> int:
        """A ring version. Every bucket that was deleted or replaced after it still has its entry."""
        return (self.freed or 0) if self.forgotten is UNSET else self.forgotten

    def entry(self, name: bytes) -> EpochEntry:
        if self.prefix_lengths is UNSET or name in self.buckets:
            return self.buckets.get(name, self.shared)
        return inherited_value(self.buckets, self.prefix_lengths, name, self.shared)

    def undo_of(self, name: bytes) -> Undo | None:
        return None if self.undos is UNSET else self.undos.get(self.entry(name).undo)

    def previous(self, name: bytes) -> bytes | None:
        """The stored name of the bucket's previous epoch, if it has one."""
        number = self.entry(name).previous
        return None if number is None else stored_bucket(name, number)

    def is_previous(self, stored: bytes) -> bool:
        return self.entry(bucket_name(stored)).previous == bucket_epoch_of(stored)

    def live(self, name: bytes) -> bytes:
        """The name, including the live epoch's id, under which the records of bucket `name` are stored."""
        return stored_bucket(name, self.entry(name).live)

    def read_as(self, bucket: bytes) -> bytes:
        """The stored name (bucket name plus epoch id) that a read should use. This is `bucket` itself if it names a
        live or staged epoch, and otherwise the name of the live epoch."""
        return self.live(bucket_name(bucket)) if self.is_retired(bucket) else bucket

    def is_live(self, stored: bytes) -> bool:
        return self.entry(bucket_name(stored)).live == bucket_epoch_of(stored)

    def is_retired(self, stored: bytes) -> bool:
        """True if the epoch in this stored bucket name is neither live nor staged."""
        entry = self.entry(bucket_name(stored))
        return bucket_epoch_of(stored) not in (entry.live, entry.staged)

    def is_dropped(self, stored: bytes) -> bool:
        """True if the epoch in this stored bucket name is dropped, so that its records may be removed.

        An id that is newer than the bucket's entry does not count as dropped. It comes from a conflicting ring, which
        is about to be merged with this one.
        """
        entry, number = self.entry(bucket_name(stored)), bucket_epoch_of(stored)
        return number <= max(entry.changed, self.freed or 0) and number not in entry.kept()

    def is_closed(self, stored: bytes) -> bool:
        return self.closed is not UNSET and bucket_name(stored) in self.closed

    def keeps_several(self, name: bytes) -> bool:
        """True if the bucket has a previous or a staged bucket epoch."""
        entries = [self.entry(name), *(self.buckets.values() if name == ALL_BUCKETS else ())]
        return any(entry.previous is not None or entry.staged is not None for entry in entries)

    def deleted(self, names: Sequence[bytes], version: int, spared: Collection[bytes] = ()) -> BucketEpochs:
        """Give these buckets an empty live epoch, and drop all their other epochs. `spared` buckets stay as they
        are."""
        empty = EpochEntry(version, changed=version)
        if ALL_BUCKETS in names:
            return self._with_entries(empty, {name: self.entry(name) for name in spared}, version)
        return self._with_entries(self.shared, {**self.buckets, **dict.fromkeys(names, empty)}, version)

    def flushed(self, names: Sequence[bytes], version: int, spared: Collection[bytes] = ()) -> BucketEpochs:
        """Give these buckets an empty live epoch, for a client's flush. Unlike `deleted`, this keeps their staged and
        previous epochs. `names` may include wildcards, which skip the buckets in `spared`."""
        emptied = [*names, *names_matching(names, self.buckets)]
        entries = self.buckets | {
            name: replace(self.entry(name), live=version, changed=version, rolled_back=0) for name in emptied
        }
        entries |= {name: self.entry(name) for name in names_matching(names, spared)}
        return self._with_entries(entries.pop(ALL_BUCKETS, self.shared), entries, version)

    def with_staged(self, names: Collection[bytes], version: int) -> BucketEpochs:
        """Give each bucket an empty staged epoch for a load to fill, with the id `version`. It replaces any earlier
        one."""
        return self._with_entries_changed(names, version, lambda entry: replace(entry, staged=version))

    def without_staged(self, names: Collection[bytes], staged: int, version: int) -> BucketEpochs:
        return self._with_entries_changed(
            names, version, lambda entry: replace(entry, staged=None) if entry.staged == staged else entry
        )

    def _check_staged(self, staged: Mapping[bytes, int]) -> Mapping[bytes, int]:
        """Return `staged` with each entry that `ALL_BUCKETS` covers. Raises `CallerError` if an epoch is gone."""
        if ALL_BUCKETS in staged:
            staged = {**dict.fromkeys(self.buckets, staged[ALL_BUCKETS]), **staged}
        if any(self.entry(name).staged != number for name, number in staged.items()):
            raise CallerError(LOAD_CANCELLED_ERROR)
        return staged

    def filled(self, staged: Mapping[bytes, int], version: int) -> BucketEpochs:
        """Make the staged epochs of empty buckets live. Unlike `swapped_in`, this keeps their previous epochs."""
        staged = self._check_staged(staged)
        entries = self.buckets | {
            name: replace(self.entry(name), live=number, staged=None, changed=version, rolled_back=0)
            for name, number in staged.items()
        }
        table = self._with_entries(entries.pop(ALL_BUCKETS, self.shared), entries, version)
        continuing = {*(self.continuing or ()), *staged.values()}
        continuing -= {number for name, number in staged.items() if self.entry(name).live}
        continuing &= {entry.live for entry in (table.shared, *table.buckets.values())}
        return replace(table, continuing=sorted(continuing) or UNSET)

    def swapped_in(self, staged: Mapping[bytes, int], version: int) -> BucketEpochs:
        """Make the staged epochs with these ids live. In each bucket, the live epoch becomes the previous one."""
        staged = self._check_staged(staged)
        entries = self.buckets | {
            name: EpochEntry(number, self.entry(name).live, changed=version) for name, number in staged.items()
        }
        return replace(self._with_entries(entries.pop(ALL_BUCKETS, self.shared), entries, version), swapped=version)

    def rolled_back(self, name: bytes, version: int) -> BucketEpochs:
        """Exchange the live and the previous epoch, after a swap.

        `ALL_BUCKETS` undoes the last swap of all buckets, except for those that were deleted or replaced after it.
        """
        named = self.entry(name)
        if named.previous is None:
            raise CallerError(NOTHING_KEPT_ERROR)

        swapped_in = max(named.live, named.previous)

        def swap(entry: EpochEntry) -> EpochEntry:
            if entry.previous is None or max(entry.live, entry.previous) != swapped_in:
                return entry
            if (entry.live == swapped_in) != (named.live == swapped_in):
                return entry  # This bucket has already been rolled back individually.
            return EpochEntry(entry.previous, entry.live, entry.staged)

        return replace(self._with_entries_changed([name], version, swap), swapped=version)

    def without_previous(self, name: bytes, version: int) -> BucketEpochs:
        return self._with_entries_changed([name], version, EpochEntry.without_previous)

    def with_undos(self, entries: Mapping[bytes, EpochEntry], undos: Mapping[int, Undo], version: int) -> BucketEpochs:
        """Replace all entries, including that of `ALL_BUCKETS`, and add the `undos` to which they refer."""
        own = {name: entry for name, entry in entries.items() if name != ALL_BUCKETS}
        return replace(self, undos={**undos, **(self.undos or {})})._with_entries(entries[ALL_BUCKETS], own, version)

    def merged(self, other: BucketEpochs, version: int) -> BucketEpochs:
        """Merge this table with that of a conflicting ring of the same version. For each bucket, the later change
        wins."""

        def later(name: bytes) -> EpochEntry:
            return max(self.entry(name), other.entry(name), key=lambda entry: entry.changed)

        theirs = [name for name, entry in other.buckets.items() if entry.changed > (self.freed or -1)]
        entries = {name: later(name) for name in [ALL_BUCKETS, *self.buckets, *theirs]}
        found = self.with_undos(entries, other.undos or {}, version)
        return self if (found.shared, found.buckets) == (self.shared, self.buckets) else replace(found, swapped=version)

    def with_closed(self, names: list[bytes], version: int) -> BucketEpochs:
        """Close the empty buckets `names` to writes, so that their entries can be removed."""
        return replace(self, closed=names, closed_at=version)

    def without(self, names: Collection[bytes]) -> BucketEpochs:
        """Remove the entries of `names`, which must be in `closed`. Also clear `closed`, so that writes resume."""
        forgotten = max([self.complete_after, *(self.entry(name).changed for name in names)])
        return replace(
            self,
            buckets={name: entry for name, entry in self.buckets.items() if name not in names},
            closed=UNSET,
            closed_at=UNSET,
            freed=self.closed_at if names else self.freed,
            forgotten=forgotten,
        )._without_unused_undos()

    def _without_unused_undos(self) -> BucketEpochs:
        if self.undos is UNSET:
            return self
        used = {entry.undo for entry in (self.shared, *self.buckets.values())}
        return replace(self, undos={number: one for number, one in self.undos.items() if number in used} or UNSET)

    def _with_entries_changed(
        self, names: Collection[bytes], version: int, change: Callable[[EpochEntry], EpochEntry]
    ) -> BucketEpochs:
        def changed(entry: EpochEntry) -> EpochEntry:
            return replace(change(entry), changed=version)

        if ALL_BUCKETS not in names:
            entries = {name: changed(self.entry(name)) for name in names}
            return self._with_entries(self.shared, self.buckets | entries, version)
        return self._with_entries(
            changed(self.shared), {one: changed(entry) for one, entry in self.buckets.items()}, version
        )

    def _with_entries(self, shared: EpochEntry, buckets: dict[bytes, EpochEntry], version: int) -> BucketEpochs:
        lengths = prefix_lengths(buckets)
        buckets = {name: one for name, one in buckets.items() if one != inherited_value(buckets, lengths, name, shared)}
        if len(buckets) > ENTRIES_MAX:
            raise CodedError(
                f"{ENTRIES_MAX} different buckets have been deleted or loaded, which is the limit. Reuse their names. "
                "Empty ones stop counting while all members are up",
                Code.RING_FULL,
            )
        table = replace(self, shared=shared, buckets=buckets, prefix_lengths=prefix_lengths(buckets) or UNSET)
        closed = [name for name in self.closed or () if table.entry(name) == self.entry(name)]
        return replace(table, changed=version, closed=closed or UNSET)._without_unused_undos()


NO_BUCKET_EPOCHS: Final = BucketEpochs()
"""The table of a cluster in which no bucket was ever deleted or replaced."""
