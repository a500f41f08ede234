"""Chooses the members at which a subscription is registered.

The choice depends only on the members, not on their partitions, so the stages of a plan do not change it.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.dynamo.ring.transition import StagedRing
from quorate.interface.notifications.channels import PATTERN, Subject

SMALL_REGION_MEMBERS_MAX: Final = 4
"""In a region of this size, every member is a directory of every channel. That costs about as much as the lookups."""


class Directories:
    """The directories of one ring, as the member `own` sees them."""

    def __init__(self, ring: StagedRing, own: int) -> None:
        self._own = own
        self.regions: dict[str, list[int]] = {}
        for number, region in sorted([(member.number, member.region) for member in ring.members]):
            self.regions.setdefault(region, []).append(number)
        self.id = xxh3_64_intdigest(repr((ring.last_number, self.regions)).encode())
        """Equal on nodes that choose the same directories."""
        self._near = next((members for members in self.regions.values() if own in members), [])
        self._needs_lookups = len(self._near) > SMALL_REGION_MEMBERS_MAX
        self.everywhere = tuple([one.number for one in ring.members if one.number != own or self._needs_lookups])
        """The members that take this node's registrations. That includes this node if others ask it."""

    def to_ask(self, subject: Subject) -> int:
        """The channel's directory in this node's region."""
        return _choose(self._near, subject) if self._needs_lookups else self._own

    def to_register_at(self, subject: Subject) -> tuple[int, ...]:
        if subject[0] == PATTERN:
            return self.everywhere
        found: list[int] = []
        for members in self.regions.values():
            if len(members) > SMALL_REGION_MEMBERS_MAX:
                found.append(_choose(members, subject))
            else:
                found += [member for member in members if member != self._own]
        return tuple(found)


def _choose(members: list[int], subject: Subject) -> int:
    return members[xxh3_64_intdigest(subject[1]) % len(members)]
