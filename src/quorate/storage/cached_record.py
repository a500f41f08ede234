"""An entry of `record_cache`. It has its own module because a compiled module cannot define a struct."""

from __future__ import annotations

import msgspec


class CachedRecord(msgspec.Struct, frozen=True, gc=False):
    """A cached record. It is a struct so that Python's garbage collector skips it; tuples cost 11 ms per 50,000."""

    digest: int
    marker: int
    body: bytes
