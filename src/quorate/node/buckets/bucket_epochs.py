"""Bucket epochs: the ring maps a bucket's name to an id, so one decision deletes or replaces all its keys.

Records are stored under the name and the id (`base.keyspace.stored_bucket`). Every bucket begins in bucket epoch
0, which is stored under the name alone. A new id is the version of the ring that introduces it, so none is used twice.

    live      clients read and write it
    staged    a load or a restore is filling it
    previous  it was live before the last swap, and a rollback returns to it
    dropped   any other: no request reaches it, and each node removes its records in the background

Buckets without an entry share one, so deleting or replacing all buckets costs the same for any number of them. The
entry of a bucket that stays empty is removed in the end (`node.buckets.vacant_buckets`).

Rejected: a range delete (buckets share hash trees, and a node that was away would bring the records back); a time
before which writes are void (it depends on clocks, and cannot keep two sets of keys).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS, bucket_epoch_of, bucket_name, stored_bucket
from quorate.base.ranges import Bucket, Count

ENTRIES_MAX: Final = 20_000
"""Buckets that were deleted or loaded on their own, and have not been freed."""
FREED_TOGETHER_MAX: Final = 128
NOT_STAGED: Final = "the load was cancelled: the bucket was deleted, or another load of it has begun"


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """The bucket epochs of one bucket."""

    live: Count = 0
    previous: Count | None = None
    staged: Count | None = None
    changed: Count = 0
    """The ring version of the last change."""

    def kept(self) -> list[int]:
        return [number for number in (self.live, self.previous, self.staged) if number is not None]


class BucketEpochs(msgspec.Struct, frozen=True):
    """In the changes, `version` is that of the ring which they lead to, and `ALL_BUCKETS` names every bucket. They
    raise `CallerError`."""

    shared: Entry = Entry()
    buckets: Annotated[dict[Bucket, Entry], Meta(max_length=ENTRIES_MAX)] = {}
    changed: Count = 0
    """The ring version of the last change."""
    swapped: Count = 0
    """The ring version of the last swap or rollback."""
    closed: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)] | UnsetType = UNSET
    """Buckets whose entries are about to be freed. Writes to them wait."""
    closed_at: Count | UnsetType = UNSET
    """The ring version that closed them."""
    freed: Count | UnsetType = UNSET
    """The `closed_at` of the last entries that were freed. Every member had adopted that ring."""

    def entry(self, name: bytes) -> Entry:
        return self.buckets.get(name, self.shared)

    def live(self, name: bytes) -> bytes:
        """The stored bucket that clients reach under `name`."""
        return stored_bucket(name, self.buckets.get(name, self.shared).live)

    def read_as(self, bucket: bytes) -> bytes:
        """The stored bucket that a read reaches, given a name or a stored bucket. A staged one stays as it is."""
        return self.live(bucket_name(bucket)) if self.is_retired(bucket) else bucket

    def is_live(self, stored: bytes) -> bool:
        return self.entry(bucket_name(stored)).live == bucket_epoch_of(stored)

    def is_retired(self, stored: bytes) -> bool:
        """True if it is neither live nor staged."""
        entry = self.entry(bucket_name(stored))
        return bucket_epoch_of(stored) not in (entry.live, entry.staged)

    def is_dropped(self, stored: bytes) -> bool:
        """An id above the entry's last change is not: it comes from a forked ring, which is about to be merged."""
        entry, number = self.entry(bucket_name(stored)), bucket_epoch_of(stored)
        return number <= max(entry.changed, self.freed or 0) and number not in (
            entry.live,
            entry.previous,
            entry.staged,
        )

    def is_closed(self, stored: bytes) -> bool:
        return self.closed is not UNSET and bucket_name(stored) in self.closed

    def keeps_several(self, name: bytes) -> bool:
        """True if the bucket has a previous or a staged bucket epoch."""
        entries = [self.entry(name), *(self.buckets.values() if name == ALL_BUCKETS else ())]
        return any(entry.previous is not None or entry.staged is not None for entry in entries)

    def deleted(self, names: Sequence[bytes], version: int, spared: Collection[bytes] = ()) -> BucketEpochs:
        """These buckets begin anew, and all their bucket epochs are dropped. `spared` ones stay as they are."""
        empty = Entry(version, changed=version)
        if ALL_BUCKETS in names:
            return self._with(empty, {name: self.entry(name) for name in spared}, version)
        return self._with(self.shared, {**self.buckets, **dict.fromkeys(names, empty)}, version)

    def flushed(self, names: Sequence[bytes], version: int, spared: Collection[bytes] = ()) -> BucketEpochs:
        """As `deleted`, but for clients: a load that is under way and the keys for a rollback stay."""

        def emptied(entry: Entry) -> Entry:
            return replace(entry, live=version, changed=version)

        if ALL_BUCKETS not in names:
            return self._with(self.shared, self.buckets | {name: emptied(self.entry(name)) for name in names}, version)
        entries = {name: emptied(entry) for name, entry in self.buckets.items()}
        return self._with(emptied(self.shared), entries | {name: self.entry(name) for name in spared}, version)

    def with_staged(self, name: bytes, version: int) -> BucketEpochs:
        """An empty bucket epoch is staged, with the id `version`. It replaces one that was staged before."""
        return self._each(name, version, lambda entry: replace(entry, staged=version))

    def without_staged(self, name: bytes, staged: int, version: int) -> BucketEpochs:
        return self._each(name, version, lambda entry: replace(entry, staged=None) if entry.staged == staged else entry)

    def swapped_in(self, name: bytes, staged: int, version: int) -> BucketEpochs:
        """The staged bucket epoch becomes live, and the live one becomes the previous."""

        def swap(entry: Entry) -> Entry:
            if entry.staged != staged:
                raise CallerError(NOT_STAGED)
            return Entry(staged, entry.live)

        return replace(self._each(name, version, swap), swapped=version)

    def rolled_back(self, name: bytes, version: int) -> BucketEpochs:
        """The live and the previous bucket epoch change places. Of all buckets, those do that were swapped in
        together, and have not been deleted or replaced since."""
        named = self.entry(name)
        if named.previous is None:
            raise CallerError("there is nothing to roll back to: only a load or `restore --replace` keeps the old keys")

        swapped_in = max(named.live, named.previous)

        def swap(entry: Entry) -> Entry:
            if entry.previous is None or max(entry.live, entry.previous) != swapped_in:
                return entry
            if (entry.live == swapped_in) != (named.live == swapped_in):
                return entry  # It has been rolled back on its own.
            return replace(entry, live=entry.previous, previous=entry.live)

        return replace(self._each(name, version, swap), swapped=version)

    def without_previous(self, name: bytes, version: int) -> BucketEpochs:
        return self._each(name, version, lambda entry: replace(entry, previous=None))

    def merged(self, other: BucketEpochs, version: int) -> BucketEpochs:
        """Join the tables of a forked ring: of each bucket, the later change stays."""

        def later(name: bytes) -> Entry:
            return max(self.entry(name), other.entry(name), key=lambda entry: entry.changed)

        theirs = [name for name, entry in other.buckets.items() if entry.changed > (self.freed or -1)]
        entries = {name: later(name) for name in [*self.buckets, *theirs]}
        found = self._with(later(ALL_BUCKETS), entries, version)
        return self if (found.shared, found.buckets) == (self.shared, self.buckets) else replace(found, swapped=version)

    def with_closed(self, names: list[bytes], version: int) -> BucketEpochs:
        return replace(self, closed=names, closed_at=version)

    def without(self, names: Collection[bytes]) -> BucketEpochs:
        """These closed buckets lose their entries, and all buckets are open."""
        return replace(
            self,
            buckets={name: entry for name, entry in self.buckets.items() if name not in names},
            closed=UNSET,
            closed_at=UNSET,
            freed=self.closed_at if names else self.freed,
        )

    def _each(self, name: bytes, version: int, change: Callable[[Entry], Entry]) -> BucketEpochs:
        def changed(entry: Entry) -> Entry:
            return replace(change(entry), changed=version)

        if name != ALL_BUCKETS:
            return self._with(self.shared, {**self.buckets, name: changed(self.entry(name))}, version)
        return self._with(changed(self.shared), {one: changed(entry) for one, entry in self.buckets.items()}, version)

    def _with(self, shared: Entry, buckets: dict[bytes, Entry], version: int) -> BucketEpochs:
        buckets = {name: entry for name, entry in buckets.items() if entry != shared}
        if len(buckets) > ENTRIES_MAX:
            raise CallerError(
                f"{ENTRIES_MAX} different buckets have been deleted or loaded, which is the limit. Reuse their names. "
                "Empty ones stop counting while all members are up"
            )
        closed = [name for name in self.closed or () if buckets.get(name) == self.entry(name)]
        return replace(self, shared=shared, buckets=buckets, changed=version, closed=closed or UNSET)


UNUSED: Final = BucketEpochs()
"""Of a cluster in which no bucket was ever deleted or replaced."""
