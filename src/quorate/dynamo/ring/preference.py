"""Preference lists: the members that store a partition, and those that stand in for them (the paper's §4.3).

A *walk* goes clockwise from the partition's token, and lists each member when it first meets it. Three passes over the
walk then order the members:

1. members on a new host in a new zone,
2. members on a new host,
3. all others.

The first n members are the replicas, and the rest are the fallbacks. As a result:

- the partition's owner comes first, and every member appears exactly once, even if it owns no token;
- replicas share no host if there are at least n hosts, and span as many zones as possible;
- the order does not depend on n, so raising n adds replicas and replaces none.

Lists are built on first use, because a full table for 16,384 partitions and 1,024 members would take seconds and over
100 MB. To keep that cheap, the walks from a few *anchor* partitions are precomputed. Any other walk goes only as far as
the next anchor, and continues with the anchor's walk.
"""

from collections.abc import Hashable, Iterable, Sequence
from functools import cache

import msgspec

from quorate.base.limits import REPLICAS_MAX
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side

ANCHOR_DISTANCE = 32
"""The distance between *anchors*, the partitions whose order of members is precomputed. A larger distance saves memory,
but makes each preference list slower to build."""
FEW_MEMBERS_MAX = 6
"""In a cluster with at most this many members, many partitions have the same order of members, and share one cached
preference list."""

Replicas = tuple[int, ...]


class PreferenceList(msgspec.Struct, frozen=True, gc=False):
    """The members that serve one partition, by number."""

    replicas: Replicas
    """The replicas, starting with the partition's owner. Fewer than n only if the cluster has fewer members."""
    fallbacks: tuple[int, ...]
    """All other members, in the order in which they stand in for an unreachable replica."""


class PreferenceLists:
    """The preference lists of one ring. Each is built on first use, and then cached."""

    def __init__(self, ring: Ring | Side) -> None:
        self._owners = ring.owners
        self._host_and_zone_by_member = {member.number: (member.host, member.zone) for member in ring.members}
        self._host_count = len({host for host, _ in self._host_and_zone_by_member.values()})
        self._zone_count = len({zone for _, zone in self._host_and_zone_by_member.values()})
        self._is_ring_order_preferred = self._host_count == len(self._host_and_zone_by_member) and self._zone_count in (
            1,
            len(self._host_and_zone_by_member),
        )
        self._anchor_walks = _compute_anchor_walks(ring.owners, sorted(self._host_and_zone_by_member))
        self.first_with_same_walk: Sequence[int] = range(len(ring.owners))
        """For each partition, the lowest partition from which a clockwise walk meets the members in the same order."""
        if len(self._host_and_zone_by_member) <= FEW_MEMBERS_MAX:
            self.first_with_same_walk = indexes_of_first_equal(_compute_all_walks(ring.owners, self._anchor_walks[-1]))
        self._cached_lists_by_n: dict[int, list[PreferenceList | None]] = {}
        self._cached_replicas_by_n: dict[int, list[Replicas | None]] = {}

    def of(self, partition: int, n: int) -> PreferenceList:
        """Return the preference list of `partition` for `n` replicas."""
        lists = self._cached_lists_by_n.get(n)
        if lists is None:
            _check_replica_count(n)
            lists = self._cached_lists_by_n[n] = [None] * len(self._owners)
        assert partition >= 0, f"the ring has no partition {partition}"
        partition = self.first_with_same_walk[partition]
        found = lists[partition]
        if found is None:
            order = self._order_by_preference(partition, len(self._host_and_zone_by_member))
            found = lists[partition] = PreferenceList(tuple(order[:n]), tuple(order[n:]))
        return found

    def replicas(self, partition: int, n: int) -> Replicas:
        """Return `of(partition, n).replicas`, without the cost of ordering the fallbacks."""
        known = self._cached_replicas_by_n.get(n)
        if known is None:
            _check_replica_count(n)
            known = self._cached_replicas_by_n[n] = [None] * len(self._owners)
        partition = self.first_with_same_walk[partition]
        found = known[partition]
        if found is None:
            found = known[partition] = tuple(self._order_by_preference(partition, n)[:n])
        return found

    def _walk_clockwise(self, partition: int) -> list[int]:
        """Return all members, in the order in which a clockwise walk from `partition` meets them."""
        assert 0 <= partition < len(self._owners), f"the ring has no partition {partition}"
        block = partition // ANCHOR_DISTANCE + 1
        return list(dict.fromkeys(self._owners[partition : block * ANCHOR_DISTANCE] + self._anchor_walks[block]))

    def _order_by_preference(self, partition: int, count: int) -> list[int]:
        """Return the members in order of preference. Only the first `count` are guaranteed to be in the right order.

        Each pass stops as soon as no further member can qualify, which is early in most clusters.
        """
        walk = self._walk_clockwise(partition)
        if self._is_ring_order_preferred:
            return walk
        hosts: dict[str, bool] = {}
        zones: dict[str, bool] = {}
        order: list[int] = []
        rest: list[int] = []
        for place, number in enumerate(walk):
            if len(zones) == self._zone_count or len(hosts) == self._host_count or len(order) == count:
                rest += walk[place:]
                break
            host, zone = self._host_and_zone_by_member[number]
            if host in hosts or zone in zones:
                rest.append(number)
            else:
                hosts[host] = zones[zone] = True
                order.append(number)
        shared_host: list[int] = []
        for place, number in enumerate(rest):
            if len(hosts) == self._host_count or len(order) == count:
                shared_host += rest[place:]
                break
            host = self._host_and_zone_by_member[number][0]
            if host in hosts:
                shared_host.append(number)
            else:
                hosts[host] = True
                order.append(number)
        return order + shared_host


def indexes_of_first_equal(items: Iterable[Hashable]) -> list[int]:
    """For each item, return the index of the first item that equals it."""
    first: dict[Hashable, int] = {}
    return [first.setdefault(item, place) for place, item in enumerate(items)]


def _compute_all_walks(owners: list[int], after_last: list[int]) -> list[tuple[int, ...]]:
    """Return the walk from every partition. `after_last` is the walk that starts after the last partition."""

    @cache
    def preceded(owner: int, walk: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(dict.fromkeys((owner, *walk)))

    walks = [tuple(after_last)]
    for owner in reversed(owners):
        walks.append(preceded(owner, walks[-1]))
    return walks[:0:-1]


def _check_replica_count(n: int) -> None:
    assert 1 <= n <= REPLICAS_MAX, f"n must be from 1 to {REPLICAS_MAX}, not {n}"


def _compute_anchor_walks(owners: list[int], members: list[int]) -> list[list[int]]:
    """Return the walk from every `ANCHOR_DISTANCE`-th partition, and then the walk that wraps around to partition 0.

    Members that own no token come last in each walk, in ascending order.
    """
    blocks = -(-len(owners) // ANCHOR_DISTANCE)
    walk = list(dict.fromkeys(owners + members))
    anchors = [walk]
    for block in reversed(range(blocks)):
        walk = list(dict.fromkeys(owners[block * ANCHOR_DISTANCE : (block + 1) * ANCHOR_DISTANCE] + walk))
        anchors.append(walk)
    return anchors[::-1]
