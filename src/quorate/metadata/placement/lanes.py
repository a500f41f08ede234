"""Divides the ring into *lanes*, one for each worker of a host. A worker owns its host's tokens within its lane.

Hosts with the same *shape* (the number and relative weights of their workers) have the same lanes. In a new cluster,
each lane is one arc. If a host gains a worker, cutting all arcs anew could move a quarter of its data. So each lane
gives only a piece to the new one, and the next host with that shape takes the same lanes:

    three workers   000000001111111122222222
    four workers    000000333311111122222233

The ring does not store lanes. They are read from its owners.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, groupby, pairwise
from math import gcd
from typing import Final

from quorate.base.members import Member

Host = list[Member]
"""The workers of one host."""
Lanes = list[int]
"""For each partition, the number of the worker whose lane includes it."""

_NO_WORKER: Final = 0
_TIDY_COST_MAX: Final = 1.1
"""Lanes become single arcs again if that moves at most this many times the necessary data."""
_EXTRA_ARCS_MAX: Final = 2
"""For each worker."""
_TOKENS_PER_EXTRA_ARC: Final = 5


def hosts_of(members: Sequence[Member]) -> list[Host]:
    found: dict[str, Host] = {}
    for member in sorted(members, key=lambda one: one.number):
        found.setdefault(member.host, []).append(member)
    return list(found.values())


def shape_of(host: Host) -> tuple[int, ...]:
    unit = gcd(*(worker.weight for worker in host))
    return tuple(worker.weight // unit for worker in host)


def arcs(host: Host, partitions: int) -> Lanes:
    """Return lanes that are one arc each, with lengths by weight."""
    sums = [0, *accumulate(worker.weight for worker in host)]
    ends = pairwise(partitions * one // sums[-1] for one in sums)
    return [worker.number for worker, (begin, end) in zip(host, ends, strict=True) for _ in range(begin, end)]


def observed_lanes(host: Host, owners: Sequence[int]) -> Lanes:
    """Return the owner of the host's token that is nearest to each partition."""
    numbers = {worker.number for worker in host}
    places = [place for place, owner in enumerate(owners) if owner in numbers]
    lanes = arcs(host, len(owners))
    for place, following in pairwise([*places, *(first + len(owners) for first in places[:1])]):
        for between in range(place, following):
            nearest = place if 2 * between <= place + following else following
            lanes[between % len(owners)] = owners[nearest % len(owners)]
    return lanes


def common_lanes(hosts: Sequence[Host], owners: Sequence[int]) -> Lanes:
    """Return the lanes that most of these hosts of one shape have, with the numbers of the first one's workers.

    The vote keeps the hosts' borders from drifting apart over many changes.
    """
    first = observed_lanes(hosts[0], owners)
    if len(hosts[0]) == 1:
        return first
    votes = [first, *(adopt_lanes(observed_lanes(host, owners), host, hosts[0], first) for host in hosts[1:])]
    return [max(column, key=column.count) for column in zip(*votes, strict=True)]


def adopt_lanes(lanes: Lanes, model: Host, host: Host, present: Lanes) -> Lanes:
    """Give the `lanes` of `model` to `host`, which has its shape. Workers keep most of their `present` lanes."""
    open_lanes = {worker.number: weight for worker, weight in zip(model, shape_of(model), strict=True)}
    open_workers = {worker.number: weight for worker, weight in zip(host, shape_of(host), strict=True)}
    overlapping = [pair for pair, _ in Counter(zip(lanes, present, strict=False)).most_common()]
    worker_by_lane: dict[int, int] = {}
    for lane, worker in [*overlapping, *((lane, worker) for lane in open_lanes for worker in open_workers)]:
        if lane in open_lanes and open_lanes[lane] == open_workers.get(worker):
            worker_by_lane[lane] = worker
            del open_lanes[lane], open_workers[worker]
    return [worker_by_lane[lane] for lane in lanes]


def resized_lanes(host: Host, present: Lanes, tokens: int) -> Lanes:
    """Return lanes for a host whose workers have changed, which differ little from its `present` ones.

    After several such changes, the arcs would be too many for the host's workers or `tokens`. Then all are cut anew.
    """
    tidy = adopt_lanes(arcs(host, len(present)), host, host, present)
    sizes = Counter(tidy)
    lacking = sizes - Counter(present)
    if sum(old != new for old, new in zip(present, tidy, strict=True)) <= _TIDY_COST_MAX * lacking.total():
        return tidy
    receivers = lacking.elements()
    lanes = [worker or next(receivers) for worker in _without_surplus(present, Counter(present) - sizes)]
    extra_arcs = len(list(groupby(lanes))) - len(host)
    return tidy if extra_arcs > min(_EXTRA_ARCS_MAX * len(host), tokens // _TOKENS_PER_EXTRA_ARC) else lanes


def _without_surplus(present: Lanes, surplus: Counter[int]) -> Lanes:
    """Free each lane's `surplus`. To leave few arcs, short arcs go first, and neighbours give up adjacent ends."""
    runs = [(worker, len(list(run))) for worker, run in groupby(present)]
    cuts = {}
    for index, (worker, length) in sorted(enumerate(runs), key=lambda item: item[1][1]):
        cuts[index] = min(length, surplus[worker])
        surplus[worker] -= cuts[index]
    lanes: Lanes = []
    for index, (worker, length) in enumerate(runs):
        kept = [worker] * (length - cuts[index])
        freed = [_NO_WORKER] * cuts[index]
        lanes += freed + kept if lanes[-1:] == [_NO_WORKER] else kept + freed
    return lanes
