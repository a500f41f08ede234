"""The sloppy quorum: which nodes get a put (SOSP 2007, §4.6).

Each usable replica gets the put directly. For each unreachable replica, the next usable node on the ring gets it as a
hint. If no such fallback is left, the coordinator keeps the hint itself, which does not count towards W. A strict put
uses no fallbacks.
"""

from collections.abc import Mapping, Sequence

from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.put_tally import count_copies_on_side, spans_hosts
from quorate.dynamo.ring.view import Placement


class PutPlan:
    """The nodes that get one put. It is immutable, because the puts of a healthy partition share one instance."""

    def __init__(
        self,
        placement: Placement,
        hosts: Mapping[int, str],
        own_replica: int,
        direct: tuple[int, ...],
        hinted: dict[int, int],
        replicas_without_fallback: list[int],
        unusable: list[int],
        strict: bool,
    ) -> None:
        self.own_replica = own_replica
        """The replica for which the coordinator's own copy counts: the coordinator itself or, if it is a fallback, the
        replica that it replaces. 0 if its copy does not count."""
        self.direct = direct
        """The other replicas that get the put directly, not through a fallback."""
        self.hinted = hinted
        """Maps each fallback to the replica that it replaces."""
        self.targets = (*direct, *hinted)
        self.replicas_without_fallback = replicas_without_fallback
        self.unusable = unusable
        """The other replicas that are disconnected, or suspected to have failed."""
        self.strict = strict
        covered = [*([own_replica] if own_replica else []), *direct, *hinted.values()]
        gone: Sequence[int] = () if strict else replicas_without_fallback
        self.copies = tuple([count_copies_on_side(side, covered, gone, hosts) for side in placement.sides]) or (
            len(covered),
        )
        """How many nodes would hold the put. During a ring change there are two counts: for old and for new
        replicas."""

    def lacks(self, needed: Sequence[int]) -> int:
        """How many more copies are needed to reach `needed`. During a ring change, the larger of the two shortfalls."""
        return max([wanted - held for wanted, held in zip(needed, self.copies, strict=True)])


def shortage_text(peers: Peers, placement: Placement, w: int, lacking: int) -> str:
    """The end of the error for a write that lacks copies. Usually the workers of one host count only once."""
    unit = "hosts" if spans_hosts(placement.read_replicas, peers.hosts) else "nodes"
    return f"needs {w} {unit}, but only {w - lacking} can be reached. Check `quorate status`"


def plan_put(peers: Peers, placement: Placement, strict: bool) -> PutPlan:
    """Plan a put that this node coordinates: as a replica, or as a fallback if no replica can be reached."""
    if not placement.coordinates:
        return _build_plan(peers, placement, strict, 0, as_fallback=not strict)
    if peers.disconnected or peers.detector.suspects:
        return _build_plan(peers, placement, strict, peers.own_number)
    healthy: PutPlan | None = placement.healthy_plan
    if healthy is None or healthy.strict != strict:
        others = placement.other_write_replicas
        healthy = placement.healthy_plan = PutPlan(placement, peers.hosts, peers.own_number, others, {}, [], [], strict)
    return healthy


def plan_record(peers: Peers, placement: Placement, strict: bool, is_stored_here: bool) -> PutPlan:
    """Choose the nodes that get an existing record, for example when a put is resent under a newer ring."""
    return _build_plan(peers, placement, strict, peers.own_number if is_stored_here else 0)


def _build_plan(
    peers: Peers, placement: Placement, strict: bool, own_replica: int, as_fallback: bool = False
) -> PutPlan:
    others = placement.other_write_replicas
    direct = [member for member in others if peers.usable(member)]
    unusable = [member for member in others if member not in direct]
    if strict:  # A strict put has no fallbacks, so send it even to replicas that are suspected to have failed.
        connected = tuple([member for member in others if peers.connected(member)])
        unreachable = [member for member in others if member not in connected]
        return PutPlan(placement, peers.hosts, own_replica, connected, {}, unreachable, unusable, True)
    to_replace = unusable.copy()
    if as_fallback:
        # If a replica runs on this node's host, act as the fallback for that replica, so that the host counts only once
        # towards W.
        host = peers.hosts.get(peers.own_number)
        beside = (
            [one for one in others if peers.hosts.get(one) == host]
            if spans_hosts(placement.read_replicas, peers.hosts)
            else []
        )
        # Another fallback on a replica's host can stand in only for that replica, so leave it that one.
        fallback_hosts = {peers.hosts.get(one) for one in placement.fallbacks if peers.usable(one)}
        unclaimed = [one for one in to_replace if peers.hosts.get(one) not in fallback_hosts]
        own_replica = [*beside, *unclaimed, *to_replace, *placement.read_replicas][0]
        to_replace = [member for member in to_replace if member != own_replica]
    hinted: dict[int, int] = {}
    without_fallback: list[int] = []
    for replica in to_replace:
        if fallback := next_fallback(peers, placement, replica, list(hinted), []):
            hinted[fallback] = replica
        elif peers.connected(replica):
            direct.append(replica)
        else:
            without_fallback.append(replica)
    return PutPlan(placement, peers.hosts, own_replica, tuple(direct), hinted, without_fallback, unusable, False)


def next_fallback(peers: Peers, placement: Placement, replica: int, chosen: list[int], asked: list[int]) -> int:
    """Return the next usable fallback for `replica` that is in neither `chosen` nor `asked`, or 0 if there is none.

    If the replicas are on different hosts, the fallback must not share a host with another copy. W copies are then on W
    hosts.
    """
    holders = [peers.own_number, *chosen, *[member for member in placement.write_replicas if member != replica]]
    hosts = [peers.hosts.get(member) for member in holders] if spans_hosts(placement.read_replicas, peers.hosts) else []
    for member in placement.fallbacks:
        if (
            member not in holders
            and member not in asked
            and peers.usable(member)
            and peers.hosts.get(member) not in hosts
        ):
            return member
    return 0
