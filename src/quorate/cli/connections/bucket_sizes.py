"""Fetches how much the buckets hold, for commands that announce what they would destroy."""

from collections.abc import Iterator
from typing import NamedTuple

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.connections.undos import fetch_kept, keys_text, undo_text
from quorate.cli.output.tables import size_text
from quorate.interface.calls.buckets import ListSizes


class BucketSize(NamedTuple):
    keys: int
    size_bytes: int

    def __str__(self) -> str:
        return f"{keys_text(self.keys)} ({size_text(self.size_bytes)})"


def losses_in_bucket(link: Link, bucket: bytes, effect: str) -> Iterator[str]:
    """Describe what a swap of `bucket` replaces, followed by `effect`, and what it drops."""
    sizes, is_complete = fetch_sizes(link, bucket)
    name = bucket.decode(errors="replace")
    if name in sizes:
        yield f"bucket '{name}' has {sizes[name]}. {effect}"
    elif not is_complete:
        yield f"bucket '{name}' could not be counted, and may have keys. {effect}"
    yield from losses_of_kept_keys(link, bucket)


def losses_of_kept_keys(link: Link, bucket: bytes) -> Iterator[str]:
    """A bucket keeps one earlier version, so a swap drops the one that it has. The empty name stands for all."""
    kept = fetch_kept(link, bucket)
    if kept and kept.returned_keys:
        what = f"the {undo_text(kept.undoes)}" if kept.undoes else "the last load or restore"
        subject = f"bucket '{bucket.decode(errors='replace')}'" if bucket else "the cluster"
        yield (
            f"{subject} keeps {keys_text(kept.returned_keys, kept.complete)} from before {what}. Afterwards, "
            "`quorate bucket rollback` can no longer bring them back"
        )


def fetch_sizes(link: Link, bucket: bytes = b"") -> tuple[dict[str, BucketSize], bool]:
    """Return the size of each bucket that has keys, or only of `bucket`, and whether all partitions were counted."""
    sizes: dict[str, BucketSize] = {}
    call = ListSizes(bucket)
    is_complete = True
    while True:
        try:
            page = link.call(call)
        except CallerError, Unavailable:
            return sizes, False
        sizes |= {one.bucket: BucketSize(one.keys, one.bytes) for one in page.buckets if one.keys}
        is_complete &= page.complete
        if bucket or page.cursor is None:
            return sizes, is_complete
        call = ListSizes(cursor=page.cursor.encode())
