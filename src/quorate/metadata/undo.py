"""Decides which keys a flush or deletion keeps for a rollback, and when they go.

A flush gives its buckets a new live epoch (`bucket_epochs`). In a bucket with the property `undo`, the old one becomes
the previous epoch, and the entry refers to an `Undo` that describes the flush. A rollback exchanges the two epochs, so
it takes the same time for any number of keys. It is recorded like a flush, and can be undone in turn.

A bucket has only one previous epoch, so a second flush must choose, and keeps the version with more bytes. If that is
the older one, the entry is marked `flushed_again`. Further small flushes would change nothing in the ring. They may
therefore delete key by key, which keeps test suites fast. `undo_losses` records what is dropped early.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import KIB, MIB
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.metadata.bucket_epochs import (
    Author,
    BucketEpochs,
    EpochEntry,
    Loss,
    LossReason,
    Undo,
    is_wildcard,
    names_matching,
)
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.size_limits import is_in_database
from quorate.metadata.undo_losses import new_loss, with_losses

FEW_KEYS: Final = 100
FEW_BYTES: Final = 64 * KIB
UNRECORDED_BYTES_MAX: Final = MIB
"""The most that a repeated flush may delete key by key."""
NEARLY_EMPTY_FACTOR: Final = 10
SPLIT_ENTRIES_MAX: Final = 256
"""Small buckets are kept apart from an earlier flush only while the ring stays within this many epoch entries."""
UNDOS_MAX: Final = 1_000
"""The most flushes and deletions that can be undone. Beyond this, the smallest are pruned."""
SMALL_UNDOS_MAX: Final = 32
"""The most of those that are within `FEW_KEYS` and `FEW_BYTES`, besides the latest. Each table that a test suite
deletes would otherwise stay in the ring, and slow down every change of it."""


class KeyCounts(NamedTuple):
    by_bucket: dict[bytes, int]
    bytes_by_bucket: dict[bytes, int]
    is_complete: bool

    def at_least(self, other: KeyCounts) -> KeyCounts:
        """Take the larger figures of two counts of the same buckets."""
        keys = Counter(self.by_bucket) | Counter(other.by_bucket)
        sizes = Counter(self.bytes_by_bucket) | Counter(other.bytes_by_bucket)
        return KeyCounts(keys, sizes, self.is_complete and other.is_complete)

    def is_large(self, *names: bytes) -> bool:
        keys = sum(self.by_bucket.get(name, 0) for name in names)
        return keys > FEW_KEYS or sum(self.bytes_by_bucket.get(name, 0) for name in names) > FEW_BYTES


class EpochCounts(NamedTuple):
    """The keys in the live and previous epochs that `epochs` names."""

    epochs: BucketEpochs
    live: KeyCounts
    previous: KeyCounts


class KeptVersions:
    """The previous epochs in one ring. Methods with a `version` return the epochs for the ring of that version."""

    def __init__(self, buckets: BucketTable, epochs: BucketEpochs, evicts_any_key: bool = False) -> None:
        self._buckets = buckets
        self._evicts_any_key = evicts_any_key
        self.epochs = epochs

    def undo_s(self, name: bytes) -> int:
        """The property `undo` of a bucket or wildcard. One from which `maxmemory` may evict any key inherits none."""
        settings = self._buckets.settings(name)
        if name != ALL_BUCKETS and settings.own_undo is not None:
            return settings.own_undo
        if self._evicts_any_key and is_in_database(name) and _may_be_evicted(settings):
            return 0
        return self._buckets.defaults.undo or 0

    def pruned_by_eviction(self) -> list[bytes]:
        """The buckets and wildcards that would lose their kept keys if `maxmemory` could evict any key."""
        evicting = KeptVersions(self._buckets, self.epochs, evicts_any_key=True)
        kept = [name for name in self.entries() if self.until_ms(name) is not None]
        return [name for name in kept if self.undo_s(name) and not evicting.undo_s(name)]

    def keeps_any(self, names: Sequence[bytes], spared: Sequence[bytes]) -> bool:
        """True if a flush of these buckets and wildcards covers a bucket that has `undo`."""
        if any(map(self.undo_s, names)):
            return True
        return any(self.undo_s(name) and name not in spared for name in names_matching(names, self._buckets.buckets))

    def until_ms(self, name: bytes) -> int | None:
        """The Unix time at which the previous epoch is pruned. None if there is none, or if it is from a load."""
        undo = self.epochs.undo_of(name)
        return None if undo is None or undo.by.command == "load" else undo.at_ms + 1000 * self.undo_s(name)

    def entries(self, more: Iterable[bytes] = ()) -> dict[bytes, EpochEntry]:
        """The entry of each bucket or wildcard that can differ from its neighbours, and of those in `more`."""
        names = (ALL_BUCKETS, *self.epochs.buckets, *self._buckets.buckets, *more)
        return {name: self.epochs.entry(name) for name in names}

    def undos(self) -> dict[int, Undo]:
        """The flushes, deletions and rollbacks that can be undone, by id."""
        return {number: one for number, one in (self.epochs.undos or {}).items() if one.by.command != "load"}

    def names_of(self, number: int) -> list[bytes]:
        return [name for name, entry in self.entries().items() if entry.undo == number]

    def with_size(self, undo: Undo, counts: KeyCounts, is_counted: Callable[[bytes], bool]) -> Undo:
        if not counts.is_complete:
            return replace(undo, keys=None, size_bytes=None)
        names = list(filter(is_counted, counts.by_bucket))
        size_bytes = sum(counts.bytes_by_bucket[name] for name in names)
        return replace(undo, keys=sum(counts.by_bucket[name] for name in names), size_bytes=size_bytes)

    def may_flush_by_key(self, counts: KeyCounts, by: Author) -> bool:
        """True if a flush of these few keys would neither keep them, nor have anything new to record."""
        names_by_undo: dict[Undo, list[bytes]] = defaultdict(list)
        for name in filter(self.undo_s, counts.by_bucket):
            undo = self.epochs.undo_of(name)
            if undo is None or not self._has_recorded_repeat(name, by):
                return False
            names_by_undo[undo].append(name)
        for undo, names in names_by_undo.items():
            size_bytes = sum(counts.bytes_by_bucket[name] for name in names)
            if undo.size_bytes is None:
                keys = sum(counts.by_bucket[name] for name in names)
                if size_bytes > FEW_BYTES or (undo.keys is not None and keys > undo.keys):
                    return False
            elif size_bytes > min(undo.size_bytes, FEW_BYTES if undo.by.command == "load" else UNRECORDED_BYTES_MAX):
                return False
        return True

    def _has_recorded_repeat(self, name: bytes, by: Author) -> bool:
        entry = self.epochs.entry(name)
        if not entry.flushed_again:
            return False
        # A FLUSHDB after a FLUSHALL is no repeat, and may find the previous epoch of its own database empty.
        commands = (by.command, "FLUSHDB")
        return any(one.id == entry.live and one.undo.by.command in commands for one in self.epochs.losses or ())

    def keeping(self, emptied: BucketEpochs, counts: EpochCounts, undo: Undo, version: int) -> BucketEpochs:
        """Amend `emptied`, the result of a flush or deletion for good, so that it can be undone."""

        def is_covered(name: bytes) -> bool:
            return emptied.entry(name).live == version and self.undo_s(name) > 0

        choice = _Choice(self.epochs, counts, is_covered, undo.by)
        load = self.with_size(
            Undo(Author("load")), counts.previous, lambda name: is_covered(name) and not self.epochs.entry(name).undo
        )
        entries = {}
        undos = {}
        for name, old in self.entries([*emptied.buckets, *choice.exceptions]).items():
            new = emptied.entry(name)
            if is_covered(name) and choice.keeps_older(name):
                # A load has recorded nothing. Its epoch's id is a ring version too, so no flush has the same id.
                number = old.undo or max(old.live, old.previous or 0)
                undos[number] = self.epochs.undo_of(name) or load
                new = replace(new, previous=old.previous, undo=number, flushed_again=True)
            elif is_covered(name):
                new = replace(new, previous=old.live, undo=version, flushed_again=False)
            elif name in emptied.buckets and self._only_inherits_flush(name, counts):
                new = new.without_previous()  # It is spared. Its new entry must not outlast the flush that it names.
            entries[name] = new
        undos[version] = self.with_size(
            undo, counts.live, lambda name: is_covered(name) and not choice.keeps_older(name)
        )
        epochs = self.epochs.with_undos(entries, undos, version)
        # With outdated counts, the keys belong to a concurrent flush, which has kept them.
        unkept = [
            name
            for name in (counts.live.by_bucket if counts.live.is_complete else entries)
            if is_covered(name) and choice.keeps_older(name) and not choice.is_outdated(name)
        ]
        if unkept:
            lost = self.with_size(undo, counts.live, set(unkept).__contains__)
            epochs = with_losses(epochs, [self._loss(version, lost, unkept, "smaller")])
        epochs = self.noting_losses(epochs, "replaced", counts.previous)
        return KeptVersions(self._buckets, epochs, self._evicts_any_key)._within_limits(version)

    def _only_inherits_flush(self, name: bytes, counts: EpochCounts) -> bool:
        """True if the bucket shares the entry of a flush that removed none of its keys, as a later table does."""
        undo = self.epochs.undo_of(name)
        if name in self.epochs.buckets or is_wildcard(name) or undo is None or not undo.by.is_flush:
            return False
        is_counted = counts.previous.is_complete and counts.epochs.entry(name) == self.epochs.entry(name)
        return is_counted and not counts.previous.by_bucket.get(name)

    def _loss(self, number: int, undo: Undo, names: list[bytes], reason: LossReason) -> Loss:
        return new_loss(number, undo, names, reason, max(map(self.undo_s, names)))

    def noting_losses(self, after: BucketEpochs, reason: LossReason, kept: KeyCounts | None = None) -> BucketEpochs:
        """Record in `after` which of this ring's kept keys it drops. `kept` has their sizes, if they were counted."""
        undos = self.undos()
        if not undos:
            return after
        counts = kept if kept and kept.is_complete else KeyCounts({}, {}, False)
        names_by_undo: dict[int, list[bytes]] = defaultdict(list)
        for name in counts.by_bucket if counts.is_complete else self.entries(after.buckets):
            entry = self.epochs.entry(name)
            if entry.undo in undos and undos[entry.undo].keys != 0 and entry.previous not in after.entry(name).kept():
                names_by_undo[entry.undo].append(name)
        losses = []
        for number, names in names_by_undo.items():
            is_part = number in (after.undos or {})
            undo = self.with_size(undos[number], counts, set(names).__contains__) if is_part else undos[number]
            losses.append(self._loss(number, undo, names, reason))
        return with_losses(after, losses)

    def _within_limits(self, version: int) -> BucketEpochs:
        undos = self.undos()
        earlier = sorted(undos.keys() - {version}, key=lambda number: (undos[number].weight, number))
        small = [number for number in earlier if is_small(undos[number]) and undos[number].by.command != "rollback"]
        surplus = {*small[:-SMALL_UNDOS_MAX], *earlier[:-UNDOS_MAX]}
        if not surplus:
            return self.epochs
        return self.noting_losses(self.pruned(lambda name: self.epochs.entry(name).undo in surplus, version), "limit")

    def pruned(self, is_due: Callable[[bytes], bool], version: int) -> BucketEpochs:
        entries = {
            name: replace(entry.without_previous(), changed=version) if is_due(name) else entry
            for name, entry in self.entries().items()
        }
        return self.epochs.with_undos(entries, {}, version)

    def rolled_back(self, name: bytes, number: int, undo: Undo, version: int) -> BucketEpochs:
        """Revert the `Undo` with this id in the bucket `name`, or in all its buckets. `undo` describes the rollback."""
        if not number:
            return self.epochs.rolled_back(name, version)
        entries = self.entries([name])
        # Flushes spare functions. Those that were first loaded later share the flush's entry, but must stay too.
        is_flush = (self.epochs.undos or {})[number].by.is_flush
        for one in [one for one in entries if not (is_flush and one == FUNCTIONS_BUCKET)] if not name else [name]:
            old = entries[one]
            if old.undo == number and old.previous is not None:
                entries[one] = EpochEntry(old.previous, old.live, old.staged, version, version, rolled_back=version)
        # Like a flush, this leaves `swapped` alone, which would fail the SCANs of all other users.
        return self.epochs.with_undos(entries, {version: undo}, version)


