"""Describes the data that a change of bucket properties would destroy."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from msgspec.structs import replace

from quorate.base.byte_sizes import format_size
from quorate.base.plain_text import duration_text, keys_text, names_text, size_text
from quorate.dynamo.ring.buckets import DEFAULTS, EMPTY_SETTINGS, NEW_CLUSTER_UNDO_S, BucketProperties
from quorate.interface.calls.buckets import ListBuckets, ListUndos, ShowBucket, ShowDefaults
from quorate.interface.previews.stakes import Stake
from quorate.interface.previews.stored_keys import Ask, read_kept, read_sizes
from quorate.interface.undo import undo_text
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import SizeLimit

_HARMFUL_PROPERTIES: Final = ("ttl", "max_size", "when_full", "undo")


async def property_stakes(
    ask: Ask, bucket: bytes, changes: Mapping[str, str], now_s: Callable[[], float]
) -> list[Stake]:
    """Describe what `changes` would destroy in a bucket, or as `DEFAULTS`. Raises `CallerError` for a bad value."""
    harmful = {name: text for name, text in changes.items() if name in _HARMFUL_PROPERTIES}
    if not harmful:
        return []
    defaults = await ask(ShowDefaults())
    before = await ask(ShowBucket(bucket)) if bucket else defaults
    inherited = defaults if bucket else BucketProperties(undo=NEW_CLUSTER_UNDO_S)
    settings = EMPTY_SETTINGS.changed(harmful)
    values = {name: getattr(inherited if getattr(settings, name) is None else settings, name) for name in harmful}
    after = replace(before, **values)
    becomes_cache = after.when_full == "evict" and before.when_full != "evict"
    if becomes_cache and settings.undo is None and before.undo == defaults.undo:
        after = replace(after, undo=0)
    change = _PropertyChange(ask, bucket, before, after)
    return [*await change.stakes_of_ttl(), *await change.stakes_of_limit(), *await change.stakes_of_undo(now_s)]


class _PropertyChange:
    """A bucket's properties before and after a change that has yet to be made."""

    def __init__(self, ask: Ask, bucket: bytes, before: BucketProperties, after: BucketProperties) -> None:
        self._ask = ask
        self._bucket = bucket
        self._before = before
        self._after = after
        self._label = f"bucket '{bucket.decode(errors='replace')}'"

    async def stakes_of_ttl(self) -> list[Stake]:
        ttl_s = self._after.ttl
        if not 0 < ttl_s < (self._before.ttl or inf):
            return []
        sizes, is_complete = await read_sizes(self._ask, self._bucket)
        where = self._label
        if self._bucket == DEFAULTS:
            own = {name for name, one in (await self._ask(ListBuckets())).items() if one.ttl != self._before.ttl}
            sizes = {name: size for name, size in sizes.items() if name not in own}
            where = "buckets that follow the defaults" + (f" ({names_text(sorted(sizes))})" if sizes else "")
        keys = sum(size.keys for size in sizes.values())
        if is_complete and not keys:
            return []
        effect = f"each will expire {duration_text(ttl_s)} after its next write, unless it has its own TTL"
        return [Stake(f"{keys_text(keys, is_complete)} in {where}: {effect}", (self._bucket, effect))]

    async def stakes_of_limit(self) -> list[Stake]:
        limit_bytes = self._after.max_size
        evicts = self._after.when_full == "evict"
        starts_evicting = evicts and self._before.when_full != "evict"
        if self._bucket == DEFAULTS or not limit_bytes:
            return []
        if limit_bytes >= (self._before.max_size or inf) and not starts_evicting:
            return []
        sizes, is_complete = await read_sizes(self._ask, self._bucket)
        size_bytes = sum(size.size_bytes for size in sizes.values())
        room_bytes = SizeLimit(self._bucket, limit_bytes, NO_EVICTION).eviction_mark_bytes if evicts else limit_bytes
        limit = f"max_size={format_size(limit_bytes)}"
        if size_bytes > room_bytes:
            keys = sum(size.keys for size in sizes.values())
            effect = f"evicts about {1 - room_bytes / size_bytes:.0%} of them" if evicts else "refuses further writes"
            text = f"{keys_text(keys, is_complete)} in {self._label}, {size_text(size_bytes)} in all: {limit} {effect}"
            return [Stake(text, (self._bucket, limit, evicts), keys if evicts else 0)]
        return [Stake(f"the bucket's size is unknown, so {limit} may evict keys")] if evicts and not is_complete else []

    async def stakes_of_undo(self, now_s: Callable[[], float]) -> list[Stake]:
        undo_s = self._after.undo or 0
        before_s = self._before.undo or 0
        if not 0 <= undo_s < before_s:
            return []
        if self._bucket == DEFAULTS:
            undos = [one for one in (await self._ask(ListUndos())).undo if one.until_ms - one.at_ms == 1000 * before_s]
        else:
            kept = await read_kept(self._ask, self._bucket)
            undos = [kept.undoes] if kept and kept.undoes and kept.returned_keys else []
        return [
            Stake(f"with undo={undo_s}, the {undo_text(undo)} can no longer be undone")
            for undo in undos
            if not undo_s or undo.at_ms / 1000 + undo_s <= now_s()
        ]
