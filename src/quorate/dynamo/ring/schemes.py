"""Schemes and quorums."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec

from quorate.base.limits import REGIONS_MAX, REPLICAS_MAX

ALL: Final = 0
"""Stands for all regions where a set of them is named by its bits."""
TOGETHER: Final = 1 << REGIONS_MAX
"""Beside those bits: the replicas in these regions are the replicas of one ring. A majority of all of them decides."""


Scheme = int
"""What buckets have in common whose keys are placed alike: their n, and the regions that keep them. Of buckets for
which a plan changes any of that, `scheme_of`."""
_SHIFT: Final = 8
_COPIED: Final = 1 << 2 * _SHIFT - 1
"""In a bit that no n needs, because schemes are stored in four bytes."""

assert REPLICAS_MAX < 1 << _SHIFT - 1 and REGIONS_MAX < _SHIFT


def scheme_of(
    before: int, after: int, regions_before: int = ALL, regions_after: int = ALL, copied: bool = False
) -> Scheme:
    """The scheme of buckets that have `before` replicas on the one side of the plan and `after` on the other.

    `regions_…`: the bits of the regions that keep them (`regions.bits_of`): of both sides, or `ALL`. `copied`: the
    other regions keep non-voting copies, on both sides.
    """
    count = before if before == after else before << _SHIFT | after
    regions = regions_after if regions_before == regions_after else regions_before << _SHIFT | regions_after
    return regions << 2 * _SHIFT | count | (_COPIED if copied else 0)


def is_copied(scheme: Scheme) -> bool:
    """Do the regions that do not decide these buckets keep non-voting copies?"""
    return bool(scheme & _COPIED)


def _pair(bits: int) -> tuple[int, int]:
    before = bits >> _SHIFT
    return (before, bits & (1 << _SHIFT) - 1) if before else (bits, bits)


def counts_of(scheme: Scheme) -> tuple[int, int]:
    """n on the side before, and on the side after."""
    return _pair(scheme & _COPIED - 1)


def regions_kept(scheme: Scheme) -> tuple[int, int]:
    """The bits of the regions on the side before, and on the side after."""
    return _pair(scheme >> 2 * _SHIFT)


def changes_nothing(scheme: Scheme) -> bool:
    """Are both sides of the plan alike for it?"""
    return counts_of(scheme)[0] == counts_of(scheme)[1] and regions_kept(scheme)[0] == regions_kept(scheme)[1]


class Quorum(msgspec.Struct, frozen=True):
    """One combination of n, r and w that buckets, or requests, use."""

    n: int
    r: int
    w: int
    former: Quorum | None = None
    """What it is on the side before, if the plan under way changes it."""
    regions: int = 0
    """Which regions keep these buckets (`regions.bits_of`)."""
    copied: bool = False
    """The other regions keep non-voting copies. Only for conflicts=none buckets."""

    @property
    def before(self) -> Quorum:
        """As it is on the side before."""
        return self.former or self

    @property
    def after(self) -> Quorum:
        """As it is on the side after."""
        return self if self.former is None else msgspec.structs.replace(self, former=None)

    @property
    def scheme(self) -> Scheme:
        return scheme_of(self.before.n, self.n, self.before.regions, self.regions, self.before.copied and self.copied)

    @property
    def overlaps(self) -> bool:
        """Is it promised that a read sees what was acknowledged before? If not, no reader needs to be barred."""
        return self.r + self.w > self.n

    def filled_min(self, after: int) -> int:
        """How many of `after` replicas of the side after must hold everything, if the plan changes this quorum."""
        return min(after, max(after - self.r + 1, self.w))


def sources_awaited(
    replicas: Sequence[int],
    compared: Collection[int],
    lost: Collection[int],
    down: Collection[int],
    quorums: Iterable[Quorum],
    stays: bool = False,
) -> list[int]:
    """The `replicas` with which a copy must still be compared until it counts as filled; empty: it does.

    `compared` are those that it was compared with (for a plan: at `began` or a later version); `lost` are those that
    have stopped for good, or whose own copies were lost; `down` is this node's own opinion of who cannot be asked now;
    `quorums` are those with the placement's scheme. One that `stays` is a replica before as well: it has been compared
    with itself, unless it is `lost`, and is asked for no more than the rule. The members come in the order of
    preference, those that are down last. If only such are left, filling waits for some of them to come back.
    """
    living = [number for number in replicas if number not in lost]
    left = [number for number in living if number not in compared]
    in_reach = [number for number in left if number not in down]
    if len(living) - len(left) >= max((sources_needed(replicas, living, quorum) for quorum in quorums), default=1):
        return [] if stays else in_reach
    return in_reach + [number for number in left if number in down]


def sources_needed(before: Sequence[int], living: Sequence[int], quorum: Quorum) -> int:
    """How many of the living replicas are in every W of them: o − W + 1, as far as there are so many."""
    return min(max(1, len(before) - quorum.before.w + 1), len(living))