def kept_versions(metadata: ClusterMetadata) -> KeptVersions:
    return KeptVersions(metadata.buckets, metadata.bucket_epochs, metadata.redis.evicts_any_key)


def _may_be_evicted(settings: BucketSettings) -> bool:
    return not (settings.read_only or settings.max_size or settings.when_full == "refuse")


def is_small(undo: Undo) -> bool:
    return undo.keys is not None and undo.keys <= FEW_KEYS and (undo.size_bytes or 0) <= FEW_BYTES


def weights_of(counts: KeyCounts) -> Counter[bytes]:
    """Weigh buckets by their bytes, since one key can hold a whole queue."""
    return Counter(counts.bytes_by_bucket)


class _Choice:
    """Chooses between the keys that a flush deletes, and those that its buckets already keep.

    The buckets of one earlier flush are judged together, so that either flush can be undone as a whole. A large bucket
    is an exception if that would cost its only version that is worth keeping. So are the buckets that keep no keys, if
    they are large together.
    """

    def __init__(
        self, epochs: BucketEpochs, counts: EpochCounts, is_covered: Callable[[bytes], bool], by: Author
    ) -> None:
        self._epochs = epochs
        self._counts = counts
        self._by = by
        self._live_bytes: dict[int, int] = defaultdict(int)
        self._kept_bytes: dict[int, int] = defaultdict(int)
        """Both are totals by `EpochEntry.undo`."""
        live = weights_of(counts.live)
        kept = weights_of(counts.previous)
        self._deletes_keys = any(map(is_covered, +live))
        names = [name for name in live + kept if is_covered(name) and epochs.entry(name).previous is not None]
        for name in names:
            self._live_bytes[epochs.entry(name).undo] += live[name]
            self._kept_bytes[epochs.entry(name).undo] += kept[name]
        self.exceptions: dict[bytes, bool] = {}
        for name in names if counts.live.is_complete and counts.previous.is_complete else ():
            if counts.previous.is_large(name) and NEARLY_EMPTY_FACTOR * live[name] < kept[name]:
                self.exceptions[name] = True
            elif counts.live.is_large(name) and not kept[name]:
                self.exceptions[name] = False
        fresh = [name for name in names if not kept[name]]
        has_room = len(epochs.buckets.keys() | fresh) <= SPLIT_ENTRIES_MAX
        if counts.live.is_complete and counts.previous.is_complete and has_room and counts.live.is_large(*fresh):
            self.exceptions |= dict.fromkeys(fresh, False)

    def is_outdated(self, name: bytes) -> bool:
        """True if the bucket was flushed after its count. A cluster client sends its flush to all nodes together."""
        return self._epochs.entry(name).live != self._counts.epochs.entry(name).live

    def keeps_older(self, name: bytes) -> bool:
        entry = self._epochs.entry(name)
        undo = self._epochs.undo_of(name)
        is_load = undo is None or undo.by.command == "load"
        if entry.previous is None or (is_load and self._by.is_deletion):
            return False
        if self.is_outdated(name):
            return not is_load and not entry.rolled_back
        if name in self.exceptions:
            return self.exceptions[name]
        live = self._live_bytes[entry.undo]
        kept = self._kept_bytes[entry.undo]
        if not self._counts.previous.is_complete:
            recorded = COUNT_MAX if undo is None else undo.weight[0]
            kept = kept if kept and recorded == COUNT_MAX else recorded
        if not kept and self._deletes_keys:
            return False  # Keeping an empty version would split this flush, and a rollback could pick the wrong part.
        if not self._counts.live.is_complete and undo is not None and is_small(undo):
            return False
        if is_load:  # Its version never expires, so it must not stand in the way of every later flush.
            return live <= min(FEW_BYTES, kept) or NEARLY_EMPTY_FACTOR * live < kept
        return live <= kept
