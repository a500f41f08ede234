"""Lets a scan jump over deleted keys, such as those at the head of a queue.

Tombstones are kept for a day. So a replica remembers each *run* of consecutive *dead* (deleted or expired) records that
a scan has crossed, until a key in that run is written. The runs live only in memory.

In a `conflicts=none` bucket, a delete counts only if a majority has it. A replica therefore reports the XOR of the
digests that it has left out, and the coordinator compares those (`listing`).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from quorate.base.keyspace import bucket_of_storage_key
from quorate.base.limits import MIB
from quorate.storage.commit_queue import CommitQueue

RUN_RECORDS: Final = 128
"""The most records in one run. A write to any key in a run makes the next scan reread the whole run."""
KEPT_BYTES_MAX: Final = 8 * MIB
_RUN_OVERHEAD_BYTES: Final = 300
"""Estimated memory of a run, in addition to the length of its keys."""
_NAME_OVERHEAD_BYTES: Final = 40
_lowest_key_of: Final = attrgetter("low")


class Run(NamedTuple):
    """A range of storage keys, from `low` to `high`, in which all records are dead. Adjacent runs share one record."""

    low: bytes
    high: bytes
    digest_up: int
    """The XOR of the digests of the run's records, except the one at `low`."""
    digest_down: int
    """The XOR of the digests of the run's records, except the one at `high`."""
    dead_ms: int
    """The Unix time since which all records in the run have been dead."""
    buckets: tuple[bytes, ...]
    """The stored names of the records' buckets."""


def _size_of(run: Run) -> int:
    names_bytes = sum([_NAME_OVERHEAD_BYTES + len(name) for name in run.buckets])
    return _RUN_OVERHEAD_BYTES + len(run.low) + len(run.high) + names_bytes


class DeadRuns:
    """The runs of deleted or expired records that this node's scans have found, sorted by key. They do not overlap."""

    def __init__(self, commits: CommitQueue) -> None:
        self._commits = commits
        self.runs: list[Run] = []
        self._size_bytes = 0

    def add(self, run: Run) -> None:
        if self._size_bytes >= KEPT_BYTES_MAX:
            self.clear()
        self._commits.on_writing = self._forget_runs_with
        runs = self.runs
        at = bisect_right(runs, run.low, key=_lowest_key_of)
        if (not at or runs[at - 1].high <= run.low) and (at == len(runs) or run.high <= runs[at].low):
            runs.insert(at, run)
            self._size_bytes += _size_of(run)

    def clear(self) -> None:
        self.runs, self._size_bytes, self._commits.on_writing = [], 0, None

    def _forget_runs_with(self, written: Iterable[bytes]) -> None:
        for key in written:
            at = bisect_right(self.runs, key, key=_lowest_key_of)
            while at and key <= self.runs[at - 1].high:
                at -= 1
                self._size_bytes -= _size_of(self.runs.pop(at))


