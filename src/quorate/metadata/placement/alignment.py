"""Assigns tokens so that workers are *aligned*: each shares its keys with one worker of each other host.

`dynamo.ring.claim` mixes all members. Three hosts with 16 workers then form about 900 replica groups, and hardly any
two requests share a batch. Aligned, they form 16 large groups, and 32 small ones where the lanes (`lanes`) meet:

    mixed     a1 b2 c1 a2 b1 c2 a2 b2 c1 a1 b1 c2
    aligned   a1 b1 c1 a1 b1 c1 a2 b2 c2 a2 b2 c2

1. If a host's workers have changed, it gets new lanes, and its tokens follow them.
2. Members give up their surplus, which is dealt to hosts as `claim` deals it to members.
3. Each token that has changed its host goes to the worker in whose lane it lies.
4. Rounding leaves some members a token or two from their share, which `_Levelling` corrects.

More tokens may move than with `claim`, but hardly more data: within a lane, the same workers stay the replicas.
"""

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from quorate.base.members import Member
from quorate.dynamo.ring.claim import EXTRA_MOVES_PER_CENT, compute_token_quotas, surplus_tokens
from quorate.dynamo.ring.layout import SAME_HOST_CROWDING_SCORE, UNOWNED, Layout
from quorate.dynamo.ring.transition import Side
from quorate.metadata.placement.lanes import (
    Host,
    Lanes,
    adopt_lanes,
    arcs,
    common_lanes,
    hosts_of,
    observed_lanes,
    resized_lanes,
    shape_of,
)

_MIXED_SHARE_MIN: Final = 0.4
"""Workers count as mixed if this share of their tokens needlessly follows a token of another worker of the host."""
_MOVE_COST: Final = SAME_HOST_CROWDING_SCORE
_OFF_LANE_COST: Final = SAME_HOST_CROWDING_SCORE // 4
"""For each partition between a token and its owner's lane."""
_KEPT_TOKEN_COST: Final = 100 * _MOVE_COST


def is_mixed(side: Side) -> bool:
    """True if the workers of this region's hosts have no lanes, as in the rings of releases before 0.14."""
    changes = 0
    changes_max = 0
    for host in hosts_of(side.members):
        numbers = {worker.number for worker in host}
        if len(numbers) > 1 and (tokens := [owner for owner in side.owners if owner in numbers]):
            changes += sum(one != other for one, other in pairwise(tokens)) - len(set(tokens))
            changes_max += len(tokens) - len(set(tokens))
    return changes > _MIXED_SHARE_MIN * changes_max


def first_owners(members: Sequence[Member], partitions: int, n: int) -> list[int]:
    """Return the aligned owners of a new region."""
    hosts = hosts_of(members)
    whole = [replace(host[0], weight=sum(worker.weight for worker in host)) for host in hosts]
    lanes = {host[0].number: arcs(host, partitions) for host in hosts}
    if _can_rotate(hosts, n):
        owners = _owners_in_rotation(hosts, partitions)
    else:
        layout = Layout([UNOWNED] * partitions, whole, n)
        layout.distribute_tokens(range(partitions), compute_token_quotas(whole, partitions, {}))
        layout.reduce_crowding(None, 0)
        owners = [lanes[host][place] for place, host in enumerate(layout.owners)]
    return _Levelling(Side(list(members), owners), n, lanes, [UNOWNED] * partitions, ()).level()


def _can_rotate(hosts: Sequence[Host], n: int) -> bool:
    return len(hosts) <= n and len({sum(worker.weight for worker in host) for host in hosts}) == 1


def _owners_in_rotation(hosts: Sequence[Host], partitions: int) -> list[int]:
    """Let equal hosts take turns, and change lanes only between rounds.

    The small groups at the borders then cover all workers evenly, so databases can use them to get more leaders.
    """
    rounds = partitions // len(hosts)
    owners = [worker for turn in zip(*(arcs(host, rounds) for host in hosts), strict=True) for worker in turn]
    for host in hosts[: partitions % len(hosts)]:
        held = Counter(owners)
        poorest = min((held[one.number] / one.weight, one.number) for one in host if held[one.number])[1]
        owners.insert(owners.index(poorest), poorest)
    return owners


def realigned_owners(side: Side, n: int) -> list[int]:
    """Return owners with which each lane is one arc. If they are mixed now, most data moves.

    Borders that are off by about a token stay, so a second call changes nothing.
    """
    hosts = hosts_of(side.members)
    if _can_rotate(hosts, n) and is_mixed(side):
        return first_owners(side.members, len(side.owners), n)  # Every host stores all keys, so this copies no more.
    lanes = {
        host[0].number: adopt_lanes(arcs(host, len(side.owners)), host, host, observed_lanes(host, side.owners))
        for host in hosts
    }
    host_of = _first_workers(hosts)
    owners = [lanes[host_of[owner]][place] for place, owner in enumerate(side.owners)]
    owners = _Levelling(Side(side.members, owners), n, lanes, side.owners, ()).level()
    moves = sum(old != new for old, new in zip(side.owners, owners, strict=True))
    return owners if is_mixed(side) or moves > len(side.members) else side.owners


