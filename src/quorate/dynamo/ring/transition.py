"""Transitions: how a change of the ring goes through versions, so that no request ever falls between two rings.

A change of topology is a plan (`plan.py`) with two *sides*: who owned what before it, and who shall own what after it.
It takes three versions of the ring, or four if members join, each decided by the members of the version before:

    steady      reads and writes: before            the ring as it was
    CONNECT     reads and writes: before            newcomers open their stores and connect; skipped if nobody joins
    READ_OLD    reads: before, writes: both         the new replicas are filled
    READ_NEW    reads: after,  writes: both         nobody is waited for but lagging readers
    steady      reads and writes: after             who owns no longer drops what it holds

When a stage may follow is said, and proven, in `advance.py`; who is asked for a key in each of them in `joint.py`.
Until READ_NEW a plan can be aborted: one version, back to the side before. From READ_NEW it only goes forward, since
what was read from the side after must stay readable; to undo it, make the opposite plan.

Invariants: one plan at a time; `owners` is always the side that is read, and `members` everybody who takes part; a
change that leaves all preference lists as they are (a name, an address) is one version and no transition.

Rejected: a stage for each partition (thousands of decisions for what three do; partitions whose replicas stay the same
are not affected anyway), and one joint stage instead of two (then a reader of the side after and a writer to the side
before could be one version apart, and miss each other).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

import msgspec

from quorate.base.members import Departed
from quorate.base.ranges import NUMBER_MAX, Count, Numbers, Text
from quorate.dynamo.ring.ring import FurtherOwners, Members, Owners, Ring


class Stage(IntEnum):
    """How far a plan is."""

    CONNECT = 0
    """Requests are served as if there were no plan. A newcomer may be gone for good, and nothing depends on it."""
    READ_OLD = 1
    """Writes go to both sides, from here on."""
    READ_NEW = 2


class Side(msgspec.Struct, frozen=True, omit_defaults=True):
    """One of the two rings between which a plan moves. `owners[p]` is the number of the member that owns p."""

    members: Members
    owners: Owners
    further: FurtherOwners = {}
    """As in a `Ring`."""


class Transition(msgspec.Struct, frozen=True):
    """A plan that is under way; what is in a ring between two steady ones."""

    plan: Text
    """The plan's id."""
    stage: Stage
    began: Count
    """The version that was the first of READ_OLD. A replica is filled *for* this version, and for no other plan."""
    since: Count
    """The version that was the first of this stage. Who has confirmed it, or a later one, acts by the stage."""
    before: Side
    after: Side
    stopped: Numbers = []
    """Members of the side before of which the operator says that they have stopped for good, and that what only they
    hold is given up. They answer nobody, so nobody waits for them."""
    fills_next_first: bool | msgspec.UnsetType = msgspec.UNSET
    """A region that becomes the first one of a bucket is filled from the one that was, which alone is sure to know
    what was taken (`node.leases.first_region`). Not encoded otherwise."""

    @property
    def reads_before(self) -> bool:
        """Is it the side before that is read?"""
        return self.stage != Stage.READ_NEW

    @property
    def joining(self) -> list[int]:
        """Those who are on the side after alone: their numbers, ascending."""
        return _only(self.after, self.before)

    @property
    def leaving(self) -> list[int]:
        """Those who are on the side before alone: their numbers, ascending."""
        return _only(self.before, self.after)


def side_of(ring: Ring) -> Side:
    """Who owns what in a steady ring."""
    return Side(ring.members, ring.owners, ring.further)


class StagedRing(Ring, frozen=True):
    """A ring with what it must remember to be changed: the plan under way, and who has been a member."""

    transition: Transition | None = None
    departed: Annotated[list[Departed], msgspec.Meta(max_length=NUMBER_MAX)] = []
    last_number: Count = 0
    """The highest number that a member was ever given, whether its plan was finished or not."""

    @property
    def stopped(self) -> list[int]:
        """Of the plan under way (see `Transition`); nobody if there is none."""
        return self.transition.stopped if self.transition is not None else []


def staged(ring: Ring) -> StagedRing:
    """`ring` as one that can be changed; the same object if it is one already."""
    if isinstance(ring, StagedRing):
        return ring
    last = max(member.number for member in ring.members)
    return StagedRing(ring.cluster_id, ring.version, ring.members, ring.owners, ring.further, last_number=last)


def _only(side: Side, other: Side) -> list[int]:
    there = {member.number: True for member in other.members}
    return sorted(member.number for member in side.members if member.number not in there)
