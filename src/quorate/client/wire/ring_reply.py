"""The ring as a node tells its clients. A file of its own, since an extension module carries no structs."""

from __future__ import annotations

import msgspec

from quorate.core.ring.transition import StagedRing


class Placement(msgspec.Struct, frozen=True):
    """What of a bucket's properties decides which regions its requests go to. Unknown ones are passed over."""

    conflicts: str = ""
    every_region: bool = False
    regions: str = ""


class RingReply(StagedRing, frozen=True):
    """A reply to KV.RING."""

    default_n: int = 0
    """Replicas of a key whose bucket was not set; 0: the node does not say."""
    defaults: Placement = Placement()
    """With several regions: of buckets that were not set."""