def next_owners(previous: Side, members: Sequence[Member], n: int, kept: Collection[int] = ()) -> list[int]:
    """Return the owners for new `members` of an aligned region. The tokens `kept` keep their owners if possible."""
    hosts = hosts_of(members)
    host_of = _first_workers(hosts)
    lanes, reshaped = _next_lanes(previous, hosts)
    present = [
        lanes[reshaped[owner]][place] if owner in reshaped else owner for place, owner in enumerate(previous.owners)
    ]
    held = Counter(present)
    quota = compute_token_quotas(members, len(present), held)
    lacking: Counter[int] = Counter()
    for number, count in quota.items():
        lacking[host_of[number]] += max(0, count - held[number])
    hosts_before = [host_of.get(owner, UNOWNED) for owner in present]
    layout = Layout(hosts_before, members, n)
    receivers = list(+lacking)
    is_crowded = n * lacking.total() > len(present) or len({member.zone for member in members}) > 1
    if len(receivers) == 1 and (is_crowded or receivers[0] in hosts_before):
        given = _surplus_for(receivers[0], present, quota, layout)
    else:
        given = surplus_tokens(present, quota, n)
    for place in given:
        layout.owners[place] = UNOWNED
    layout.distribute_tokens(given, lacking)
    layout.reduce_crowding(hosts_before, len(given) * EXTRA_MOVES_PER_CENT // 100)
    owners = [
        present[place] if host == hosts_before[place] else lanes[host][place]
        for place, host in enumerate(layout.owners)
    ]
    return _Levelling(Side(list(members), owners), n, lanes, previous.owners, kept).level()


def with_kept_tokens(previous: Side, after: Side, n: int, kept: Collection[int]) -> list[int]:
    """Return the owners of `after`, a region without lanes, with the tokens `kept` given back if possible."""
    if not kept:
        return after.owners
    members = [replace(member, host=member.id) for member in after.members]
    lanes = {member.number: [member.number] * len(after.owners) for member in members}
    return _Levelling(Side(members, after.owners), n, lanes, previous.owners, kept).level()


def _surplus_for(receiver: int, owners: Sequence[int], quota: Mapping[int, int], layout: Layout) -> list[int]:
    """Return the tokens that members give up to one host that cannot avoid crowding, ascending.

    A member with a surplus of k divides its tokens into k stretches, and gives up the one of each that crowds least.
    So every lane thins evenly, and its borders stay in place.
    """
    tokens: dict[int, list[int]] = {}
    for place, owner in enumerate(owners):
        tokens.setdefault(owner, []).append(place)
    stretches = []
    for owner, places in tokens.items():
        count = len(places) - quota.get(owner, 0)
        stretches += [places[one * len(places) // count : (one + 1) * len(places) // count] for one in range(count)]

    def added_crowding(place: int) -> int:
        return layout.crowding_with(place, receiver) - layout.crowding_with(place, layout.owners[place] or receiver)

    given = []
    for stretch in sorted(stretches):
        given.append(min(stretch, key=added_crowding))
        layout.owners[given[-1]] = receiver
    return sorted(given)


def _first_workers(hosts: Sequence[Host]) -> dict[int, int]:
    """Map each member to the first worker of its host, whose number stands for the host."""
    return {worker.number: host[0].number for host in hosts for worker in host}


def _next_lanes(previous: Side, hosts: Sequence[Host]) -> tuple[dict[int, Lanes], dict[int, int]]:
    """Return each host's lanes, and the host of each former member whose tokens must follow new lanes."""
    former_hosts = hosts_of(previous.members)
    former_by_member = {worker.number: host for host in former_hosts for worker in host}
    staying = _first_workers(hosts)
    alike: dict[tuple[int, ...], list[Host]] = {}
    for host in former_hosts:
        alike.setdefault(shape_of(host), []).append(host)
    models = {shape: (common_lanes(found, previous.owners), found[0]) for shape, found in alike.items()}
    weight = sum(worker.weight for host in hosts for worker in host)
    lanes = {}
    reshaped: dict[int, int] = {}
    for host in hosts:
        shape = shape_of(host)
        former = next((former_by_member[one.number] for one in host if one.number in former_by_member), [])
        present: Lanes = []
        if former:
            present = adopt_lanes(*models[shape_of(former)], former, observed_lanes(former, previous.owners))
            if shape != shape_of(former):
                leaving = [worker for worker in former if worker.number not in staying]
                reshaped |= {worker.number: host[0].number for worker in [*host, *leaving]}
        if shape not in models:
            tokens = len(previous.owners) * sum(worker.weight for worker in host) // weight
            models[shape] = (resized_lanes(host, present, tokens) if former else arcs(host, len(previous.owners)), host)
        lanes[host[0].number] = adopt_lanes(*models[shape], host, present)
    return lanes, reshaped


class _Levelling:
    """Brings every member within one token of its share, by passing tokens along the cheapest chains of members.

    A token can go only to a worker whose lane or tokens are next to it. Passing it costs more if that moves data,
    crowds a host or zone, or leaves a lane. Dijkstra's algorithm finds each chain.
    """

    def __init__(
        self, side: Side, n: int, lanes: Mapping[int, Lanes], previous: Sequence[int], kept: Collection[int]
    ) -> None:
        self._layout = Layout(side.owners, side.members, n)
        self._owners = self._layout.owners
        self._lanes = lanes
        self._previous = previous
        self._kept = kept
        self._host_of = _first_workers(hosts_of(side.members))
        weight = sum(member.weight for member in side.members)
        self._shares = {member.number: len(side.owners) * member.weight / weight for member in side.members}
        self._tokens: dict[int, list[int]] = {number: [] for number in self._shares}
        self._tokens_by_host: dict[int, list[int]] = {host: [] for host in lanes}
        for place, owner in enumerate(side.owners):
            self._tokens[owner].append(place)
            self._tokens_by_host[self._host_of[owner]].append(place)
        self._lane_places: dict[int, list[int]] = {number: [] for number in self._shares}
        for host_lanes in lanes.values():
            for place, worker in enumerate(host_lanes):
                self._lane_places[worker].append(place)

    def level(self) -> list[int]:
        for place in sorted(self._kept):
            if self._previous[place] in self._shares:
                self._move(place, self._previous[place])
        for sign in (1, -1):
            for number in sorted(self._shares):
                while sign * self._surplus(number) >= 1:
                    for place, receiver in self._cheapest_chain(number, sign):
                        self._move(place, receiver)
        return self._owners

    def _surplus(self, number: int) -> float:
        return len(self._tokens[number]) - self._shares[number]

    def _cheapest_chain(self, first: int, sign: int) -> list[tuple[int, int]]:
        """Return the moves (token, receiver) that take a token from `first`, or give it one if `sign` is -1."""
        queue: list[tuple[int, float, int, list[tuple[int, int]]]] = [(0, 0, first, [])]
        costs = {first: 0}
        while queue:
            cost, surplus, number, moves = heappop(queue)
            if surplus < 0:
                return moves
            if cost > costs[number]:
                continue
            for place, receiver in self._moves_from(number) if sign > 0 else self._moves_to(number):
                other = receiver if sign > 0 else self._owners[place]
                if other in costs and costs[other] <= cost + 1:
                    continue
                total = cost + max(1, self._cost(place, receiver) - self._cost(place, self._owners[place]))
                if other not in costs or total < costs[other]:
                    costs[other] = total
                    heappush(queue, (total, sign * self._surplus(other), other, [*moves, (place, receiver)]))
        # With hardly more tokens than members, there may be no chain.
        other = min(sorted(self._shares), key=lambda number: sign * self._surplus(number))
        return [(self._tokens[first][0], other)] if sign > 0 else [(self._tokens[other][0], first)]

    def _moves_from(self, giver: int) -> Iterator[tuple[int, int]]:
        for place in self._tokens[giver]:
            for lanes in self._lanes.values():
                yield place, lanes[place]
            for neighbour in self._neighbours(place):
                yield place, self._owners[neighbour]

    def _moves_to(self, receiver: int) -> Iterator[tuple[int, int]]:
        neighbours = [one for place in self._tokens[receiver] for one in self._neighbours(place)]
        return ((place, receiver) for place in [*self._lane_places[receiver], *neighbours])

    def _neighbours(self, place: int) -> tuple[int, int]:
        """Return the previous and the next token of the same host."""
        tokens = self._tokens_by_host[self._host_of[self._owners[place]]]
        return tokens[bisect_left(tokens, place) - 1], tokens[bisect_right(tokens, place) % len(tokens)]

    def _cost(self, place: int, owner: int) -> int:
        cost = self._layout.crowding_with(place, owner)
        if owner != self._previous[place]:
            cost += _KEPT_TOKEN_COST if place in self._kept else _MOVE_COST
        return cost + _OFF_LANE_COST * self._distance_from_lane(place, owner)

    def _distance_from_lane(self, place: int, worker: int) -> int:
        lane = self._lane_places[worker] or [place]
        index = bisect_left(lane, place)
        size = len(self._owners)
        return min((lane[index % len(lane)] - place) % size, (place - lane[index - 1]) % size)

    def _move(self, place: int, receiver: int) -> None:
        giver = self._owners[place]
        self._tokens[giver].remove(place)
        self._tokens_by_host[self._host_of[giver]].remove(place)
        self._owners[place] = receiver
        insort(self._tokens[receiver], place)
        insort(self._tokens_by_host[self._host_of[receiver]], place)
