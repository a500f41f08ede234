"""Counts the acknowledgements of a put (SOSP 2007, §4.5).

The quorum is met when W nodes have acknowledged the put, and missed as soon as that has become impossible. Either is
final. Acknowledgements are counted by member, so a duplicated message does not count twice.

While a partition moves, it has two *sides*: its old and its new replicas. The put then needs W on each. A fallback
counts for the sides of the replica that it stands in for.

In a small cluster, an unreachable replica may have no fallback, because all other nodes are replicas of one side or the
other. Its side then *borrows*: it counts one copy on the other side in place of that replica. The put is still on W
distinct nodes, and the unreachable replicas get hints. A strict put, which allows no fallbacks, borrows nothing.
"""

from collections.abc import Mapping, Sequence

from quorate.dynamo.quorum.put_decision import Need


class PutTally:
    """The acknowledgements of one put. `awaited` lists the nodes yet to answer, including the coordinator."""

    __slots__ = ("acknowledged", "awaited", "failed", "joint", "needed", "quorum", "timed_out")

    def __init__(self, needed: int, coordinator: int, others: tuple[int, ...]) -> None:
        assert needed >= 1
        self.needed = needed
        """The number of acknowledgements that the put needs: W."""
        self.awaited = [coordinator, *others]
        self.acknowledged = 0
        """The number of nodes that have stored the put."""
        self.failed: list[int] = []
        """The nodes that have refused the put, or cannot be reached."""
        self.timed_out: list[int] | None = None
        """The other nodes that had not answered at the deadline. None before it."""
        self.quorum = Need.PENDING
        self.joint: JointPutTally | None = None
        """Counts the old and the new replicas separately while a ring change moves the partition. Otherwise None."""

    def on_acknowledged(self, member: int) -> None:
        if member not in self.awaited:
            return
        self.awaited.remove(member)
        self.acknowledged += 1
        if self.joint is not None:
            self.joint.covered.append(self.joint.replica_of[member])
        if self.quorum is not Need.PENDING:
            return
        is_met = self.acknowledged >= self.needed if self.joint is None else self.joint.suffice(())
        if is_met:
            self.quorum = Need.MET
        elif not self.awaited:  # A ring change has left fewer than W nodes to ask.
            self.quorum = Need.MISSED

    def on_failed(self, member: int) -> None:
        """Note that `member` has refused or cannot be reached."""
        if member not in self.awaited:
            return
        self.awaited.remove(member)
        self.failed.append(member)
        if self.joint is not None:
            is_possible = self.joint.suffice(self.awaited)
        else:
            is_possible = self.acknowledged + len(self.awaited) >= self.needed
        if not is_possible or not self.awaited:
            self._settle(Need.MISSED)

    def await_also(self, member: int, replica: int) -> None:
        """Also await `member`, which was asked as the fallback of `replica`."""
        assert member not in self.awaited
        self.awaited.append(member)
        if self.joint is not None:
            self.joint.replica_of[member] = replica

    def allow_borrowed_copy(self, replica: int) -> None:
        """Note that `replica` is unreachable and has no fallback.

        During a ring change, its side (the old or the new replicas) may then count one copy on the other side instead.
        """
        if self.joint is not None and replica not in self.joint.gone:
            self.joint.gone.append(replica)
            if self.joint.suffice(()):
                self._settle(Need.MET)

    def on_deadline(self, slow: list[int]) -> None:
        self.timed_out = slow
        self.stop_waiting()

    def stop_waiting(self) -> None:
        """Count no further answers."""
        self.awaited.clear()
        self._settle(Need.MISSED)

    def _settle(self, quorum: Need) -> None:
        if self.quorum is Need.PENDING:
            self.quorum = quorum

    def missing(self) -> list[int]:
        """The nodes that have not acknowledged, for the error message."""
        return self.failed + self.awaited + (self.timed_out or [])


class JointPutTally:
    """Counts a put's copies during a ring change, separately for each *side*: the old replicas and the new ones."""

    def __init__(
        self,
        needed: Sequence[int],
        sides: Sequence[Sequence[int]],
        replica_of: dict[int, int],
        gone: Sequence[int],
        hosts: Mapping[int, str] | None = None,
    ) -> None:
        """`needed` is W for the old and for the new replicas. `gone` lists unreachable replicas without a fallback."""
        assert len(needed) == len(sides) and min(needed) >= 1
        self.needed = needed
        """The number of copies that each side needs."""
        self.sides = sides
        """The replicas before and after the ring change."""
        self.replica_of = replica_of
        """Maps each node that was asked to the replica that it counts for, or to 0 if none."""
        self.covered: list[int] = []
        """For each acknowledged copy, the replica that it counts for."""
        self.gone = list(gone)
        """The unreachable replicas that have no fallback."""
        self.hosts = hosts or {}

    def suffice(self, awaited: Sequence[int]) -> bool:
        """True if both the old and the new replicas would have W copies if the nodes in `awaited` acknowledged too."""
        covered = self.covered + [self.replica_of[member] for member in awaited]
        return all(
            count_copies_on_side(side, covered, self.gone, self.hosts) >= w
            for side, w in zip(self.sides, self.needed, strict=True)
        )


def count_copies_on_side(side: Sequence[int], covered: list[int], gone: Sequence[int], hosts: Mapping[int, str]) -> int:
    """Count the copies of a put on one `side` of a ring change. `covered` lists the replicas that have a copy.

    For each of its replicas that is `gone`, the side may count one copy from the other side. If its replicas are on
    different hosts, that copy must be on a host that the side has not counted yet.
    """
    own = [replica for replica in covered if replica in side]
    elsewhere = [replica for replica in covered if replica and replica not in side]
    lendable = len(elsewhere)
    if gone and spans_hosts(side, hosts):
        lendable = len({hosts.get(replica) for replica in elsewhere} - {hosts.get(replica) for replica in own})
    return len(own) + min(lendable, sum(replica in side for replica in gone))


def spans_hosts(replicas: Sequence[int], hosts: Mapping[int, str]) -> bool:
    """True if there are several replicas, each on a host of its own."""
    return 1 < len(replicas) == len({hosts.get(replica) for replica in replicas})
