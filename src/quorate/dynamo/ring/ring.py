"""The ring: an immutable, versioned value that says which member owns which partition.

The key space of 16384 slots is cut into Q equal partitions, each of them one token that one member owns (the paper's
strategy 3, §6.2). The preference list of a partition starts at its token and walks clockwise (`preference.py`).
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import MEMBERS_MAX, REGIONS_MAX, SLOTS
from quorate.base.members import Member
from quorate.base.ranges import Count, Number, Text

Owners = Annotated[list[Number], Meta(min_length=1, max_length=SLOTS)]
"""By partition."""
FurtherOwners = Annotated[dict[Text, Owners], Meta(max_length=REGIONS_MAX)]
"""By region."""


Members = Annotated[list[Member], Meta(min_length=1, max_length=2 * MEMBERS_MAX)]
"""Of one side of a plan, or of both."""


class Ring(msgspec.Struct, frozen=True):
    """Who owns what, at one version. `owners[p]` is the number of the member that owns partition p."""

    cluster_id: Text
    version: Count
    members: Members
    owners: Owners
    further: FurtherOwners = {}
    """The owners in each region but the first, which `owners` are of."""

    @property
    def partitions(self) -> int:
        """Q, a power of two up to 16384."""
        return len(self.owners)

    def member(self, number: int) -> Member:
        """The member with this number; raises `KeyError`."""
        for member in self.members:
            if member.number == number:
                return member
        raise KeyError(number)

    def partition_of_slot(self, slot: int) -> int:
        return slot * len(self.owners) // SLOTS
