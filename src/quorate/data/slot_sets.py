"""A set of Redis Cluster slots, to which a client can limit its listings and counts."""

from collections.abc import Iterable
from typing import Final

from quorate.base.keyspace import slot_of_name
from quorate.base.limits import SLOTS


class SlotSet:
    def __init__(self, ranges: Iterable[range]) -> None:
        self.ranges: Final = tuple(ranges)
        flags = bytearray(SLOTS)
        for one in self.ranges:
            flags[one.start : one.stop] = b"\1" * len(one)
        self.flags: Final = bytes(flags)
        """One byte for each slot, which is 1 if the set has the slot."""

    def holds(self, name: bytes) -> bool:
        return bool(self.flags[slot_of_name(name)])

    def partitions(self, count: int) -> list[int]:
        """Return those of a ring's `count` partitions that have a slot of the set."""
        spans = [range(one[0] * count // SLOTS, one[-1] * count // SLOTS + 1) for one in self.ranges]
        return sorted({partition for span in spans for partition in span})

    def share_of(self, keys: int, among: int = 0) -> int:
        """Estimate how many of some `keys` are in these slots. The shares of disjoint sets that cover all slots add up
        to exactly `keys`.

        If the `keys` are some `among` a larger number, their share never exceeds that number's.
        """
        among = among or keys

        def count_below(slot: int) -> int:
            return among * slot // SLOTS * keys // max(1, among)

        return sum([count_below(one.stop) - count_below(one.start) for one in self.ranges])
