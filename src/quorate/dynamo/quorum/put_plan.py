"""Who is sent a put: the sloppy quorum (SOSP 2007, §4.6).

Each home replica that can be used is written to directly. For each that cannot, the next usable node clockwise takes
the record with a hint that names the home. Homes for which no such node is left have *no fallback*: the coordinator
keeps their hints itself, which makes the write reach them later and adds nothing to W, since it is no further copy.

Where a strict write is asked for, only homes count, and there are no fallbacks.

A coordinator that is no replica itself is a fallback: the first home without a fallback is the home that its own copy
is for.
"""

from __future__ import annotations

from collections.abc import Sequence

from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.view import Placement


class PutPlan:
    """Targets of one put. `copies` is how many distinct nodes would hold it, the coordinator included, of each side if
    the partition has two.

    The plan of a healthy partition is one object for all its puts: not to be changed.
    """

    __slots__ = ("copies", "direct", "hinted", "replicas_without_fallback", "targets", "unusable")

    def __init__(
        self,
        direct: tuple[int, ...],
        hinted: dict[int, int],
        replicas_without_fallback: list[int],
        unusable: list[int],
        copies: tuple[int, ...],
    ) -> None:
        self.direct = direct
        self.targets = (*direct, *hinted)
        self.hinted = hinted
        """Fallback → home."""
        self.replicas_without_fallback = replicas_without_fallback
        self.unusable = unusable
        self.copies = copies

    def lacks(self, needed: Sequence[int]) -> int:
        """How many copies are missing from what each side needs, at the side that misses most."""
        return max([wanted - held for wanted, held in zip(needed, self.copies, strict=True)])


def plan_put(peers: Peers, placement: Placement, strict: bool) -> PutPlan:
    """The plan for a put that this node coordinates, as a replica or, with no replica in reach, as a fallback."""
    if not placement.coordinates:
        return _plan(peers, placement, strict, (), as_fallback=not strict)
    if peers.disconnected or peers.detector.suspects:
        return _plan(peers, placement, strict, (peers.own_number,))
    healthy: PutPlan | None = placement.healthy_plan
    if healthy is None:
        others = placement.other_write_replicas
        copies = _copies(placement, [peers.own_number, *others], ())
        healthy = placement.healthy_plan = PutPlan(others, {}, [], [], copies)
    return healthy


def plan_again(peers: Peers, placement: Placement, strict: bool) -> PutPlan:
    """The plan for a put whose record this node has written already, when the ring was another one."""
    return plan_record(peers, placement, strict, placement.stores)


def plan_record(peers: Peers, placement: Placement, strict: bool, kept: bool) -> PutPlan:
    """The plan for a record that this node sends out, and has a copy of its own if `kept`."""
    return _plan(peers, placement, strict, (peers.own_number,) if kept else ())


def _plan(peers: Peers, placement: Placement, strict: bool, own: tuple[int, ...], as_fallback: bool = False) -> PutPlan:
    """`own`: the home that this node's own copy is for, if it is one. `as_fallback`: it is for one out of reach."""
    others = placement.other_write_replicas
    connected = peers.connected
    direct = tuple(member for member in others if peers.usable(member))
    unusable = [member for member in others if member not in direct]
    if strict:
        # A suspect may still answer, and no fallback may replace it.
        direct = tuple(member for member in others if connected(member))
        out_of_reach = [member for member in others if member not in direct]
        return PutPlan(direct, {}, out_of_reach, unusable, _copies(placement, [*own, *direct], ()))
    hinted: dict[int, int] = {}
    replicas_without_fallback: list[int] = []
    write_replicas = unusable.copy()
    if as_fallback:
        replicas_without_fallback.append(write_replicas.pop(0) if write_replicas else placement.replicas[0])
        own = (replicas_without_fallback[0],)
    fallbacks = [member for member in placement.fallbacks if member != peers.own_number and peers.usable(member)]
    for home in write_replicas:
        if fallbacks:
            hinted[fallbacks.pop(0)] = home
        elif connected(home):
            direct = (*direct, home)
        else:
            replicas_without_fallback.append(home)
    gone = replicas_without_fallback[1:] if as_fallback else replicas_without_fallback
    copies = _copies(placement, [*own, *direct, *hinted.values()], gone)
    return PutPlan(direct, hinted, replicas_without_fallback, unusable, copies)


def _copies(placement: Placement, write_replicas: list[int], gone: Sequence[int]) -> tuple[int, ...]:
    """How many copies each side would count at least, if one node held the record for each of `write_replicas`; a side
    borrows for homes that are `gone` (see `dynamo.quorum.put_tally`)."""
    if not placement.sides:
        return (len(write_replicas),)
    counts = []
    for side in placement.sides:
        own = sum(home in side for home in write_replicas)
        counts.append(own + min(len(write_replicas) - own, sum(home in side for home in gone)))
    return tuple(counts)


def next_fallback(peers: Peers, placement: Placement, taken: list[int]) -> int:
    """The next usable fallback that is not `taken` yet, or 0."""
    for member in placement.fallbacks:
        if member != peers.own_number and member not in taken and peers.usable(member):
            return member
    return 0
