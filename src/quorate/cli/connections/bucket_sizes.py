"""Fetches how much the buckets hold, for commands that announce what they would destroy."""

from collections.abc import Iterator

from quorate.base.plain_text import keys_text
from quorate.cli.connections.link import Link
from quorate.cli.connections.previews import read_over
from quorate.cli.connections.undos import fetch_kept
from quorate.interface.previews.rollbacks import undone_text
from quorate.interface.previews.stored_keys import BucketSize, read_sizes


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
        what = undone_text(kept)
        subject = f"bucket '{bucket.decode(errors='replace')}'" if bucket else "the cluster"
        yield (
            f"{subject} keeps {keys_text(kept.returned_keys, kept.complete)} from before {what}. Afterwards, "
            "`quorate bucket rollback` can no longer bring them back"
        )


def fetch_sizes(link: Link, bucket: bytes = b"") -> tuple[dict[str, BucketSize], bool]:
    """Return the size of each bucket that has keys, or only of `bucket`, and whether all partitions were counted."""
    return read_over(link, read_sizes, bucket)
