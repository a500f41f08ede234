"""Estimates of how many keys and bytes each bucket holds: the request, and its pages."""

from __future__ import annotations

from typing import Final

import msgspec

BUCKETS_PER_PAGE_MAX: Final = 1_000


class SizesRequest(msgspec.Struct, frozen=True):
    bucket: bytes = b""
    """Only this one; empty: all."""
    cursor: str = ""
    """Opaque; empty: from the beginning."""
    limit: int = BUCKETS_PER_PAGE_MAX


class BucketSize(msgspec.Struct, frozen=True):
    name: bytes
    keys: int
    """Keys that a read finds. Exact for a small bucket whose replicas agree."""
    size_bytes: int
    """Of one copy of these keys and their records, before compression."""
    expiring: int = 0
    """How many of the keys have a lifetime."""
    mean_ttl_ms: int = 0
    """The time that those have left, on average."""


class SizesPage(msgspec.Struct, frozen=True):
    buckets: list[BucketSize]
    """Those that hold keys, in no useful order. A page may be short or empty, and still have a cursor."""
    cursor: str
    """Where the next page begins; empty: this was the last."""
    complete: bool = True
    """False if no replica of some partition was asked. Its keys are then missing from the figures."""
