"""The limits on size that a ring sets: each bucket's `max_size`, and `maxmemory` for all Redis databases together."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.base.byte_sizes import REDIS_UNITS, format_size
from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.plain_text import printable, quote_operands
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.table_names import is_dynamodb_bucket

ALL_DATABASES: Final = b":"
"""The name of the limit `maxmemory`. No bucket has it."""
_BUCKET_POLICY: Final = "allkeys-ttl"
"""The policy of `when_full=evict`, which Redis lacks."""
_BUCKET_EVICTION_SHARE: Final = 0.9


class SizeLimit(NamedTuple):
    name: bytes
    """A bucket, or `ALL_DATABASES`."""
    size_bytes: int
    policy: str

    @property
    def evicts_only_expiring(self) -> bool:
        return self.policy.startswith("volatile-")

    @property
    def evicts_by_expiry(self) -> bool:
        return self.policy.endswith("-ttl")

    @property
    def eviction_mark_bytes(self) -> int:
        """Keys are evicted only above this size. As in Redis, all of `maxmemory` may be used, even for locks."""
        return self.size_bytes if self.name == ALL_DATABASES else int(_BUCKET_EVICTION_SHARE * self.size_bytes)

    def counted(self, buckets: Mapping[bytes, object]) -> list[bytes]:
        """Those of `buckets` whose sizes count towards this limit."""
        if self.name == ALL_DATABASES:
            return list(filter(is_in_database, buckets))
        return [self.name] if self.name in buckets else []

    def may_evict_from(self, bucket: bytes, properties: BucketProperties) -> bool:
        """`maxmemory` spares the buckets that an operator has set to refuse writes."""
        if self.policy == NO_EVICTION or properties.read_only or properties.when_full == "refuse":
            return False
        return is_in_database(bucket) if self.name == ALL_DATABASES else bucket == self.name

    def full_message(self) -> str:
        if self.name == ALL_DATABASES:  # Libraries look for Redis's words.
            return (
                "command not allowed when used memory > 'maxmemory'. The Redis databases have reached "
                f"{format_size(self.size_bytes, REDIS_UNITS)}. Delete keys, or raise the limit: quorate maxmemory SIZE"
            )
        return (
            f"bucket '{printable(self.name)}' is full: its max_size is {format_size(self.size_bytes)}. Delete keys, or "
            f"raise the limit: quorate bucket set {quote_operands(self.name)} max_size=SIZE"
        )


def is_in_database(bucket: bytes) -> bool:
    """True if `maxmemory` covers the bucket. Tables and libraries of functions are exempt."""
    return bucket != FUNCTIONS_BUCKET and not is_dynamodb_bucket(bucket)


def limit_names(bucket: bytes) -> tuple[bytes, ...]:
    """The names of the limits that cover a bucket, if they are set."""
    return (bucket, ALL_DATABASES) if bucket != ALL_DATABASES and is_in_database(bucket) else (bucket,)


def size_limits(metadata: ClusterMetadata) -> list[SizeLimit]:
    found = [
        SizeLimit(name, one.max_size, _BUCKET_POLICY if one.when_full == "evict" else NO_EVICTION)
        for name, one in metadata.buckets.buckets.items()
        if one.max_size
    ]
    redis = metadata.redis
    if redis.maxmemory:
        found.append(SizeLimit(ALL_DATABASES, redis.maxmemory, redis.policy))
    return found
