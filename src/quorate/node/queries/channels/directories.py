"""Chooses the members at which a subscription is registered.

The choice depends on the members, not on their partitions, so the stages of a plan do not change it.

Where keys are kept together by default, as with `--as-redis`, so is each *family* of channels: those whose names begin
alike, such as `celery-task-meta-*`. Their clients use few nodes, so one message then carries many registrations or
lookups. Sharded channels are always spread.
"""

import re
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.notifications.channels import CHANNEL, PATTERN, Subject
from quorate.metadata.view import NodeView

SMALL_REGION_MEMBERS_MAX: Final = 4
"""In a region of this size, every member is a directory of every channel. That costs about as much as the lookups."""
_FAMILY_BYTES_MAX: Final = 12
_DIGIT: Final = re.compile(rb"\d")


class Directories:
    """The directories of one ring, as the member `own` sees them."""

    def __init__(self, view: NodeView, own: int) -> None:
        ring = view.ring
        self._has_families = view.bucket(DEFAULTS).properties.pin is not None
        self._own = own
        self.regions: dict[str, list[int]] = {}
        for number, region in sorted([(member.number, member.region) for member in ring.members]):
            self.regions.setdefault(region, []).append(number)
        self.id = xxh3_64_intdigest(repr((ring.last_number, self.regions, self._has_families)).encode())
        """Equal on nodes that choose the same directories."""
        self._near = next((members for members in self.regions.values() if own in members), [])
        self._needs_lookups = len(self._near) > SMALL_REGION_MEMBERS_MAX
        self.everywhere = tuple([one.number for one in ring.members if one.number != own or self._needs_lookups])
        """The members that take this node's registrations. That includes this node if others ask it."""

    def to_ask(self, subject: Subject) -> int:
        """The channel's directory in this node's region."""
        return self._choose(self._near, subject) if self._needs_lookups else self._own

    def to_register_at(self, subject: Subject) -> tuple[int, ...]:
        if subject[0] == PATTERN:
            return self.everywhere
        found: list[int] = []
        for members in self.regions.values():
            if len(members) > SMALL_REGION_MEMBERS_MAX:
                found.append(self._choose(members, subject))
            else:
                found += [member for member in members if member != self._own]
        return tuple(found)

    def _choose(self, members: list[int], subject: Subject) -> int:
        kind, name = subject
        if self._has_families and kind == CHANNEL:
            name = _DIGIT.split(name[:_FAMILY_BYTES_MAX], 1)[0]
        return members[xxh3_64_intdigest(name) % len(members)]
