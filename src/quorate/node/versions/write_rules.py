"""What a write has to know of its bucket and its cluster, and how long it expects other nodes' writes to take."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.node.peers.lost_contacts import Loss

EXPIRED_KEPT_MS: Final = 600_000
"""How long an expired generation stays beside the next one while all replicas are reachable. That is the time for a
longer lifetime to arrive."""
SUPERSEDED_KEPT_MS: Final = 10_000
"""The same for a generation whose successor has expired too. It is the time limit of a write to another region."""
NOTICED_WITHIN_MS: Final = 3_000
"""The time in which a node notices that a replica in its region is cut off."""


class Rules:
    __slots__ = (
        "apart_since_ms",
        "contact_changed_ms",
        "has_other_regions",
        "last_write_wins",
        "linear",
        "losses",
        "lost_contact_ms",
        "misses_member",
        "ttl_ms",
    )

    def __init__(self, ttl_ms: int = 0, linear: bool = False, apart_since_ms: int = 0) -> None:
        self.ttl_ms = ttl_ms
        self.linear = linear
        """Nothing is concurrent: the bucket has `conflicts=none`."""
        self.last_write_wins = False
        self.apart_since_ms = apart_since_ms
        """Since when (Unix milliseconds) a replica is out of touch, and may know a longer lifetime; 0: none is."""
        self.misses_member = False
        """Some member is unreachable, which need not be a replica of the key."""
        self.has_other_regions = False
        """The key has replicas there, so an acknowledged change of its lifetime may still be under way."""
        self.contact_changed_ms = 0
        """When (Unix milliseconds) the coordinator last gained or lost contact with a member."""
        self.lost_contact_ms = 0
        """When it last lost contact with one."""
        self.losses: Callable[[], list[Loss]] = list
        """Of contact with the key's replicas. Few writes need them."""

    @property
    def under_way_ms(self) -> int:
        """How long after another node's write this one has either received it, or lost contact with a replica."""
        return SUPERSEDED_KEPT_MS if self.has_other_regions else NOTICED_WITHIN_MS

    @property
    def known_until_ms(self) -> int:
        """Until when (Unix milliseconds) a replica that is out of touch may have received writes; 0: none is."""
        return max(self.apart_since_ms, self.lost_contact_ms) if self.apart_since_ms else 0

    def in_touch_ms(self, now_ms: int) -> int | None:
        """For how long all replicas have been reachable. None: one may be cut off."""
        return None if self.apart_since_ms else now_ms - self.contact_changed_ms


HEALTHY: Final = Rules()
"""Of one region whose replicas are all reachable. Do not change it."""
