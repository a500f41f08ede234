"""Quorums, and *schemes*: integers that group the buckets whose replicas are placed alike.

Buckets with the same N have the same replicas for each partition, so they share preference lists and Merkle trees. In a
steady cluster with one region, a bucket's scheme is simply its N. Otherwise it also encodes the bucket's regions, and
the values before and after a running *plan*, which is a staged change of the ring (`transition`).

A bucket with `placement=together` is *pinned* to one partition: all its keys have the replicas of that partition. Its
scheme encodes that partition too.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec

from quorate.base.limits import REGIONS_MAX, REPLICAS_MAX

ALL: Final = 0
"""Sets of regions are integers with one bit for each region. This special value means "every region"."""
TOGETHER: Final = 1 << REGIONS_MAX
"""A flag added to a set of regions: the replicas of all those regions form one quorum, not one for each region."""


Scheme = int
"""Identifies the buckets that have the same replicas for every partition. `scheme_of` builds it."""
_FIELD_BITS: Final = 8
_COPIED_FLAG: Final = 1 << 2 * _FIELD_BITS - 1
"""A flag in a `Scheme`: its `conflicts=none` buckets keep copies in regions that take no part in consensus
(`is_copied`). The flag occupies a spare bit of the field for N."""
_PINS_SHIFT: Final = 4 * _FIELD_BITS
_FIELD_MASK: Final = (1 << _FIELD_BITS) - 1

assert REPLICAS_MAX < 1 << _FIELD_BITS - 1 and REGIONS_MAX < _FIELD_BITS


def scheme_of(
    before: int, after: int, regions_before: int = ALL, regions_after: int = ALL, copied: bool = False
) -> Scheme:
    """Return the scheme of buckets that have `before` replicas before a plan and `after` replicas after it.

    `regions_before` and `regions_after` are bit sets of the regions that store the buckets. `copied` is true for
    `conflicts=none` buckets that keep non-voting copies in other regions, both before and after the plan.
    """
    count = before if before == after else before << _FIELD_BITS | after
    regions = regions_after if regions_before == regions_after else regions_before << _FIELD_BITS | regions_after
    return regions << 2 * _FIELD_BITS | count | (_COPIED_FLAG if copied else 0)


def is_copied(scheme: Scheme) -> bool:
    """True for `conflicts=none` buckets whose other regions keep copies that take no part in consensus."""
    return bool(scheme & _COPIED_FLAG)


def _unpack_before_and_after(bits: int) -> tuple[int, int]:
    before = bits >> _FIELD_BITS
    return (before, bits & _FIELD_MASK) if before else (bits, bits)


def replica_counts_of(scheme: Scheme) -> tuple[int, int]:
    """Return the N that `scheme` encodes, before and after the running ring change."""
    return _unpack_before_and_after(scheme & _COPIED_FLAG - 1)


def regions_kept(scheme: Scheme) -> tuple[int, int]:
    """Return the regions that `scheme` encodes, as bit sets, before and after the running ring change."""
    return _unpack_before_and_after(scheme >> 2 * _FIELD_BITS & (1 << 2 * _FIELD_BITS) - 1)


def pins_of(scheme: Scheme) -> tuple[int | None, int | None]:
    """Return the partition whose replicas store the scheme's `placement=together` buckets, before and after the running
    ring change. None means that the buckets are spread over all members."""
    pins = scheme >> _PINS_SHIFT
    before = _unpack_pin(pins >> _FIELD_BITS)
    after = _unpack_pin(pins)
    return before - 1 if before else None, after - 1 if after else None


def without_pins(scheme: Scheme) -> Scheme:
    """Return the scheme that the same buckets would have with `placement=spread`."""
    return scheme & (1 << _PINS_SHIFT) - 1


def _pack_pin(pinned_to: int | None) -> int:
    """Encode a pin in the first and third byte, so that two pins interleave. Level 12 knows only their low bytes."""
    high, low = divmod(0 if pinned_to is None else pinned_to + 1, 1 << _FIELD_BITS)
    return high << 2 * _FIELD_BITS | low


def _unpack_pin(bits: int) -> int:
    return (bits >> 2 * _FIELD_BITS & _FIELD_MASK) << _FIELD_BITS | bits & _FIELD_MASK


def placement_partition(pinned_to: int | None, partition: int, partitions: int) -> int:
    """Return the partition whose preference list a bucket uses for its keys in `partition`."""
    return partition if pinned_to is None else pinned_to % partitions


def has_one_replica(scheme: Scheme) -> bool:
    """True if the scheme's N is 1, and no running ring change alters it."""
    return scheme & _COPIED_FLAG - 1 == 1


