"""Adds up a node's tallies over its partitions."""

from typing import Final

from quorate.base.databases import FUNCTIONS_BUCKET, NUMBER_BY_BUCKET
from quorate.base.keyspace import bucket_epoch_of, bucket_name, storage_key
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import Placement
from quorate.metadata.size_limits import SizeLimit, limit_names, size_limits
from quorate.metadata.users import covers
from quorate.metadata.view import NodeView
from quorate.replica.sizes.counters import OTHERS, SizeCounters
from quorate.replica.sizes.tally import NO_SLOT, Tally

CLOCK_STEP_MS_MAX: Final = 10_000
"""If the clock is set back by more, a partition is recounted, because its expired keys may be live again."""
SAMPLED_TTLS: Final = 1_000


class Total:
    """The sum of several tallies."""

    def __init__(self) -> None:
        self.keys = 0
        self.live_bytes = 0
        self.dead_bytes = 0
        self.expiring = 0
        self._sampled_keys = 0
        self._sampled_expiries_ms = 0

    def add(self, tally: Tally) -> None:
        self.keys += tally.keys
        self.live_bytes += tally.live_bytes
        self.dead_bytes += tally.dead_bytes
        self.expiring += tally.expiring
        if tally.expiring and self._sampled_keys < SAMPLED_TTLS:
            self._sampled_keys += tally.expiring
            self._sampled_expiries_ms += tally.total_ttl_ms(0)

    def figures(self, scale: float) -> tuple[int, int, int, int, int]:
        """The fields of a `Size`."""
        return (
            round(scale * self.keys),
            round(scale * self.live_bytes),
            round(scale * self.dead_bytes),
            round(scale * self.expiring),
            min(COUNT_MAX, self._sampled_expiries_ms // max(1, self._sampled_keys)),
        )


def counting_member(placement: Placement, members: list[int]) -> int:
    """The one of `members` whose copy of a partition counts for the cluster, or 0 if none has a copy."""
    for member in placement.all_replicas:
        if member in members:
            return member
    return 0


class Holding:
    """What this node stores under one limit, in the partitions that have the same replicas."""

    def __init__(self) -> None:
        self.live_bytes = 0
        self.evictable_bytes = 0


class _LimitPart:
    """Adds one bucket's tallies to the holdings of a limit that covers it."""

    def __init__(self, holdings: dict[tuple[int, ...], Holding], may_evict: bool, only_expiring: bool) -> None:
        self._holdings = holdings
        self._may_evict = may_evict
        self._only_expiring = only_expiring

    def add(self, replicas: tuple[int, ...], tally: Tally) -> None:
        holding = self._holdings.get(replicas)
        if holding is None:
            holding = Holding()
            self._holdings[replicas] = holding
        holding.live_bytes += tally.live_bytes
        if self._may_evict:
            holding.evictable_bytes += tally.expiring_bytes if self._only_expiring else tally.live_bytes


class _Bucket:
    """What the ring says about a stored bucket, looked up once for all its partitions."""

    def __init__(self, is_dropped: bool, share: Total | None, placements: list[Placement]) -> None:
        self.is_dropped = is_dropped
        self.share = share
        self.placements = placements
        self.local_bytes = 0
        self.limit_parts: list[_LimitPart] = []


class Sums:
    """One pass over the tallies, which also turns expired keys into dead bytes."""

    def __init__(
        self,
        counters: SizeCounters,
        view: NodeView,
        own: int,
        members: list[int],
        now_ms: int,
        among: tuple[bytes, ...],
    ) -> None:
        self._counters = counters
        self._among = among
        self.recounting: set[int] = set()
        self._view = view
        self._own = own
        self._changes = counters.changes
        self._ring_version = view.version
        self._due_ms = NO_SLOT
        self._buckets: dict[bytes, _Bucket] = {}
        self._next_partition = 0
        self.members = members
        self.began_ms = now_ms
        self.local = Total()
        """All that this node stores. The records of deleted buckets are dead."""
        self.share: dict[bytes, Total] = {}
        """The partitions that this node counts for the cluster, by the name of a bucket or `OTHERS`."""
        self.keys_by_replicas: dict[tuple[int, ...], int] = {}
        """This node's keys, by the members that should have them."""
        self._limits: dict[bytes, SizeLimit] = {one.name: one for one in size_limits(view.metadata)}
        self.holdings: dict[bytes, dict[tuple[int, ...], Holding]] = {name: {} for name in self._limits}
        """By the name of a limit, and then by replicas."""
        self.is_ambiguous = False
        """True if a bucket in `among` may share a tally with one that is not."""

    @property
    def is_complete(self) -> bool:
        """False if a partition is being recounted. It is then missing from the sums."""
        return not self.recounting

    def local_bytes_by_name(self) -> dict[bytes, int]:
        """The bytes that this node stores of each bucket, or of `OTHERS`."""
        sizes: dict[bytes, int] = {}
        for stored, bucket in self._buckets.items():
            name = bucket_name(stored)
            sizes[name] = sizes.get(name, 0) + bucket.local_bytes
        return sizes

    def extrapolation(self) -> float | None:
        """The factor that makes up for the partitions that `share` lacks. None if it lacks all."""
        placements = self._view.bucket(DEFAULTS).placements
        own = {number for number, one in enumerate(placements) if counting_member(one, self.members) == self._own}
        if not own:
            return 1.0
        return None if own <= self.recounting else len(own) / len(own - self.recounting)

    def is_current(self, now_ms: int, age_ms_max: int) -> bool:
        """True if these sums are still exact, or only lack the writes of the last `age_ms_max`."""
        if self._ring_version != self._view.version or now_ms < self.began_ms:
            return False
        is_exact = self._changes == self._counters.changes and now_ms < self._due_ms
        return is_exact or now_ms - self.began_ms < age_ms_max

    def advance(self, tallies_max: int) -> bool:
        """Add further partitions. Returns True if some are left."""
        partitions = self._counters.partitions
        while tallies_max > 0 and self._next_partition < len(partitions):
            tallies_max -= len(partitions[self._next_partition].tallies)
            self._add_partition(self._next_partition)
            self._next_partition += 1
        return self._next_partition < len(partitions)

    def _add_partition(self, number: int) -> None:
        partition = self._counters.partitions[number]
        if partition.recount_from is not None:
            self.recounting.add(number)
            return
        if partition.shared and b"*" not in self._among and not self.is_ambiguous:
            self.is_ambiguous = not all(self._has_own_tally(number, one) for one in self._among)
        for tally in partition.tallies.values():
            if tally.expired_ms > self.began_ms + CLOCK_STEP_MS_MAX:
                self._counters.invalidate(number)
                self.recounting.add(number)
                return
            tally.expire(self.began_ms)
            self._due_ms = min(self._due_ms, tally.due_ms)
            bucket = self._buckets.get(tally.bucket)
            if bucket is None:
                bucket = self._look_up(tally.bucket)
                self._buckets[tally.bucket] = bucket
            if bucket.is_dropped:
                self.local.dead_bytes += tally.live_bytes + tally.dead_bytes
                continue
            self.local.add(tally)
            bucket.local_bytes += tally.live_bytes + tally.dead_bytes
            if bucket.share is not None:
                placement = bucket.placements[number]
                replicas = placement.all_replicas
                self.keys_by_replicas[replicas] = self.keys_by_replicas.get(replicas, 0) + tally.keys
                for part in bucket.limit_parts:
                    part.add(replicas, tally)
                if counting_member(placement, self.members) == self._own:
                    bucket.share.add(tally)

    def _has_own_tally(self, number: int, pattern: bytes) -> bool:
        if pattern.endswith(b"*"):
            return False
        partition = self._counters.partitions[number]
        if pattern in partition.kept_apart or pattern in NUMBER_BY_BUCKET or pattern == FUNCTIONS_BUCKET:
            return True
        return storage_key(number, self._view.bucket_epochs.live(pattern), b"") in partition.tallies

    def _look_up(self, stored: bytes) -> _Bucket:
        table = self._view.bucket_epochs
        name = bucket_name(stored)
        is_live = table.is_live(stored)
        if name == OTHERS and not is_live:
            epoch = bucket_epoch_of(stored)
            is_live = any(entry.live == epoch and not self._is_apart(one) for one, entry in table.buckets.items())
        is_wanted = is_live and any(covers(pattern, name) for pattern in self._among)
        share = self.share.setdefault(name if self._is_apart(name) else OTHERS, Total()) if is_wanted else None
        bucket = self._view.bucket(stored)
        is_kept = table.is_previous(stored) and table.entry(name).undo > 0
        found = _Bucket(not is_live and (is_kept or table.is_dropped(stored)), share, bucket.placements)
        for limit_name in limit_names(name) if self._limits else ():
            if (limit := self._limits.get(limit_name)) is not None:
                may_evict = limit.may_evict_from(name, bucket.properties)
                found.limit_parts.append(_LimitPart(self.holdings[limit_name], may_evict, limit.evicts_only_expiring))
        return found

    def _is_apart(self, name: bytes) -> bool:
        return name in self._counters.named or name in NUMBER_BY_BUCKET or name == FUNCTIONS_BUCKET
