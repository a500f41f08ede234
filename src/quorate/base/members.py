"""The members of a cluster, as the ring stores them and the transport connects to them, and their votes.

Each host has one vote, and each of its k workers has 1/k of it. So no host of three is needed for a majority, and equal
hosts count like their members. One voting worker for each host would need a successor whenever that worker fails.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from math import lcm

import msgspec

from quorate.base.ranges import Count, Number, Text


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member of the cluster. `id` identifies it; its name and addresses may change."""

    number: Number
    """Names the member in messages. Numbers start at 1, and are never reused."""
    id: Text
    """A UUID, as 32 hexadecimal digits."""
    name: Text
    host: Text
    """The machine that runs the member. A key's replicas are on different hosts if there are enough hosts."""
    zone: Text
    weight: Count
    peer_address: Text
    """Where other members connect to this one, as host:port."""
    client_address: Text
    http_address: Text
    region: Text = ""
    """The member's data centre, if the cluster spans several."""


class Departed(msgspec.Struct, frozen=True):
    """A member that was removed. It can never rejoin under the same id."""

    number: Number
    id: Text
    owes_since_ms: Count = 0
    """The Unix time of the removal in milliseconds, if the node may still hold the only copy of some writes. Else 0.

    It is set for a node that was unreachable, was declared lost, or left with its whole region. Such a node may still
    connect, but only to hand over its data.
    """


class Votes:
    """The voting weight of each member, by number. Unknown members have none, and no member counts twice."""

    def __init__(self, weights: Mapping[int, int]) -> None:
        self._weights = weights
        self._total = sum(weights.values())

    def weight_of(self, members: Iterable[int]) -> int:
        return sum(self._weights.get(member, 0) for member in set(members))

    def is_majority(self, members: Iterable[int]) -> bool:
        """True if `members` have more than half of the votes. Any two such sets share a member."""
        return 2 * self.weight_of(members) > self._total

    def blocks_majority(self, members: Iterable[int]) -> bool:
        """True if `members` have at least half of the votes, so that every majority includes one of them."""
        return 2 * self.weight_of(members) >= self._total

    def is_minority(self, members: Iterable[int], ignored: Iterable[int] = ()) -> bool:
        """True if `members` have some votes, but at most half of those that remain without the `ignored` members."""
        return 0 < 2 * self.weight_of(members) <= self._total - self.weight_of(ignored)


def equal_votes(members: Iterable[int]) -> Votes:
    """Give each member one vote."""
    return Votes(dict.fromkeys(members, 1))


def host_votes(members: Sequence[Member]) -> Votes:
    """Give each host one vote, in equal parts for those of its members that are listed."""
    hosts = hosts_by_member(members)
    sizes = Counter(hosts.values())
    whole = lcm(*sizes.values())
    return Votes({number: whole // sizes[host] for number, host in hosts.items()})


def votes_of_other_hosts(members: Sequence[Member], own_number: int) -> Votes:
    """Like `host_votes`, without the host of member `own_number`, whose workers share that member's faults."""
    hosts = hosts_by_member(members)
    return host_votes([member for member in members if hosts[member.number] != hosts.get(own_number)])


def hosts_by_member(members: Sequence[Member]) -> dict[int, str]:
    """Name each member's *host*: the unit that fails together, and that counts once in a quorum or a vote.

    Regions may reuse `host` labels. In a cluster on one machine, each member stands for a host. Only placement goes by
    the bare labels, because another rule would move data.
    """
    is_local = len({member.host for member in members}) == 1
    return {member.number: f"{member.region}/{member.name if is_local else member.host}" for member in members}