def is_scheme_unchanged(scheme: Scheme) -> bool:
    """True if no running ring change alters the scheme's N, regions or pinned partition."""
    return all(before == after for before, after in (replica_counts_of(scheme), regions_kept(scheme), pins_of(scheme)))


class Quorum(msgspec.Struct, frozen=True):
    """A bucket's N, R and W, and the regions that store it."""

    n: int
    r: int
    w: int
    former: Quorum | None = None
    """The previous quorum, while a ring change is replacing it with this one. Otherwise None."""
    regions: int = 0
    """The bit set of the regions that store the bucket."""
    copied: bool = False
    """True for a `conflicts=none` bucket that runs consensus in one region, and keeps non-voting copies in the
    others."""
    pinned_to: int | None = None
    """With `placement=together`, the partition whose replicas store the whole bucket."""
    accepts_alone: bool | msgspec.UnsetType = msgspec.UNSET
    """True for `when_alone=accept`. Only the rules of backups set it, because it does not affect placement."""

    @property
    def before(self) -> Quorum:
        """The quorum that applied before the running ring change."""
        return self.former or self

    @property
    def after(self) -> Quorum:
        """The quorum that applies after the running ring change."""
        return self if self.former is None else msgspec.structs.replace(self, former=None)

    @property
    def scheme(self) -> Scheme:
        before = self.before
        pins = [_pack_pin(one.pinned_to) for one in (before, self)]
        spread = scheme_of(before.n, self.n, before.regions, self.regions, before.copied and self.copied)
        return (pins[0] << _FIELD_BITS | pins[1]) << _PINS_SHIFT | spread

    @property
    def overlaps(self) -> bool:
        """True if R + W > N, so that every read sees every write acknowledged before it."""
        return self.r + self.w > self.n

    def bootstrapped_min(self, after: int) -> int:
        """Return how many replicas must have finished their bootstrap before reads may switch to this quorum. `after`
        is the number of replicas after the ring change."""
        return min(after, max(after - self.r + 1, self.w))


def sources_awaited(
    replicas: Sequence[int],
    compared: Collection[int],
    lost: Collection[int],
    down: Collection[int],
    quorums: Iterable[Quorum],
    stays: bool = False,
) -> list[int]:
    """Return the `replicas` that a bootstrapping node must still compare its data with. Empty means that it has
    finished.

    The node has already been compared with those in `compared`. Those in `lost` are gone for good or have lost their
    data. Those in `down` cannot be reached now, and come last in the result.

    To see every acknowledged write, the node needs at least one replica from every possible write quorum of `quorums`.
    It also waits for all other reachable replicas, unless `stays` is true, which means that the node was already a
    replica before the plan.
    """
    living = [number for number in replicas if number not in lost]
    left = [number for number in living if number not in compared]
    in_reach = [number for number in left if number not in down]
    if len(living) - len(left) >= max((sources_needed(replicas, living, quorum) for quorum in quorums), default=1):
        return [] if stays else in_reach
    return in_reach + [number for number in left if number in down]


def sources_needed(before: Sequence[int], living: Sequence[int], quorum: Quorum) -> int:
    """Return how many `living` replicas a new one must copy from to get every acknowledged write. `before` lists all
    the old replicas, including lost ones.

    That is N − W + 1, or all of `living` if there are fewer.
    """
    return min(max(1, len(before) - quorum.before.w + 1), len(living))
