"""The state that a ring stores about a membership change in progress.

A change follows a *plan* with two *sides*: the owners before it, and the owners after it. The ring passes through these
stages, one version each, so that nodes one version apart still have overlapping quorums:

    steady      read and write: before
    CONNECT     read and write: before       new members connect; skipped if there are none
    READ_OLD    read: before, write: both    the new replicas bootstrap
    READ_NEW    read: after,  write: both    nodes that still read the old side catch up
    steady      read and write: after        former replicas drop their data

Only one plan runs at a time. `owners` is always the side that is read, and `members` includes both sides.
`node.admin.plans` moves a ring through the stages.
"""

from enum import IntEnum
from typing import Annotated

import msgspec

from quorate.base.members import Departed
from quorate.base.ranges import NUMBER_MAX, Count, Numbers, Text
from quorate.dynamo.ring.ring import FurtherOwners, Members, Owners, Ring


class Stage(IntEnum):
    """The stage that a membership change (a *plan*) has reached."""

    CONNECT = 0
    """New members connect. Requests still ignore them, so a new member that never connects does no harm."""
    READ_OLD = 1
    """Reads use the old replicas. From this stage on, writes go to both the old and the new ones."""
    READ_NEW = 2
    """Reads use the new replicas. Writes still go to both, for the nodes that still read the old ones."""


class Side(msgspec.Struct, frozen=True, omit_defaults=True):
    """The members and owners before or after a plan. `owners[p]` is the number of the member that owns partition p."""

    members: Members
    owners: Owners
    further: FurtherOwners = {}
    """The partitions' owners in every region except the first, as in `Ring.further`."""


class Transition(msgspec.Struct, frozen=True):
    """The membership change in progress (a *plan*), and its current stage."""

    plan: Text
    stage: Stage
    began: Count
    """The ring version at which the stage READ_OLD began. It identifies the plan when a replica reports that it has
    finished copying data.
    """
    since: Count
    """The first ring version of the current stage."""
    before: Side
    after: Side
    stopped: Numbers = []
    """The members that the operator has declared lost. The plan waits neither for them nor for their data."""
    fills_next_first: bool | msgspec.UnsetType = msgspec.UNSET
    """True if the plan makes another region grant a bucket's leases, which order commands such as LPOP
    (`node.available.leases.first_region`). The new region must first copy the old region's data, because only the old
    region has seen all those commands."""
    automatic: bool | msgspec.UnsetType = msgspec.UNSET
    """True if the cluster has begun the plan itself, so that `stopped` members may still run. Since level 14."""

    @property
    def reads_before(self) -> bool:
        """True while reads still go to the replicas from before the plan."""
        return self.stage != Stage.READ_NEW

    @property
    def joining(self) -> list[int]:
        """The numbers of the members that the plan adds, ascending."""
        return _members_only_in(self.after, self.before)

    @property
    def leaving(self) -> list[int]:
        """The numbers of the members that the plan removes, ascending."""
        return _members_only_in(self.before, self.after)


def side_of(ring: Ring) -> Side:
    """Return the members and owners of a ring that has no plan in progress."""
    return Side(ring.members, ring.owners, ring.further)


class StagedRing(Ring, frozen=True):
    """A ring together with the plan in progress and the list of former members."""

    transition: Transition | None = None
    departed: Annotated[list[Departed], msgspec.Meta(max_length=NUMBER_MAX)] = []
    last_number: Count = 0
    """The highest member number ever assigned, including by aborted plans."""

    @property
    def stopped(self) -> list[int]:
        """The members that the current plan treats as permanently lost. Empty if there is no plan."""
        return self.transition.stopped if self.transition is not None else []


def staged(ring: Ring) -> StagedRing:
    """Return `ring` as a `StagedRing`. A plain `Ring` becomes one without a plan."""
    if isinstance(ring, StagedRing):
        return ring
    last = max(member.number for member in ring.members)
    return StagedRing(ring.cluster_id, ring.version, ring.members, ring.owners, ring.further, last_number=last)


def _members_only_in(side: Side, other: Side) -> list[int]:
    there = {member.number: True for member in other.members}
    return sorted(member.number for member in side.members if member.number not in there)


def read_ring(ring: Ring) -> Ring:
    """Return a ring with only the members and owners that serve reads now. During a plan, that is one of its sides."""
    transition = ring.transition if isinstance(ring, StagedRing) else None
    if transition is None:
        return ring
    side = transition.before if transition.reads_before else transition.after
    return Ring(ring.cluster_id, ring.version, side.members, side.owners, side.further)
