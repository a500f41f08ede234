"""Describes the data that a change of bucket properties would destroy."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from math import inf
from typing import Final

from msgspec.structs import replace

from quorate.base.byte_sizes import format_size
from quorate.cli.connections.bucket_sizes import BucketSize, fetch_sizes
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.link import Link
from quorate.cli.connections.undos import fetch_kept, fetch_undos, keys_text, undo_text
from quorate.cli.output.tables import duration_text, names_text, size_text
from quorate.dynamo.ring.buckets import DEFAULTS, EMPTY_SETTINGS, NEW_CLUSTER_UNDO_S, BucketProperties
from quorate.interface.calls.buckets import ListBuckets, ShowBucket, ShowDefaults
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import SizeLimit

_HARMFUL_PROPERTIES: Final = ("ttl", "max_size", "when_full", "undo")


def losses_of(link: Link, clock: ClusterClock, bucket: bytes, changes: Mapping[str, str]) -> list[str]:
    """Describe what `changes` would destroy in a bucket, or as `DEFAULTS`. Raises `CallerError` for a bad value."""
    harmful = {name: text for name, text in changes.items() if name in _HARMFUL_PROPERTIES}
    return list(_PropertyChange(link, clock, bucket, harmful).losses()) if harmful else []


class _PropertyChange:
    """A bucket's properties before and after a change that has yet to be sent."""

    def __init__(self, link: Link, clock: ClusterClock, bucket: bytes, changes: Mapping[str, str]) -> None:
        self._link = link
        self._clock = clock
        self._bucket = bucket
        defaults = link.call(ShowDefaults())
        self._before = link.call(ShowBucket(bucket)) if bucket else defaults
        inherited = defaults if bucket else BucketProperties(undo=NEW_CLUSTER_UNDO_S)
        settings = EMPTY_SETTINGS.changed(changes)
        values = {name: getattr(inherited if getattr(settings, name) is None else settings, name) for name in changes}
        self._after = replace(self._before, **values)
        becomes_cache = self._after.when_full == "evict" and self._before.when_full != "evict"
        if becomes_cache and settings.undo is None and self._before.undo == defaults.undo:
            self._after = replace(self._after, undo=0)

    def losses(self) -> Iterator[str]:
        before = self._before
        after = self._after
        if 0 < (after.ttl or 0) < (before.ttl or inf) and (keys := self._affected_keys("ttl")):
            ttl = duration_text(after.ttl)
            yield f"{keys}: each will expire {ttl} after its next write, unless it has its own TTL"
        if self._bucket != DEFAULTS and after.max_size:
            yield from self._losses_by_limit()
        if 0 <= (after.undo or 0) < (before.undo or 0):
            yield from self._lost_undos(after.undo or 0)

    @cached_property
    def _sizes(self) -> tuple[dict[str, BucketSize], bool]:
        return fetch_sizes(self._link, self._bucket)

    def _affected_keys(self, name: str) -> str:
        """Describe the keys to which a change of the property `name` applies. Empty if there are none."""
        sizes, is_complete = self._sizes
        where = f"bucket '{self._bucket.decode(errors='replace')}'"
        if self._bucket == DEFAULTS:
            own = {
                bucket
                for bucket, one in self._link.call(ListBuckets()).items()
                if getattr(one, name) != getattr(self._before, name)
            }
            sizes = {bucket: size for bucket, size in sizes.items() if bucket not in own}
            where = "buckets that follow the defaults" + (f" ({names_text(sorted(sizes))})" if sizes else "")
        count = sum(size.keys for size in sizes.values())
        return f"{keys_text(count, is_complete)} in {where}" if count or not is_complete else ""

    def _losses_by_limit(self) -> Iterator[str]:
        limit_bytes = self._after.max_size or 0
        evicts = self._after.when_full == "evict"
        starts_evicting = evicts and self._before.when_full != "evict"
        if limit_bytes >= (self._before.max_size or inf) and not starts_evicting:
            return
        sizes, is_complete = self._sizes
        size_bytes = sum(size.size_bytes for size in sizes.values())
        room_bytes = SizeLimit(self._bucket, limit_bytes, NO_EVICTION).eviction_mark_bytes if evicts else limit_bytes
        limit = f"max_size={format_size(limit_bytes)}"
        if size_bytes > room_bytes:
            effect = f"evicts about {1 - room_bytes / size_bytes:.0%} of them" if evicts else "refuses further writes"
            yield f"{self._affected_keys('max_size')}, {size_text(size_bytes)} in all: {limit} {effect}"
        elif evicts and not is_complete:
            yield f"the bucket's size is unknown, so {limit} may evict keys"

    def _lost_undos(self, undo_s: int) -> Iterator[str]:
        if self._bucket == DEFAULTS:
            undos = [
                one for one in fetch_undos(self._link) if one.until_ms - one.at_ms == 1000 * (self._before.undo or 0)
            ]
        else:
            kept = fetch_kept(self._link, self._bucket)
            undos = [kept.undoes] if kept and kept.undoes and kept.returned_keys else []
        for undo in undos:
            if not undo_s or undo.at_ms / 1000 + undo_s <= self._clock.now_s():
                yield f"with undo={undo_s}, the {undo_text(undo)} can no longer be undone"
