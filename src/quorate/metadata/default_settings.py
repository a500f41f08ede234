"""The defaults that a cluster stores for its buckets unless an operator chooses others, and how old clusters get them.

A property that the ring does not set keeps its first meaning for ever (`BucketProperties`), so all releases read a
stored ring or a backup alike. A release therefore changes a default by storing it: in the first ring of a new cluster,
and in the ring that migrates an older one, or raises its feature level.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.feature_level import LEVEL_0_14, LEVEL_0_17
from quorate.dynamo.ring.buckets import EMPTY_SETTINGS, NEW_CLUSTER_UNDO_S, BucketSettings, BucketTable
from quorate.metadata.contents import ClusterMetadata

_PRESETS_0_17: Final = BucketSettings(durability="fsync", undo=NEW_CLUSTER_UNDO_S)


def founding_presets(level: int, as_redis: bool) -> BucketSettings:
    """Return the defaults that every cluster stores if it is created at `level`.

    The result for a released level must never change, because each founder encodes the first ring itself.
    """
    if level >= LEVEL_0_17:
        return _PRESETS_0_17
    if level >= LEVEL_0_14:
        return BucketSettings(undo=NEW_CLUSTER_UNDO_S, read_lease=as_redis or None)
    return EMPTY_SETTINGS


def presets_of(metadata: ClusterMetadata) -> BucketSettings:
    """Return the values to which the word `default` resets the cluster's defaults."""
    return founding_presets(metadata.level, as_redis=False)


def safer_defaults(metadata: ClusterMetadata) -> dict[str, str]:
    """Return the changes to the cluster's defaults that come with `LEVEL_0_17`, as text by property name."""
    if metadata.level >= LEVEL_0_17:
        return {}
    defaults = metadata.buckets.defaults
    changes = {}
    if defaults.durability is None:
        changes["durability"] = "fsync"
    if _has_preset_lease(metadata):
        changes["read_lease"] = "false"
    if defaults.undo is None:
        changes["undo"] = str(NEW_CLUSTER_UNDO_S)
    return changes


def raised_to(metadata: ClusterMetadata, level: int) -> ClusterMetadata:
    """Return the next metadata, at `level` or above, with the defaults that come with that level."""
    buckets = replace(metadata.buckets, defaults=metadata.buckets.defaults.changed(safer_defaults(metadata)))
    return replace(metadata.next_version(), buckets=buckets).at_level(max(level, metadata.level))


def buckets_to_restore(metadata: ClusterMetadata) -> BucketTable:
    """Return the settings of a backed-up cluster, without a `read_lease` that its operator may not have chosen."""
    buckets = metadata.buckets
    if not _has_preset_lease(metadata):
        return buckets
    return replace(buckets, defaults=replace(buckets.defaults, read_lease=None))


def _has_preset_lease(metadata: ClusterMetadata) -> bool:
    """True if the defaults have `read_lease=true`, and `--as-redis` may have stored it instead of an operator."""
    defaults = metadata.buckets.defaults
    is_from_release_with_preset = (metadata.founding_level or 0) >= LEVEL_0_14 and metadata.level < LEVEL_0_17
    # `CONFIG SET` can turn `as_redis` off, and a restore copies the defaults, so the placement counts as evidence too.
    may_be_as_redis = metadata.redis.as_redis or defaults.placement == "together"
    return defaults.read_lease is True and is_from_release_with_preset and may_be_as_redis
