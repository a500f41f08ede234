"""An entry of `record_cache`. It has its own module because a compiled module cannot define a struct."""

from __future__ import annotations

import msgspec


class CachedRecord(msgspec.Struct, frozen=True, gc=False):
    """A struct, because the garbage collector does not track it. With tuples, it pauses 11 ms per 50,000 new
    entries."""

    digest: int
    marker: int
    body: bytes
