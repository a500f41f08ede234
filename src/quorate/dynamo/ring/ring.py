"""The ring: an immutable, versioned value that says which member owns each partition.

A key hashes to one of 16,384 slots, and the slots are divided into Q equal partitions
(`dynamo.quorum.jobs.partition_of`). Each partition is one token, owned by one member (the paper's strategy 3, §6.2). A
partition's preference list starts at its token and walks clockwise (`preference`).
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import MEMBERS_MAX, REGIONS_MAX, SLOTS
from quorate.base.members import Member
from quorate.base.ranges import Count, Number, Text

Owners = Annotated[list[Number], Meta(min_length=1, max_length=SLOTS)]
"""The member number that owns each partition."""
FurtherOwners = Annotated[dict[Text, Owners], Meta(max_length=REGIONS_MAX)]
"""The owners of the partitions in each region, by region name."""


Members = Annotated[list[Member], Meta(min_length=1, max_length=2 * MEMBERS_MAX)]
"""A list of members. During a membership change it holds both the old and the new ones."""


class Ring(msgspec.Struct, frozen=True):
    """One version of the ring. `owners[p]` is the number of the member that owns partition p."""

    cluster_id: Text
    version: Count
    members: Members
    owners: Owners
    further: FurtherOwners = {}
    """In a cluster with several regions, `owners` covers only the first. This maps each other region to its owners."""

    @property
    def partitions(self) -> int:
        """The number of partitions, Q: a power of two up to 16,384."""
        return len(self.owners)

    def member(self, number: int) -> Member:
        """Return the member with this number. Raises `KeyError` if there is none."""
        for member in self.members:
            if member.number == number:
                return member
        raise KeyError(number)

    def partition_of_slot(self, slot: int) -> int:
        return slot * len(self.owners) // SLOTS
