"""Decides which keys a flush or deletion keeps for a rollback, and when they go.

A flush gives its buckets a new live epoch (`bucket_epochs`). In a bucket with the property `undo`, the old one becomes
the previous epoch, and the entry refers to an `Undo` that describes the flush. A rollback exchanges the two epochs, so
it takes the same time for any number of keys. It is recorded like a flush, and can be undone in turn.

A bucket has only one previous epoch, so a second flush must choose. For example, FLUSHALL deletes a million keys, the
application writes fifty, and the same script runs again. The bucket is *nearly empty*, so the million stay, and the
entry is marked `flushed_again`. Further small flushes would change nothing in the ring. They may therefore delete key
by key, which keeps test suites fast.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import printable
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.metadata.bucket_epochs import (
    NOTHING_KEPT_ERROR,
    Author,
    BucketEpochs,
    EpochEntry,
    Undo,
    is_wildcard,
    names_matching,
)
from quorate.metadata.size_limits import is_in_database
from quorate.metadata.table_names import BUCKET_PREFIX

FEW_KEYS: Final = 100
NEARLY_EMPTY_FACTOR: Final = 10
UNDOS_MAX: Final = 1_000
"""The most flushes and deletions that can be undone. Beyond this, the smallest are pruned."""
SMALL_UNDOS_MAX: Final = 32
"""The most of those that have up to `FEW_KEYS` keys. Each table that a test suite deletes would otherwise stay in the
ring, and slow down every change of it."""
_AMBIGUOUS_ERROR: Final = "nothing was changed: name a bucket, or give an --id from `quorate bucket list`"


class KeyCounts(NamedTuple):
    by_bucket: dict[bytes, int]
    is_complete: bool


class EpochCounts(NamedTuple):
    """The keys in the live and previous epochs that `epochs` names."""

    epochs: BucketEpochs
    live: KeyCounts
    previous: KeyCounts


def is_nearly_empty(live_keys: int, kept_keys: int) -> bool:
    return live_keys <= min(FEW_KEYS, kept_keys) or live_keys * NEARLY_EMPTY_FACTOR < kept_keys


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

    def may_flush_by_key(self, keys_by_bucket: Mapping[bytes, int]) -> bool:
        """True if a flush of these few keys would neither keep them, nor have anything to record."""
        totals: Counter[Undo] = Counter()
        for name, keys in keys_by_bucket.items():
            if self.undo_s(name):
                undo = self.epochs.undo_of(name)
                if undo is None or not self.epochs.entry(name).flushed_again:
                    return False
                totals[undo] += keys
        return all(is_nearly_empty(keys, _keys_or_many(undo)) for undo, keys in totals.items())

    def keeping(self, emptied: BucketEpochs, counts: EpochCounts, undo: Undo, version: int) -> BucketEpochs:
        """Amend `emptied`, the result of a flush or deletion for good, so that it can be undone."""

        def is_covered(name: bytes) -> bool:
            return emptied.entry(name).live == version and self.undo_s(name) > 0

        choice = _Choice(self.epochs, counts, is_covered, undo.by)
        entries = {}
        undos = {}
        for name, old in self.entries([*emptied.buckets, *choice.exceptions]).items():
            new = emptied.entry(name)
            if is_covered(name) and choice.keeps_older(name):
                # A load has recorded nothing. Its epoch's id is a ring version too, so no flush has the same id.
                number = old.undo or max(old.live, old.previous or 0)
                undos[number] = self.epochs.undo_of(name) or Undo(Author("load"), 0, choice.kept_keys[0])
                new = replace(new, previous=old.previous, undo=number, flushed_again=True)
            elif is_covered(name):
                new = replace(new, previous=old.live, undo=version, flushed_again=False)
            entries[name] = new
        live = counts.live.by_bucket
        keys = sum(live[name] for name in live if is_covered(name) and not choice.keeps_older(name))
        undos[version] = replace(undo, keys=keys if counts.live.is_complete else None)
        epochs = self.epochs.with_undos(entries, undos, version)
        return KeptVersions(self._buckets, epochs, self._evicts_any_key)._within_limits(version)

    def noting_unkept(self, emptied: BucketEpochs, version: int) -> BucketEpochs:
        """Record a flush that must delete key by key, instead of resulting in `emptied`. Raises `CallerError` if there
        is nothing to record."""
        entries = self.entries(emptied.buckets)
        marked = {
            name: replace(entry, flushed_again=True)
            for name, entry in entries.items()
            if entry.undo and not entry.flushed_again and emptied.entry(name).live == version
        }
        if not marked:
            raise CallerError("these buckets keep no earlier keys")
        return self.epochs.with_undos(entries | marked, {}, version)

    def _within_limits(self, version: int) -> BucketEpochs:
        undos = self.epochs.undos or {}
        keys = {number: _keys_or_many(undos[number]) for number in sorted(undos) if undos[number].by.command != "load"}
        small = [number for number in keys if keys[number] <= FEW_KEYS and undos[number].by.command != "rollback"]
        surplus = {*small[:-SMALL_UNDOS_MAX], *sorted(keys, key=keys.__getitem__)[:-UNDOS_MAX]}
        return self.pruned(lambda name: self.epochs.entry(name).undo in surplus, version) if surplus else self.epochs

    def pruned(self, is_due: Callable[[bytes], bool], version: int) -> BucketEpochs:
        entries = {
            name: replace(entry.without_previous(), changed=version) if is_due(name) else entry
            for name, entry in self.entries().items()
        }
        return self.epochs.with_undos(entries, {}, version)

    def undo_to_roll_back(self, name: bytes, wanted: int = 0) -> int:
        """The id of the `Undo` that a rollback of `name` reverts, or 0 for a load. Raises `CallerError`.

        `ALL_BUCKETS` means the flush or restore that covered all buckets, or else the latest flush or rollback.
        """
        undos = {number: one for number, one in (self.epochs.undos or {}).items() if one.by.command != "load"}
        entry = self.epochs.entry(name)
        if wanted:
            if wanted not in undos or (name != ALL_BUCKETS and entry.undo != wanted):
                raise CallerError(
                    f"nothing is kept under the id {wanted}: it was rolled back, replaced or pruned. "
                    "`quorate bucket list` shows what can be undone"
                )
            return wanted
        if entry.previous is not None and entry.undo not in undos:
            return 0
        number = entry.undo
        if name == ALL_BUCKETS and (not number or undos[number].by.command == "rollback" or undos[number].keys == 0):
            number = self._latest_flush(undos)
        if not number:
            raise CallerError(f"{NOTHING_KEPT_ERROR}. {self._why_nothing_is_kept(name)}")
        if name == ALL_BUCKETS and undos[number].is_partial:
            raise CallerError(
                "nothing was changed: the flush cannot be undone, because it deleted the always-writable buckets key "
                f"by key. To bring back only the others: quorate bucket rollback --id {number}"
            )
        return number

    def _latest_flush(self, undos: Mapping[int, Undo]) -> int:
        """The id of the latest flush, or of its rollback, or 0. Raises `CallerError` if that would be a guess."""
        flushes = [number for number, undo in undos.items() if not undo.by.is_deletion]
        latest = max(flushes, default=0)
        if latest and self._has_deletion_or_load_after(latest):
            raise CallerError(_AMBIGUOUS_ERROR)
        if not latest or undos[latest].by.command != "rollback":
            return latest
        name, *others = [name for name, entry in self.entries().items() if entry.undo == latest]
        if others or is_wildcard(name):
            return latest
        # One bucket was rolled back. If it was part of a flush, continue with that flush's other buckets.
        flush = self.epochs.entry(name).previous or 0
        if flush not in flushes:
            raise CallerError(_AMBIGUOUS_ERROR)
        return flush

    def _has_deletion_or_load_after(self, version: int) -> bool:
        undos = self.epochs.undos or {}
        return self.epochs.swapped > version or any(
            number > version and undos[number].by.is_deletion for number in undos
        )

    def _why_nothing_is_kept(self, name: bytes) -> str:
        for meant in (BUCKET_PREFIX + name, b"redis-db-" + name):
            if self.epochs.undo_of(meant) is not None:
                return f"Did you mean the bucket '{printable(meant)}'?"
        if name == ALL_BUCKETS and self.epochs.keeps_several(name):
            return "--all undoes only a flush, or a restore of all buckets. Name a bucket from `quorate bucket list`"
        if not self.undo_s(name):
            return "With undo=0, as in a cache that evicts, a flush or deletion cannot be undone. Restore a backup"
        return (
            f"Deleted keys are kept for undo={self.undo_s(name)} seconds, unless they are pruned, a disk is short of "
            "space, or several nodes are down during a flush. `quorate bucket list` shows what can be undone"
        )

    def rolled_back(self, name: bytes, number: int, undo: Undo, version: int) -> BucketEpochs:
        """Revert the `Undo` with this id in the bucket `name`, or in all its buckets. `undo` describes the rollback."""
        if not number:
            return self.epochs.rolled_back(name, version)
        entries = self.entries([name])
        # Flushes spare functions. Those that were first loaded later share the flush's entry, but must stay too.
        is_flush = (self.epochs.undos or {})[number].by.command.startswith("FLUSH")
        for one in [one for one in entries if not (is_flush and one == FUNCTIONS_BUCKET)] if not name else [name]:
            old = entries[one]
            if old.undo == number and old.previous is not None:
                entries[one] = EpochEntry(old.previous, old.live, old.staged, version, version, rolled_back=version)
        # Like a flush, this leaves `swapped` alone, which would fail the SCANs of all other users.
        return self.epochs.with_undos(entries, {version: undo}, version)


def _may_be_evicted(settings: BucketSettings) -> bool:
    return not (settings.read_only or settings.max_size or settings.when_full == "refuse")


def _keys_or_many(undo: Undo) -> int:
    return COUNT_MAX if undo.keys is None else undo.keys


class _Choice:
    """Chooses between the keys that a flush deletes, and those that its buckets already keep.

    The buckets of one earlier flush are judged together, so that either flush can be undone as a whole. A large bucket
    is an exception if that would cost its only version that is worth keeping.
    """

    def __init__(
        self, epochs: BucketEpochs, counts: EpochCounts, is_covered: Callable[[bytes], bool], by: Author
    ) -> None:
        self._epochs = epochs
        self._counts = counts
        self._by = by
        self._live_keys: dict[int, int] = defaultdict(int)
        self.kept_keys: dict[int, int] = defaultdict(int)
        """Both are totals by `EpochEntry.undo`."""
        live = Counter(counts.live.by_bucket)
        kept = Counter(counts.previous.by_bucket)
        self._deletes_keys = any(map(is_covered, +live))
        names = [name for name in live + kept if is_covered(name) and epochs.entry(name).previous is not None]
        for name in names:
            self._live_keys[epochs.entry(name).undo] += live[name]
            self.kept_keys[epochs.entry(name).undo] += kept[name]
        self.exceptions: dict[bytes, bool] = {}
        for name in names if counts.live.is_complete and counts.previous.is_complete else ():
            if kept[name] > FEW_KEYS and is_nearly_empty(live[name], kept[name]):
                self.exceptions[name] = True
            elif live[name] > FEW_KEYS and not kept[name]:
                self.exceptions[name] = False

    def keeps_older(self, name: bytes) -> bool:
        entry = self._epochs.entry(name)
        undo = self._epochs.undo_of(name)
        is_load = undo is None or undo.by.command == "load"
        if entry.previous is None or (is_load and self._by.is_deletion):
            return False
        if entry.live != self._counts.epochs.entry(name).live:
            # The counts are outdated. A cluster client causes this, by sending its flush to all nodes together.
            return not is_load and not entry.rolled_back
        if name in self.exceptions:
            return self.exceptions[name]
        live = self._live_keys[entry.undo]
        kept = self.kept_keys[entry.undo]
        if not self._counts.previous.is_complete and not kept:
            kept = COUNT_MAX if undo is None else _keys_or_many(undo)
        if not kept and self._deletes_keys:
            return False  # Keeping an empty version would split this flush, and a rollback could pick the wrong part.
        return is_nearly_empty(live, kept) and (self._counts.live.is_complete or kept > FEW_KEYS)
