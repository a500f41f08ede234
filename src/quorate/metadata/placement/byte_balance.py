"""Assigns items that cannot be split, such as Redis databases, to groups of replicas, so that their bytes are even.

Hosts and members are both *holders*. A holder's *load* is the square of its bytes, divided by its weight, so the sum of
all loads is lowest if each has its fair share. Hosts count for more than members, because workers share a disk.

An item moves, or swaps with another, only if that clearly lowers the sum. So a second plan moves nothing, even if the
sizes have changed a little. The result is a local optimum, since finding the best one is bin packing.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from itertools import combinations
from typing import Final

from quorate.base.members import Member

Group = frozenset[int]
"""The replicas of one partition, in all regions."""
_Holder = int | tuple[str, str]
"""A member's number, or a host's region and name."""

_MARGIN: Final = 1.05
"""A move must remove this many times the load that it adds."""
_HOST_PRIORITY: Final = 4
_SWEEPS_MAX: Final = 16


class ByteBalance[Item: Hashable]:
    """Improves `groups`, which maps each item to its replicas."""

    def __init__(self, members: Sequence[Member], sizes: Mapping[Item, int], groups: Mapping[Item, Group]) -> None:
        self._sizes = sizes
        self._host_of: dict[int, _Holder] = {one.number: (one.region, one.host) for one in members}
        self._weights: dict[_Holder, float] = {one.number: one.weight for one in members}
        scale = _HOST_PRIORITY * max(Counter(self._host_of.values()).values())
        for one in members:
            host = self._host_of[one.number]
            self._weights[host] = self._weights.get(host, 0) + one.weight / scale
        self._bytes: Counter[_Holder] = Counter()
        self.groups: dict[Item, Group] = {}
        self._apply(groups)

    def improve(self, candidates: Sequence[Group], origins: Mapping[Item, Group]) -> None:
        """Move the items, which are stored on `origins` now. Moves that copy the fewest replicas come first."""
        order = sorted(self.groups, key=lambda item: -self._sizes[item])
        for copies in range(1, len(candidates[0]) + 1):
            near = {item: [one for one in candidates if len(one - origins[item]) <= copies] for item in order}
            for _ in range(_SWEEPS_MAX):
                if not sum(self._move(item, near[item]) for item in order) and not self._swap(near):
                    break

    def _move(self, item: Item, candidates: Sequence[Group]) -> bool:
        """Among groups with the same cost, prefer one with few items, because those share its leader."""
        size = self._sizes[item]
        held = self._changes({item: frozenset()})
        costs = {
            holder: (2 * (self._bytes[holder] + held[holder]) + size) / weight * (1 if held[holder] else _MARGIN)
            for holder, weight in self._weights.items()
        }
        by_member = {number: round(costs[number] + costs[host]) for number, host in self._host_of.items()}
        items = Counter(self.groups.values())
        best = min(candidates, key=lambda one: (sum(map(by_member.__getitem__, one)), items[one]), default=None)
        return best is not None and self._apply_if_better({item: best})

    def _swap(self, near: Mapping[Item, Sequence[Group]]) -> bool:
        has_swapped = False
        for one, other in combinations(near, 2):
            moves = {one: self.groups[other], other: self.groups[one]}
            if moves[one] in near[one] and moves[other] in near[other]:
                has_swapped |= self._apply_if_better(moves)
        return has_swapped

    def _apply_if_better(self, moves: Mapping[Item, Group]) -> bool:
        """A swap of similar items copies much and changes little, so the margin is charged on the bytes copied."""
        added_load = 0.0
        for holder, change in self._changes(moves).items():
            added_load += change * (2 * self._bytes[holder] + change) / self._weights[holder]
        copied = min(moves, key=self._sizes.__getitem__)
        for holder, change in self._changes({copied: moves[copied]}).items():
            if change > 0:
                added_load += (_MARGIN - 1) * change * (2 * self._bytes[holder] + change) / self._weights[holder]
        if added_load < 0:
            self._apply(moves)
        return added_load < 0

    def _apply(self, moves: Mapping[Item, Group]) -> None:
        self._bytes.update(self._changes(moves))
        self.groups.update(moves)

    def _changes(self, moves: Mapping[Item, Group]) -> Counter[_Holder]:
        """Return the bytes that each holder gains by `moves`."""
        changes: Counter[_Holder] = Counter()
        for item, group in moves.items():
            for numbers, sign in (group, 1), (self.groups.get(item, frozenset()), -1):
                for number in sorted(numbers):
                    changes[number] += sign * self._sizes[item]
                    changes[self._host_of[number]] += sign * self._sizes[item]
        return changes
