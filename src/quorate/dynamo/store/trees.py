"""Keeps this node's Merkle trees exact on every write, and rebuilds them when they may not be.

If a partition's records or saved trees are damaged, the partition is not *ready*. Its trees are then emptied, and a
*walk* over its records fills them again. During the walk, a write updates a tree only if the walk has already passed
the write's key. A damaged record counts as absent, but its digest is unknown and cannot be taken out of the tree, so
finding one causes a rebuild.

Buckets with the same replicas form a *scheme* `n` (`dynamo.ring.schemes`), and share a *forest*: one tree for each
partition. When a scheme changes, whole forests are renamed or combined, which reads nothing. If only some of its
buckets change, their records are *moved* between the trees.

Invariant: a ready tree equals the result of a scan that includes queued writes and excludes damaged records.
"""

import logging
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.errors import DamagedRecord
from quorate.base.jobs import Walk
from quorate.base.keyspace import bucket_name, bucket_prefixes, is_storage_key, prefix_end
from quorate.base.limits import DAMAGED_KEYS_MAX, MIB, SCAN_RECORDS_PER_OPERATION
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Scheme
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.store.journal import Journal
from quorate.dynamo.store.merkle import Forest, HashTree, leaves_per_partition
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.envelope import unpack
from quorate.storage.record_cache import RecordCache
from quorate.storage.scans import ScanSlice

log: Final = logging.getLogger(__name__)

TOKENS_PER_STEP_MAX: Final = 4
"""The most operations that one step of a rebuild takes from the budget for background work."""
STEP_BYTES_MAX: Final = 4 * MIB
"""A step of the rebuild ends after this many bytes, but reads at least one record."""
_READ_AHEAD_BYTES: Final = MIB // 4
STEP_PARTITIONS_MAX: Final = 16
MOVED_BUCKETS_MAX: Final = 64
"""If more buckets than this change trees at once, the trees are rebuilt instead of moving their records."""
MOVED_RECORDS_MAX: Final = 1_000
"""The most records of one bucket and partition that are moved between trees in one step. If there are more, the
partition is rebuilt instead, which can be spread over many steps."""
DISK_RETRY_MS: Final = 1_000.0


