"""An entry of `record_cache`. It has its own module because a compiled module cannot define a struct."""

import msgspec


class CachedRecord(msgspec.Struct, frozen=True, gc=False):
    """A cached record.

    Unlike a tuple, this struct is skipped by the garbage collector, which saves 11 ms per 50,000 records.
    """

    digest: int
    marker: int
    """The oldest actor id under which this node may write the key."""
    body: bytes