class SkippingScan:
    """One scan of the storage keys from `begin` to `end`, which leaves out records that were dead at `horizon_ms`.

    With `is_listed`, it uses no run that has records of other buckets. A replica without that run would not read those
    records, and so report another digest.
    """

    def __init__(
        self,
        known: DeadRuns,
        begin: bytes,
        end: bytes,
        reverse: bool,
        horizon_ms: int,
        is_listed: Callable[[bytes], bool] | None = None,
    ) -> None:
        self._known_runs = known
        self._is_listed = is_listed
        self._begin, self._end = begin, end
        self._is_reverse = reverse
        self._horizon_ms = horizon_ms
        self.digest = 0
        """The XOR of the digests of the records left out."""
        self._scheme = -1
        self._buckets_by_scheme: dict[int, bytes] = {}
        self._digests_by_scheme: dict[int, int] = {}
        self._counted_digest = 0
        """The part of `digest` that `_digests_by_scheme` has."""
        self._last_skipped_key = b""
        """The last key that was left out."""
        self._run_first_key = b""
        """The first key of the current run of deleted or expired records, or empty if the previous record was not left
        out.
        """
        self._run_digest = 0
        """The XOR of the digests of the run's records after `_run_first_key`."""
        self._run_buckets: dict[bytes, None] = {}
        self._first_digest = self._run_record_count = self._dead_ms = 0

    def records(
        self, scan: Callable[[bytes, bytes, bool], Iterator[tuple[bytes, bytes]]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that `scan(begin, end, reverse)` finds, except those that `leave_out` has jumped over."""
        begin, end = self._begin, self._end
        while begin < end:
            for key, stored in scan(begin, end, self._is_reverse):
                self._last_skipped_key = b""
                yield key, stored
                if not self._last_skipped_key:
                    self._run_first_key = b""
                elif self._last_skipped_key != key:
                    begin, end = (
                        (begin, self._last_skipped_key) if self._is_reverse else (self._last_skipped_key + b"\x00", end)
                    )
                    break
            else:
                return

    def enter_bucket(self, bucket: bytes, scheme: int) -> None:
        """Name the bucket of the record that is left out next. No run spans buckets with different replicas."""
        if scheme != self._scheme:
            self._count_digest()
            self._scheme = scheme
            self._buckets_by_scheme[scheme] = bucket
            self._run_first_key = b""

    def digests_by_scheme(self) -> list[tuple[bytes, int]]:
        """Return `ScannedPartition.left_out_by_scheme`."""
        self._count_digest()
        return [(bucket, self._digests_by_scheme[scheme]) for scheme, bucket in self._buckets_by_scheme.items()]

    def _count_digest(self) -> None:
        before = self._digests_by_scheme.get(self._scheme, 0)
        self._digests_by_scheme[self._scheme] = before ^ self.digest ^ self._counted_digest
        self._counted_digest = self.digest

    def leave_out(self, key: bytes, digest: int, dead_ms: int) -> bytes:
        """Leave the current record out of the listing, along with any known runs of dead records that directly follow
        it. Returns the last key left out.
        """
        self.digest ^= digest
        run = self._run_from(key)
        if self._run_first_key:
            self._run_record_count, self._dead_ms = self._run_record_count + 1, max(self._dead_ms, dead_ms)
            self._run_digest ^= digest
            self._run_buckets[bucket_of_storage_key(key)] = None
            if run is not None or self._run_record_count == RUN_RECORDS:
                self._known_runs.add(self._finished_run(key, digest))
                self._run_first_key = b""
        while run is not None:
            self.digest ^= run.digest_down if self._is_reverse else run.digest_up
            key, dead_ms = run.low if self._is_reverse else run.high, run.dead_ms
            digest ^= run.digest_up ^ run.digest_down
            run = self._run_from(key)
        if not self._run_first_key:
            self._begin_run(key, digest, dead_ms)
        self._last_skipped_key = key
        return key

    def _begin_run(self, key: bytes, digest: int, dead_ms: int) -> None:
        self._run_first_key = key
        self._first_digest = digest
        self._dead_ms = dead_ms
        self._run_digest = self._run_record_count = 0
        self._run_buckets = {bucket_of_storage_key(key): None}

    def _finished_run(self, last: bytes, last_digest: int) -> Run:
        back = self._run_digest ^ self._first_digest ^ last_digest
        buckets = tuple(self._run_buckets)
        if self._is_reverse:
            return Run(last, self._run_first_key, back, self._run_digest, self._dead_ms, buckets)
        return Run(self._run_first_key, last, self._run_digest, back, self._dead_ms, buckets)

    def _run_from(self, key: bytes) -> Run | None:
        """Return the known run of dead records that begins at `key` in the scan's direction, if the scan may leave out
        all of it.
        """
        runs = self._known_runs.runs
        at = bisect_left(runs, key, key=_lowest_key_of) - self._is_reverse
        if not 0 <= at < len(runs):
            return None
        run = runs[at]
        is_inside = self._begin <= run.low and run.high < self._end and run.dead_ms <= self._horizon_ms
        if not is_inside or key != (run.high if self._is_reverse else run.low):
            return None
        return run if self._is_listed is None or all(map(self._is_listed, run.buckets)) else None
