"""An entry of `record_cache`. It has its own module because a compiled module cannot define a struct."""

from __future__ import annotations

import msgspec


class CachedRecord(msgspec.Struct, frozen=True, gc=False):
    """A cached record. Python's garbage collector ignores structs; tuples cost it 11 ms per 50,000 new entries."""

    digest: int
    marker: int
    body: bytes
