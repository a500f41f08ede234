"""The reply to KV.RING. It has its own module because compiled modules cannot define structs."""

from __future__ import annotations

import msgspec

from quorate.dynamo.ring.transition import StagedRing


class Placement(msgspec.Struct, frozen=True):
    """The properties of a bucket that decide where its requests go. Other properties are ignored."""

    n: int = 0
    conflicts: str = ""
    every_region: bool = False
    regions: str = ""
    pinned_to: int | None = None


class RingReply(StagedRing, frozen=True):
    default_n: int = 0
    """The n of buckets without properties; 0 if the node does not report it."""
    defaults: Placement = Placement()
    """The placement of buckets without properties, if they are pinned or the cluster has several regions."""
