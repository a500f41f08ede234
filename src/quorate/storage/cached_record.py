"""An entry of `record_cache`. It is apart because a compiled module cannot define a struct."""

from __future__ import annotations

import msgspec


class CachedRecord(msgspec.Struct, frozen=True, gc=False):
    """Unlike a tuple, it is invisible to the garbage collector, which would stop the node for 11 ms for every 50,000
    entries that were written since its last run."""

    digest: int
    marker: int
    body: bytes
