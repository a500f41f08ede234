"""The reply to KV.RING. It has its own module because compiled modules cannot define structs."""

from __future__ import annotations

import msgspec

from quorate.dynamo.ring.transition import StagedRing


class Placement(msgspec.Struct, frozen=True):
    """What of a bucket's properties decides which regions its requests go to. Unknown ones are passed over."""

    conflicts: str = ""
    every_region: bool = False
    regions: str = ""


class RingReply(StagedRing, frozen=True):
    """A reply to KV.RING."""

    default_n: int = 0
    """The n of buckets without properties; 0 if the node does not report it."""
    defaults: Placement = Placement()
    """With several regions: of buckets that were not set."""
