"""Estimates how much data a plan copies, and how even it leaves the hosts, from the counted size of each bucket.

The planning node's own store is no guide: with `placement=together`, most nodes store nothing of a bucket.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.schemes import Scheme, without_pins
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.pin_sizes import BucketSizes, large_pins, pin_name, pin_of, spreading_advice
from quorate.metadata.placement.stages import begin_plan
from quorate.metadata.plans.plan import Plan, Share
from quorate.metadata.workers import named_hosts
from quorate.node.common.limits.sizes import Sizes, sizes_by_name

UNEVEN_FRACTION: Final = 0.25
MOVES_SHOWN_MAX: Final = 16


async def stored_bytes(sizes: Sizes) -> dict[bytes, int] | None:
    """Return the size of one copy of each bucket, including its tombstones. None if members cannot count now."""
    replies = await sizes.survey(0, may_estimate=True)
    if not replies:
        return None
    return {name: size.live_bytes + size.dead_bytes for name, size in sizes_by_name(replies.values()).items()}


class PlanSizes:
    """The bytes that a plan copies, and leaves on each member. `buckets` is the bucket table after it."""

    def __init__(self, plan: Plan, present: ClusterMetadata, buckets: BucketTable, stored: BucketSizes) -> None:
        self._plan = plan
        self._buckets = buckets
        self._stored = stored
        self._partitions = present.ring.partitions
        quorums = replace(present, buckets=buckets, former=present.buckets).quorums()
        self._schemes = {name: quorums.get(name, quorums[DEFAULTS]).scheme for name in stored}
        self._bytes_by_scheme: Counter[Scheme] = Counter()
        for name, size in stored.items():
            self._bytes_by_scheme[self._schemes[name]] += size
        self._ring = present.ring

    def copied_bytes(self) -> int:
        return self._bytes_of(self._plan.copied)

    def bytes_before(self, share: Share) -> int:
        return self._bytes_of({scheme: before for scheme, (before, _) in share.copies.items()})

    def bytes_after(self, share: Share) -> int:
        return self._bytes_of({scheme: after for scheme, (_, after) in share.copies.items()})

    def _bytes_of(self, partitions: Mapping[Scheme, int]) -> int:
        return sum(self._bytes_by_scheme[scheme] * count for scheme, count in partitions.items()) // self._partitions

    def describe_moves(self, names: Mapping[int, str]) -> list[str]:
        """Say where the large databases and pinned buckets move. Hosts' totals hide moves between their workers."""
        large = large_pins(self._buckets, self._stored)
        schemes: dict[str, Scheme] = {}
        for bucket in sorted(self._stored, key=lambda one: (-self._stored[one], one)):
            pin = pin_of(self._buckets, bucket)
            if pin is not None and pin in large:
                schemes.setdefault(pin_name(pin, bucket), self._schemes[bucket])
        moves = {scheme: self._describe_move(scheme, names) for scheme in dict.fromkeys(schemes.values())}
        found = [f"{name} {moves[scheme]}" for name, scheme in schemes.items() if moves[scheme]]
        if len(found) > MOVES_SHOWN_MAX:
            found[MOVES_SHOWN_MAX:] = [f"and {len(found) - MOVES_SHOWN_MAX} more"]
        return found

    def _describe_move(self, scheme: Scheme, names: Mapping[int, str]) -> str:
        copies = [(names[share.number], *share.copies.get(scheme, (0, 0))) for share in self._plan.shares]
        sources = ", ".join(name for name, before, after in copies if after < before)
        targets = ", ".join(name for name, before, after in copies if after > before)
        if not targets:
            return ""
        return f"moves from {sources} to {targets}" if sources else f"is copied to {targets}"

    def warnings(self) -> list[str]:
        """Say what to spread if a host ends up far from its fair share, which is what it would store without pins."""
        large = large_pins(self._buckets, self._stored)
        if not large or not self._plan.shares:
            return []
        by_name = named_hosts(self._plan.after.members)
        hosts = {member.number: name for name, workers in by_name for member in workers}
        placements = JointPlacements(begin_plan(self._ring, "", self._plan.after, []))
        spread = {one: placements.copies(one)[1] for one in dict.fromkeys(map(without_pins, self._bytes_by_scheme))}
        actual: Counter[str] = Counter()
        fair: Counter[str] = Counter()
        for share in self._plan.shares:
            if share.number in hosts:
                even = {one: spread[without_pins(one)][share.number] for one in self._bytes_by_scheme}
                fair[hosts[share.number]] += self._bytes_of(even)
                actual[hosts[share.number]] += self.bytes_after(share)
        ratios = {host: actual[host] / size for host, size in fair.items() if size}
        host = max(ratios, key=lambda one: abs(ratios[one] - 1), default=None)
        if host is None or abs(ratios[host] - 1) <= UNEVEN_FRACTION:
            return []
        advice = spreading_advice(self._buckets, self._stored)
        return [f"{host} will store {ratios[host]:.0%} of its fair share of the data: {advice}"]
