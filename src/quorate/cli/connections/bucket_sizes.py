"""Fetches how much the buckets hold, for commands that announce what they would destroy."""

from __future__ import annotations

from typing import NamedTuple

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import Link


class BucketSize(NamedTuple):
    keys: int
    size_bytes: int


def fetch_sizes(link: Link, bucket: bytes = b"") -> tuple[dict[str, BucketSize], bool]:
    """Return the size of each bucket that has keys, or only of `bucket`, and whether all partitions were counted."""
    sizes: dict[str, BucketSize] = {}
    options: list[bytes | str] = ["BUCKET", bucket] if bucket else []
    is_complete = True
    while True:
        try:
            page = link.document("KV.SIZES", *options)
        except (CallerError, Unavailable):
            return sizes, False
        sizes |= {one["bucket"]: BucketSize(one["keys"], one["bytes"]) for one in page["buckets"] if one["keys"]}
        is_complete &= page["complete"]
        if bucket or page["cursor"] is None:
            return sizes, is_complete
        options = ["CURSOR", page["cursor"]]
