"""Describes what a limit on size would lose, and the limits that an import or a restore may exceed."""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import click

from quorate.base.errors import CallerError, QuorateError
from quorate.base.plain_text import printable
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.undos import fetch_undos
from quorate.cli.output.tables import size_text
from quorate.dynamo.ring.buckets import USE_DEFAULT
from quorate.interface.calls.buckets import ListBuckets, ListSizes, ShowDefaults
from quorate.interface.undo import undo_text
from quorate.metadata.redis_settings import NO_EVICTION, RedisSettings, describe_excess
from quorate.metadata.size_limits import is_in_database

_PLAUSIBLE_LIMIT_BYTES_MIN: Final = 10_000


class _Room(NamedTuple):
    limit: str
    size_bytes: int
    evicts: bool


def check_max_size(bucket: bytes, text: str) -> None:
    """Raise `CallerError` for a `max_size` that is valid, but would not limit the bucket as its operator expects."""
    if text.isdecimal() and 0 < float(text) < _PLAUSIBLE_LIMIT_BYTES_MIN:
        raise CallerError(f"max_size={text} is only {text} bytes. Add a unit, as in max_size={text}MB or {text}B")
    if bucket.endswith(b"*") and text not in ("0", USE_DEFAULT):
        raise CallerError("* is no wildcard here. Set max_size for each bucket, or use `quorate maxmemory`")


def losses_by_maxmemory(link: Link, maxmemory: int, policy: str) -> Iterator[str]:
    """Describe what this limit would do to the keys that the cluster holds."""
    if not maxmemory:
        return
    sizes, is_complete = fetch_sizes(link)
    counted = [size for name, size in sizes.items() if is_in_database(name.encode())]
    keys = sum(size.keys for size in counted)
    if excess := describe_excess(maxmemory, policy, keys, sum(size.size_bytes for size in counted)):
        yield excess
    elif not is_complete:
        yield f"some partitions could not be counted, so the data may exceed {maxmemory:,} bytes"
    elif maxmemory < _PLAUSIBLE_LIMIT_BYTES_MIN:
        yield f"the limit is only {maxmemory} bytes. Add a unit, as in {maxmemory}mb"
    if RedisSettings(maxmemory=maxmemory, maxmemory_policy=policy).evicts_any_key:
        yield from _undos_lost_to_eviction(link)


def _undos_lost_to_eviction(link: Link) -> Iterator[str]:
    undos = [one for one in fetch_undos(link) if any(is_in_database(name.encode()) for name in one.buckets)]
    if undos and link.call(ShowDefaults()).undo:
        yield (
            "buckets that evict get undo=0, unless they set their own. That prunes the keys that they keep, as from "
            f"the {undo_text(undos[0])}"
        )


def warn_about_limits(cluster: Cluster, buckets: Collection[bytes] = (), size_bytes: int = 0) -> None:
    """Print the limits on `buckets` (default: all) that have no room for `size_bytes`, which is 0 if unknown.

    It cannot refuse, because the new keys may replace existing ones.
    """
    # The command itself reports any problem with the cluster.
    with suppress(QuorateError), cluster.link() as link:
        for room in _fetch_rooms(link, buckets):
            if not 0 < size_bytes <= room.size_bytes:
                text = f"warning: {room.limit} leaves room for {size_text(max(0, room.size_bytes))}"
                needed = f", and the data has about {size_text(size_bytes)}" if size_bytes else ""
                effect = "keys are evicted" if room.evicts else "writes are refused"
                click.echo(printable(f"{text}{needed}. Beyond that, {effect}"), err=True)


def _fetch_rooms(link: Link, buckets: Collection[bytes]) -> Iterator[_Room]:
    for name, properties in link.call(ListBuckets()).items():
        if properties.max_size and (not buckets or name.encode() in buckets):
            used = sum([one.bytes for one in link.call(ListSizes(name.encode())).buckets])
            evicts = properties.when_full == "evict"
            yield _Room(f"the max_size of bucket {name}", properties.max_size - used, evicts)
    info = dict(line.split(":", 1) for line in link.command("INFO", "memory").decode().splitlines() if ":" in line)
    if (limit := int(info.get("maxmemory", 0))) and (not buckets or any(map(is_in_database, buckets))):
        yield _Room("maxmemory", limit - int(info["used_memory"]), info["maxmemory_policy"] != NO_EVICTION)
