"""Keeps a `Tally` for each bucket in each partition exact on every write.

Tallies are saved with the hash trees (`replica.saved_trees`), and each change is in the journal row of its write batch.
If a partition's tallies are missing or in doubt, `recount` reads its records. Meanwhile, a write is counted only if the
recount has passed its key.

Redis keys such as `<uuid>:lock` make a bucket each. So beyond `TALLIES_MAX`, a partition's further buckets share one
tally for each bucket epoch, named `OTHERS`. Databases and buckets with properties always get their own.

A shared tally must not mix live keys with those that are kept for a rollback, which count towards no quota. So a
deleted bucket gets its own tally too, and the buckets of a flushed wildcard share one that is named after it.

Invariants: the tallies of a counted partition equal a scan that includes queued writes and excludes damaged records.
All records of a bucket in a partition are in the same tally.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.base.databases import FUNCTIONS_BUCKET, NUMBER_BY_BUCKET
from quorate.base.keyspace import bucket_epoch_of, bucket_name, is_storage_key, storage_key, stored_bucket
from quorate.dynamo.store.journal import Journal
from quorate.replica.sizes.live_keys import LiveKeys
from quorate.replica.sizes.meter import Meter
from quorate.replica.sizes.tally import SavedTally, Tally

TALLIES_MAX: Final = 32
OTHERS: Final = b":"
"""No real bucket has this name."""
_NO_TALLY: Final = Tally(b"\xff\xff\xff")


def is_shared(stored: bytes) -> bool:
    """True if the tally with this stored name counts several buckets: it is `OTHERS`, or a wildcard."""
    return bucket_name(stored).endswith(OTHERS)


class PartitionSizes:
    """The tallies of one partition."""

    def __init__(self) -> None:
        self.tallies: dict[bytes, Tally] = {}
        """By `Tally.prefix`. None is empty."""
        self.latest = _NO_TALLY
        """The tally of the last write. Comparing its prefix is cheaper than a look-up."""
        self.shared = 0
        """The number of shared tallies."""
        self.wildcards: list[bytes] = []
        """The stored names of the wildcards that have no record in a tally named `OTHERS`."""
        self.kept_apart: frozenset[bytes] = frozenset()
        """Buckets with properties that are known to have no record in a shared tally."""
        self.recount_from: bytes | None = None
        """During a recount, the first key that it has not read."""

    def may_hide_records(self) -> bool:
        """True if a bucket may have records that no tally of its own counts."""
        return self.recount_from is not None or self.shared > 0

    def tallies_in(self, start: bytes, end: bytes) -> list[Tally]:
        """Return the tallies of a range that covers whole buckets."""
        return [one for prefix, one in self.tallies.items() if start <= prefix < end]

    def tally(self, prefix: bytes) -> Tally:
        found = self.tallies.get(prefix)
        if found is None:
            found = Tally(prefix)
            self.tallies[prefix] = found
            if is_shared(found.bucket):
                self.shared += 1
                if bucket_name(found.bucket) != OTHERS and found.bucket not in self.wildcards:
                    self.wildcards = [*self.wildcards, found.bucket]
        return found

    def shared_prefix(self, prefix: bytes) -> bytes:
        """The prefix of the tally that counts the records under `prefix`, if they have none of their own."""
        epoch = bucket_epoch_of(prefix[3:])
        name = OTHERS
        for stored in self.wildcards:
            wildcard = bucket_name(stored)
            if bucket_epoch_of(stored) == epoch and len(wildcard) > len(name) and prefix[3:].startswith(wildcard[:-2]):
                name = wildcard
        return storage_key(prefix[0] << 8 | prefix[1], stored_bucket(name, epoch), b"")

    def drop_if_empty(self, tally: Tally) -> bool:
        if tally.keys or tally.dead_bytes:
            return False
        del self.tallies[tally.prefix]
        self.shared -= int(is_shared(tally.bucket))
        if not self.shared:
            self.wildcards = []
        self.latest = _NO_TALLY
        return True


class SizeCounters:
    """The tallies of all partitions."""

    def __init__(self, partitions: int, journal: Journal) -> None:
        self._journal = journal
        self.partitions = [PartitionSizes() for _ in range(partitions)]
        self.named: frozenset[bytes] = frozenset()
        """The buckets with properties of their own, and those whose kept keys must be counted apart."""
        self.wildcards: list[bytes] = []
        """The stored names of the wildcards whose kept keys must be counted apart."""
        self.changes = 0
        """Grows whenever a write or a recount changes a tally."""
        self.on_invalid: list[Callable[[int], None]] = []
        self.live_keys: Final = LiveKeys()
        self._old = Meter()
        self._new = Meter()

    def note_write(self, key: bytes, old_body: bytes, body: bytes) -> Meter:
        """Count a record in place of `old_body`, which is empty for a new key. Returns the record's measures."""
        new = self._new
        new.read(key, body)
        slot_ms = new.slot_ms()
        if len(old_body) == 0:
            self._add(key, slot_ms, 1, new.size_bytes)
            return new
        old = self._old
        old.read(key, old_body)
        old_slot_ms = old.slot_ms()
        if old_slot_ms != slot_ms:
            self._add(key, slot_ms, 1, new.size_bytes)
            self._add(key, old_slot_ms, -1, -old.size_bytes)
        elif old.size_bytes != new.size_bytes:
            self._add(key, slot_ms, 0, new.size_bytes - old.size_bytes)
        return new

    def note_removal(self, key: bytes, body: bytes) -> None:
        old = self._old
        old.read(key, body)
        self._add(key, old.slot_ms(), -1, -old.size_bytes)

    def _add(self, key: bytes, slot_ms: int, keys: int, size_bytes: int) -> None:
        partition = self.partitions[key[0] << 8 | key[1]]
        unread = partition.recount_from
        if unread is not None and key >= unread:
            return
        tally = partition.latest
        if not key.startswith(tally.prefix):
            if not is_storage_key(key, len(self.partitions)):
                return
            tally = self._tally_for(partition, key[: 3 + key[2]])
            partition.latest = tally
        tally.add(slot_ms, keys, size_bytes)
        self.changes += 1
        if keys < 0:
            if partition.drop_if_empty(tally):
                self.live_keys.drop(tally.prefix)
        elif len(self.live_keys.lists) > 0:
            self.live_keys.note(tally.prefix, key, slot_ms)
        if unread is None:
            self._journal.add_size(tally.prefix, slot_ms, keys, size_bytes)

    def _tally_for(self, partition: PartitionSizes, prefix: bytes) -> Tally:
        found = partition.tallies.get(prefix)
        if found is not None:
            return found
        if not partition.shared:
            partition.kept_apart = self.named
            partition.wildcards = self.wildcards
            if len(partition.tallies) < TALLIES_MAX + len(self.named):
                return partition.tally(prefix)
        name = bucket_name(prefix[3:])
        if name in partition.kept_apart or name in NUMBER_BY_BUCKET or name == FUNCTIONS_BUCKET:
            return partition.tally(prefix)
        return partition.tally(partition.shared_prefix(prefix))

    def invalidate(self, partition: int) -> None:
        """Have a partition recounted, because its records have changed in an unknown way."""
        start = partition.to_bytes(2, "big")
        for prefix in self.partitions[partition].tallies:
            self.live_keys.drop(prefix)
        self.partitions[partition] = PartitionSizes()
        self.partitions[partition].recount_from = start
        self.changes += 1
        self._journal.is_unsaved[partition] = True
        self._journal.add_size(start, 0, 0, 0)  # Without a bucket, the entry makes a replay invalidate too.
        for listener in self.on_invalid:
            listener(partition)

    def without_keys(
        self, partitions: list[int], stored: bytes, now_ms: int, is_wanted: Callable[[bytes], bool]
    ) -> list[int]:
        """Those of `partitions` that certainly have no live key of the bucket `stored`. If that is empty, it stands for
        all buckets that `is_wanted` selects."""
        return [one for one in partitions if not self._may_have_keys(one, stored, now_ms, is_wanted)]

    def _may_have_keys(self, partition: int, stored: bytes, now_ms: int, is_wanted: Callable[[bytes], bool]) -> bool:
        sizes = self.partitions[partition]
        if sizes.may_hide_records():
            return True
        if stored:
            tally = sizes.tallies.get(storage_key(partition, stored, b""))
            return tally is not None and _has_keys(tally, now_ms)
        return any(is_wanted(one.bucket) and _has_keys(one, now_ms) for one in sizes.tallies.values())

    # --- Checkpoints and the journal ---

    def saved(self, partition: int) -> list[SavedTally] | None:
        sizes = self.partitions[partition]
        if sizes.recount_from is not None:
            return None
        return [tally.saved() for tally in sizes.tallies.values()]

    def load(self, partition: int, saved: list[SavedTally] | None) -> None:
        if saved is None:
            self.invalidate(partition)
        for prefix, numbers in saved or []:
            self.partitions[partition].tally(prefix).load(numbers)

    def replay(self, entries: list[Any], row: int, next_rows: dict[int, int]) -> None:
        """Apply those entries of a journal row that are newer than their partition's checkpoint."""
        for at in range(0, len(entries), 4):
            prefix: bytes = entries[at]
            number = prefix[0] << 8 | prefix[1]
            partition = self.partitions[number]
            if row < next_rows.get(number, 0) or partition.recount_from is not None:
                continue
            if len(prefix) == 2:
                self.invalidate(number)
            else:
                tally = partition.tally(prefix)
                tally.add(entries[at + 1], entries[at + 2], entries[at + 3])
                partition.drop_if_empty(tally)


def _has_keys(tally: Tally, now_ms: int) -> bool:
    tally.expire(now_ms)
    return tally.keys > 0 or tally.expired_ms > now_ms
