"""Founds a test cluster with the server's own code, so that tests get the defaults that users get."""

from functools import lru_cache
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import asdict, replace

from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_14
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import W_EACH_REGION, BucketProperties
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.secrets import ClusterSecret
from quorate.server.cluster.cluster_file import found_cluster
from quorate.server.configuration import NodeConfiguration

SECRET: Final = ClusterSecret("the secret of a test cluster", "5c" * 32)


@lru_cache(maxsize=64)
def new_metadata(
    cluster_id: str,
    members: tuple[Member, ...],
    partitions: int,
    as_redis: bool = False,
    founding_level: int = FEATURE_LEVEL_MAX,
) -> ClusterMetadata:
    """Return the first metadata of a new cluster. A lower `founding_level` gives the defaults of that release."""
    file = found_cluster(cluster_id, members, NodeConfiguration(partitions=partitions, as_redis=as_redis))
    file = replace(
        file,
        secret=SECRET.secret,
        membership_key=SECRET.membership_key,
        feature_level=founding_level,
        pins=file.pins if founding_level >= LEVEL_0_14 else UNSET,
    )
    return file.first_metadata().founded_at(founding_level)


def with_defaults(metadata: ClusterMetadata, **settings: Any) -> ClusterMetadata:
    """Return `metadata` as if an operator had set these defaults for all buckets."""
    buckets = metadata.buckets
    return replace(metadata, buckets=replace(buckets, defaults=replace(buckets.defaults, **settings)))


def settings_of(properties: BucketProperties) -> dict[str, Any]:
    """Return the settings that give a bucket these properties."""
    settings = {name: value for name, value in asdict(properties).items() if value is not UNSET}
    settings.pop("pinned_to", None)
    if settings.pop("every_region", False):
        settings["w"] = W_EACH_REGION
    return settings