class Trees:
    """Maintains this node's Merkle trees: one `Forest` for each *scheme* (buckets with the same replicas)."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        background: BackgroundAdmission,
        commits: CommitQueue,
        cache: RecordCache,
    ) -> None:
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._background = background
        self._commits = commits
        self._cache = cache
        self.partitions = view.ring.partitions
        self.leaf_count = leaves_per_partition(self.partitions)
        self._partitions_to_rebuild: dict[int, bytes] = dict.fromkeys(range(self.partitions), b"")
        """The partitions to rebuild, in order, each with the last storage key that its rebuild has read."""
        self._damaged_keys: dict[bytes, None] = {}
        """The keys of known damaged records, oldest first. Beyond `DAMAGED_KEYS_MAX` the oldest is dropped, which at
        worst causes another rebuild when its damage is found again."""
        self._task = ports.tasks.add("merkle-trees", self._run_rebuild_step, progress=self._describe_progress)
        self._walk = Walk()
        self._last_step_read_records = True
        """True if the last rebuild step read any records. If not, the next step bypasses the background work budget."""
        self._partitions_to_move: dict[int, None] = {}
        """The partitions whose trees still count some bucket's records under its former scheme (its replica
        placement)."""
        self._former_schemes: dict[bytes, Scheme] = {}
        """Maps each bucket whose records are being moved to the scheme whose trees still hold them."""
        self.default_scheme, self.special = self._compute_schemes()
        """`default_scheme` applies to most buckets. `special` maps each of the others to its own scheme."""
        self.forests: dict[Scheme, Forest] = {}
        self.journal = Journal(ports.engine, commits, self.partitions, ports.options.journal_bytes_max)
        self.on_unknown_change: list[Callable[[int], None]] = []
        """Called with a partition whose records may have changed without a write, as by damage."""
        self.unchanged_prefix = b""
        """A caller may set this to a partition and bucket. It is emptied if their records or their tree may change."""
        self._apply_schemes({})

    # --- queries ---

    def ready(self, partition: int, n: int) -> bool:
        """True if the tree of this partition and scheme is exact now."""
        resting = partition not in self._partitions_to_rebuild and partition not in self._partitions_to_move
        return resting and n in self.forests and not self._read_only_mode.broken

    def tree(self, partition: int, n: int) -> HashTree:
        """A copy of a tree, which must be `ready`."""
        assert self.ready(partition, n), "asked for a tree that is not ready"
        return self.forests[n].tree(partition)

    def root(self, partition: int, n: int) -> int:
        assert self.ready(partition, n), "asked for the root of a tree that is not ready"
        return int(self.forests[n].roots[partition])

    def ready_roots(self, partitions: list[int], n: int) -> dict[int, int]:
        """Return the root of each of `partitions` whose tree is `ready`."""
        if n not in self.forests or self._read_only_mode.broken:
            return {}
        if self._partitions_to_rebuild or self._partitions_to_move:
            partitions = [partition for partition in partitions if self.ready(partition, n)]
        roots = self.forests[n].roots
        return {partition: roots[partition] for partition in partitions}

    def empty(self) -> bool:
        """True if it is certain that this node holds no record."""
        return (
            not self._partitions_to_rebuild
            and not self._partitions_to_move
            and all(forest.roots.count(0) == self.partitions for forest in self.forests.values())
        )

    def schemes(self) -> list[Scheme]:
        """Return the schemes (groups of buckets with the same replicas) that have trees, starting with the default."""
        return list(self.forests)

    def scheme_of(self, key: bytes) -> Scheme:
        return self.special.get(bucket_name(key[3 : 3 + key[2]]), self.default_scheme)

    def counts_as_absent(self, key: bytes) -> bool:
        """True if the record under `key` is known to be damaged, and is in no tree."""
        return key in self._damaged_keys

    def damaged_keys(self) -> list[bytes]:
        return list(self._damaged_keys)

    def is_partition_empty(self, partition: int, scheme: Scheme) -> bool:
        """True if it is certain that a partition holds no record of the buckets of `scheme`."""
        return partition not in self._partitions_to_rebuild and self.forests[scheme].empty(partition)

    def occupied_partitions(self, scheme: Scheme) -> list[int]:
        """Return the partitions for which `is_partition_empty` is false, possibly with repeats."""
        return [*self._partitions_to_rebuild, *self.forests[scheme].occupied_partitions()]

    def report(self) -> dict[str, Any]:
        """Return the state of the trees for the node's status report."""
        return {
            "partitions": self.partitions,
            "ready": 0
            if self._read_only_mode.broken
            else self.partitions - len({**self._partitions_to_rebuild, **self._partitions_to_move}),
            "damaged_records": len(self._damaged_keys),
        }

    # --- starting and rebuilding ---

    def start(self, unhashed: list[int] | None = None) -> None:
        """Rebuild the trees in the background. If the caller has loaded saved trees, `unhashed` lists the partitions
        that still need a rebuild."""
        if unhashed is None and not self._ports.engine.report.fresh:
            self.rebuild_all()
            return
        self._partitions_to_rebuild = {}
        for partition in unhashed or []:
            self._discard_trees(partition)
        self._schedule_rebuild()

    def inexact_partitions(self) -> list[int]:
        """The partitions whose trees are not ready, or leave out a damaged record."""
        damaged = dict.fromkeys(key[0] << 8 | key[1] for key in self._damaged_keys)
        return list({**self._partitions_to_rebuild, **self._partitions_to_move, **damaged})

    def rebuild(self, partition: int) -> None:
        """Rebuild the trees of a partition from its records, in the background."""
        self._discard_trees(partition)
        self._schedule_rebuild()

    def rebuild_all(self) -> None:
        for partition in range(self.partitions):
            self._discard_trees(partition)
        self._schedule_rebuild()

    def on_record_damaged(self, key: bytes) -> bool:
        """Take a damaged record out of the trees by rebuilding its partition. Returns False if the damage was already
        known."""
        if key in self._damaged_keys:
            return False
        self._remember_damaged(key)
        self._rebuild_partition_of(key)
        return True

    def on_record_intact(self, key: bytes) -> None:
        """Put the record of `key` back into the trees: it was reported as damaged, but has now been read intact."""
        del self._damaged_keys[key]
        for listener in self.on_unknown_change:
            listener(key[0] << 8 | key[1])
        self._rebuild_partition_of(key)

    def _rebuild_partition_of(self, key: bytes) -> None:
        """Rebuild the partition of `key`, unless a running rebuild has yet to reach the key."""
        partition = key[0] << 8 | key[1]
        walked = self._partitions_to_rebuild.get(partition)
        if walked is None or key <= walked:
            self.rebuild(partition)

    def on_buckets_changed(self) -> None:
        """Call this when the properties of buckets change. A bucket with a new scheme moves to other trees."""
        default, special = self._compute_schemes()
        if (default, special) == (self.default_scheme, self.special):
            return
        unfinished = [*self._partitions_to_rebuild, *self._partitions_to_move]
        former_default = self.default_scheme
        former = self.special
        self.default_scheme = default
        self.special = special
        heirs = {former_default: default}
        for bucket, scheme in former.items():
            heirs.setdefault(scheme, special.get(bucket, default))
        self._apply_schemes(heirs)
        self._former_schemes = {}
        for bucket in {**former, **special}:
            holder = heirs[former.get(bucket, former_default)]
            if holder != special.get(bucket, default):
                self._former_schemes[bucket] = holder
        holders = dict.fromkeys(self._former_schemes.values())
        held = [
            partition
            for partition in range(self.partitions)
            if not all(self.forests[scheme].empty(partition) for scheme in holders)
        ]
        self._partitions_to_move = dict.fromkeys(held)
        for partition in unfinished if len(self._former_schemes) <= MOVED_BUCKETS_MAX else [*unfinished, *held]:
            self._discard_trees(partition)
        self.journal.is_unsaved = [True] * self.partitions
        self._task.wake()

    # --- schemes and updates ---

    def _compute_schemes(self) -> tuple[Scheme, dict[bytes, Scheme]]:
        """Return the default scheme, and a map from each bucket that has a different scheme to that scheme."""
        default = self._view.bucket(DEFAULTS).scheme
        named = self._view.named()
        return default, {bucket: named[bucket].scheme for bucket in sorted(named) if named[bucket].scheme != default}

    def _apply_schemes(self, heirs: dict[Scheme, Scheme]) -> None:
        """Create one forest for each current scheme. `heirs` maps each old scheme to the new one that gets its
        trees."""
        self.unchanged_prefix = b""
        before = self.forests
        self.forests = {}
        for scheme in [self.default_scheme, *sorted(set(self.special.values()))]:
            found: Forest | None = None
            for former, heir in heirs.items():
                if heir == scheme:
                    if found is None:
                        found = before[former]
                    else:
                        found.absorb(before[former])
            self.forests[scheme] = found or Forest(self.partitions, self.leaf_count)
        self._default = self.forests[self.default_scheme]

    def update(self, key: bytes, delta: Any) -> None:
        """Call this whenever a record changes. `delta` is its old digest XOR its new one, with 0 for an absent or
        damaged record."""
        self.journal.add(key, delta)
        if len(self.unchanged_prefix) > 0 and key.startswith(self.unchanged_prefix):
            self.unchanged_prefix = b""
        if self.special or self._partitions_to_rebuild or self._partitions_to_move or self._damaged_keys:
            self._update_during_walk(key, delta)
        else:
            self._default.update(key, delta)

    def _update_during_walk(self, key: bytes, delta: int) -> None:
        """The slow path of `update`, for several schemes, a rebuild or known damage. It skips a key that a running
        rebuild has yet to reach."""
        if self._damaged_keys and key in self._damaged_keys:
            del self._damaged_keys[key]
        partition = key[0] << 8 | key[1]
        walked = self._partitions_to_rebuild.get(partition)
        if walked is None or key <= walked:
            scheme = self.scheme_of(key)
            if partition in self._partitions_to_move:
                scheme = self._former_schemes.get(bucket_name(key[3 : 3 + key[2]]), scheme)
            self.forests[scheme].update(key, delta)

    def _remember_damaged(self, key: bytes) -> None:
        self._damaged_keys[key] = None
        for listener in self.on_unknown_change:
            listener(key[0] << 8 | key[1])
        if len(self._damaged_keys) > DAMAGED_KEYS_MAX:
            del self._damaged_keys[next(iter(self._damaged_keys))]

    def _discard_trees(self, partition: int) -> None:
        """Empty the trees of a partition, so that they are rebuilt from its first key."""
        for forest in self.forests.values():
            forest.clear(partition)
        self._partitions_to_move.pop(partition, None)
        self._partitions_to_rebuild[partition] = b""
        if self.unchanged_prefix.startswith(partition.to_bytes(2, "big")):
            self.unchanged_prefix = b""
        self.journal.invalidate(partition)
        for listener in self.on_unknown_change:
            listener(partition)

    # --- the walk ---

    def _schedule_rebuild(self) -> None:
        if self._partitions_to_rebuild or self._partitions_to_move:
            self._task.wake()

    def _describe_progress(self) -> str:
        return f"partitions left: {len(self._partitions_to_rebuild) + len(self._partitions_to_move):,}"

    def _run_rebuild_step(self) -> float | None:
        """Continue to rebuild trees and to move buckets between them, as far as the budget for background work
        allows."""
        if self._read_only_mode.broken:
            return DISK_RETRY_MS
        granted = TOKENS_PER_STEP_MAX
        if self._last_step_read_records:
            granted = self._background.take(TOKENS_PER_STEP_MAX, self._ports.clock.monotonic_ms())
        if granted == 0:
            return self._background.delay_ms()
        time = ScanSlice(self._ports.engine)
        left = limit = granted * SCAN_RECORDS_PER_OPERATION
        for partition in list(islice(self._partitions_to_move, STEP_PARTITIONS_MAX)):
            left -= self._move_to_new_trees(partition)
            if left <= 0 or time.is_over():
                break
        for partition in list(islice(self._partitions_to_rebuild, STEP_PARTITIONS_MAX)):
            if left <= 0 or time.is_over():
                break
            left -= self._continue_rebuild(partition, left, time)
        self._last_step_read_records = left < limit
        if partitions_left := len(self._partitions_to_rebuild) + len(self._partitions_to_move):
            self._ports.tasks.jobs.update_walk(self._task.name, self._walk, partitions_left)
            return time.rest_ms()
        self._ports.tasks.jobs.end(self._task.name)
        self._walk = Walk()
        self.journal.request_checkpoint()
        return None

    def _continue_rebuild(self, partition: int, limit: int, time: ScanSlice) -> int:
        """Add up to `limit` records of a partition to its trees. Returns their count, or `limit` if more follow."""
        walked = self._partitions_to_rebuild[partition]
        begin = walked + b"\x00" if walked else partition.to_bytes(2, "big")
        digests, last = self._read_digests(begin, (partition + 1).to_bytes(2, "big"), limit, time)
        for key, digest in digests.items():
            if digest:
                self.forests[self.scheme_of(key)].update(key, digest)
        if last:
            self._partitions_to_rebuild[partition] = last
            return limit
        del self._partitions_to_rebuild[partition]
        self.journal.is_unsaved[partition] = True
        return len(digests)

    def _move_to_new_trees(self, partition: int) -> int:
        """Move one partition's records of the buckets in `_former_schemes` to their new trees. Returns how many were
        read."""
        count = 0
        moved = {
            one: holder for bucket, holder in self._former_schemes.items() for one in bucket_prefixes(partition, bucket)
        }
        for prefix, holder in moved.items():
            damaged = self._has_damaged_key_under(prefix)
            digests, last = self._read_digests(prefix, prefix_end(prefix), MOVED_RECORDS_MAX)
            count += len(digests)
            if last or damaged or self._has_damaged_key_under(prefix):
                # Rebuild the partition instead: the bucket has too many records to move, or a damaged one.
                self._discard_trees(partition)
                return count
            for key, digest in digests.items():
                self.forests[holder].update(key, digest)
                self.forests[self.scheme_of(key)].update(key, digest)
        del self._partitions_to_move[partition]
        self.journal.is_unsaved[partition] = True
        return count

    def _has_damaged_key_under(self, prefix: bytes) -> bool:
        return any(key.startswith(prefix) for key in self._damaged_keys)

    def _read_digests(
        self, begin: bytes, end: bytes, limit: int, time: ScanSlice | None = None
    ) -> tuple[dict[bytes, int], bytes]:
        """The digests of up to `limit` records by storage key, and the last key read (empty if the range has ended)."""
        digests: dict[bytes, int] = {}
        size_bytes = 0
        last = b""
        upto = end
        for key, stored in self._ports.engine.bulk_scan(Space.DATA, begin, end):
            # The first seek may use up the time slice. Still take the rows that the engine has already read ahead, so
            # that the step makes progress.
            is_late = time is not None and size_bytes >= _READ_AHEAD_BYTES and time.is_over()
            if len(digests) >= limit or size_bytes >= STEP_BYTES_MAX or is_late:
                upto = last + b"\x00"
                break
            # Leave out malformed keys, which early releases may have stored. `node.upkeep.tombstones.sweep` reports
            # them.
            digests[key] = self._verified_digest(key, stored) if is_storage_key(key, self.partitions) else 0
            size_bytes += len(stored)
            last = key
        # Add the queued writes, which the scan cannot see. Flushing them instead would run their callbacks in the
        # middle of this step.
        for key, queued in self._commits.queued_between(begin, upto):
            digests[key] = self._verified_digest(key, queued) if queued is not None else 0
            if queued is None:
                self._damaged_keys.pop(key, None)  # The scan may just have read the record that is being removed.
        self._walk.records += len(digests)
        return digests, last if upto != end else b""

    def _verified_digest(self, key: bytes, stored: bytes) -> int:
        """The digest of a stored record, or 0 if it is damaged. Also updates the list of damaged keys."""
        try:
            digest: int = unpack(key, stored)[0]
        except DamagedRecord as error:
            if key not in self._damaged_keys:
                self._ports.count("records_damaged")
                log.error("%s", error)
            self._remember_damaged(key)
            self._cache.forget(key)
            return 0
        if key in self._damaged_keys:
            del self._damaged_keys[key]
            for listener in self.on_unknown_change:
                listener(key[0] << 8 | key[1])
        return digest
