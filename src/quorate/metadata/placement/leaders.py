"""Chooses the preferred leader of each group of replicas that runs consensus for `conflicts=none` buckets.

A leader does about half of a write's work, so the busiest leader limits the cluster. The groups of Redis's databases
are balanced first, by their number of databases. All other groups follow, by their number of partitions:

1. Each group, from the largest down, goes to its least loaded voter. Among equals, the least loaded host wins.
2. Busy members pass groups on, along chains if necessary. For example, n1 leads two of four equal groups, and n4, which
   votes in neither, leads none. Then n1 passes a group to n2, which passes its own to n4.

The choice does not depend on which other buckets exist, so a new table does not outdate the slot maps of clients. All
nodes must choose alike, or they would take the lead from each other forever: a change here needs a feature level.
Safety never depends on the choice.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Final

from quorate.base.databases import BUCKETS
from quorate.base.limits import REPLICAS_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side
from quorate.metadata.placement.regions import in_region

Voters = tuple[int, ...]
"""The members of a group, ascending."""
_Region = tuple[tuple[Member, ...], tuple[int, ...]]
"""A region's members and owners, in a form that can be a cache's key."""

_GROUPS_TRIED_MAX: Final = 10_000
"""Bounds the search for chains, which runs on the event loop."""


def in_leader_order(voters: Voters) -> Voters:
    """Rotate `voters` by their sum, which breaks ties."""
    first = sum(voters) % len(voters)
    return voters[first:] + voters[:first]


class Leaders:
    """The preferred leaders under one ring. They are computed on first use."""

    def __init__(self, ring: Ring, properties_of: Callable[[bytes], BucketProperties]) -> None:
        """`ring` is the ring that serves reads, with all its regions."""
        self._ring = ring
        self._databases = [properties_of(name) for name in (DEFAULTS, *BUCKETS.values())]
        self._region_by_member = {member.number: member.region for member in ring.members}
        self._tables: dict[tuple[tuple[str, ...], int], Mapping[Voters, int]] = {}
        self._orders: dict[Voters, Voters] = {}

    def in_order(self, voters: Voters) -> Voters:
        """Return `voters` in their order of preference as leader."""
        order = self._orders.get(voters)
        if order is None:
            order = in_leader_order(voters)
            if leader := self._of_groups_like(voters).get(voters):
                order = (leader, *[voter for voter in order if voter != leader])
            self._orders[voters] = order
        return order

    def _of_groups_like(self, voters: Voters) -> Mapping[Voters, int]:
        """Return the leaders of all groups with the size and the regions of `voters`."""
        if any(voter not in self._region_by_member for voter in voters):
            return {}
        counts = Counter(self._region_by_member[voter] for voter in voters)
        regions = tuple(sorted(counts))
        n = min(REPLICAS_MAX, max(counts.values()))
        if (regions, n) not in self._tables:
            rings = [in_region(self._ring, region) for region in regions]
            pins = [one.pin for one in self._databases if one.pin is not None and one.uses_consensus and one.n == n]
            self._tables[regions, n] = _choose_leaders(
                tuple((tuple(ring.members), tuple(ring.owners)) for ring in rings), n, tuple(pins)
            )
        return self._tables[regions, n]


@lru_cache(maxsize=16)  # Most ring versions, such as those of flushes, keep the owners.
def _choose_leaders(regions: tuple[_Region, ...], n: int, pins: tuple[int, ...]) -> Mapping[Voters, int]:
    lists = [PreferenceLists(Side(list(members), list(owners))) for members, owners in regions]
    groups = [
        tuple(sorted(number for one in lists for number in one.replicas(partition, n)))
        for partition in range(len(regions[0][1]))
    ]
    members = [member for found, _ in regions for member in found]
    of_databases = _Balance(members, Counter(groups[pin % len(groups)] for pin in pins)).choose({})
    return _Balance(members, Counter(groups)).choose(of_databases)


class _Balance:
    """Assigns groups of the given sizes to their voters. A *load* is the size led for each unit of weight."""

    def __init__(self, members: Sequence[Member], sizes: Mapping[Voters, int]) -> None:
        self._members = {member.number: member for member in members}
        self._sizes = sizes
        self._led: Counter[int] = Counter()
        self._led_by_host: Counter[str] = Counter()
        self._host_weights: Counter[str] = Counter()
        for member in members:
            self._host_weights[member.host] += member.weight
        self._movable: dict[int, list[Voters]] = {number: [] for number in self._members}
        self._tries_left = _GROUPS_TRIED_MAX

    def choose(self, fixed: Mapping[Voters, int]) -> dict[Voters, int]:
        """Return the leader of each group. Those in `fixed` are given."""
        for group, leader in fixed.items():
            self._add_load(leader, self._sizes[group])
        for group, size in sorted(self._sizes.items(), key=lambda item: -item[1]):
            if group not in fixed:
                leader = self._by_load(group)[0]
                self._movable[leader].append(group)
                self._add_load(leader, size)
        while any(map(self._relieve, sorted(self._members, key=self._load, reverse=True))):
            pass
        return {**fixed, **{group: leader for leader, groups in self._movable.items() for group in groups}}

    def _add_load(self, number: int, size: int) -> None:
        self._led[number] += size
        self._led_by_host[self._members[number].host] += size

    def _load(self, number: int, added: int = 0) -> float:
        return (self._led[number] + added) / self._members[number].weight

    def _by_load(self, group: Voters) -> list[int]:
        """Sort the voters by the load that they, and then their hosts, would have with `group`."""
        size = self._sizes[group]

        def loads(number: int) -> tuple[float, float]:
            host = self._members[number].host
            return self._load(number, size), (self._led_by_host[host] + size) / self._host_weights[host]

        return sorted(in_leader_order(group), key=loads)

    def _relieve(self, busy: int) -> bool:
        """Pass groups along the shortest chain that leaves all its members below the present load of `busy`."""
        limit = self._load(busy)
        chains: deque[tuple[list[int], list[Voters]]] = deque([([busy], [])])
        passed: set[Voters] = set()
        while chains and self._tries_left > 0:
            members, groups = chains.popleft()
            giver = members[-1]
            received = self._sizes[groups[-1]] if groups else 0
            for group in self._movable[giver]:
                self._tries_left -= 1
                size = self._sizes[group]
                if group in passed or self._load(giver, received - size) >= limit:
                    continue
                passed.add(group)
                for voter in self._by_load(group):
                    is_exchange = voter == busy and bool(groups) and size < self._sizes[groups[0]]
                    if is_exchange or (voter not in members and self._load(voter, size) < limit):
                        self._pass_on([*members, voter], [*groups, group])
                        return True
                    if voter not in members:
                        chains.append(([*members, voter], [*groups, group]))
        return False

    def _pass_on(self, members: Sequence[int], groups: Sequence[Voters]) -> None:
        for giver, receiver, group in zip(members, members[1:], groups, strict=False):
            self._movable[giver].remove(group)
            self._movable[receiver].append(group)
            self._add_load(giver, -self._sizes[group])
            self._add_load(receiver, self._sizes[group])
