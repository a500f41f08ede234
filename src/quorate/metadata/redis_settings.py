"""The Redis settings that apply to the whole cluster, and are therefore stored in its metadata."""

from typing import Final

import msgspec

from quorate.base.byte_sizes import REDIS_UNITS, format_size
from quorate.base.ranges import Count, Text

SENTINEL_NAME = "mymaster"
"""The default of the setting `sentinel_name`."""

ALL_EVENT_CLASSES: Final = "g$lshzxetd"
NO_EVICTION: Final = "noeviction"
EVICT_NOW: Final = "evict-now"
"""The option with which one CONFIG SET accepts that its new limit evicts stored keys."""
POLICIES: Final = (
    NO_EVICTION,
    *[f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lru", "lfu", "random")],
    "volatile-ttl",
)


class RedisSettings(msgspec.Struct, frozen=True):
    """The settings of the Redis front ends that are the same on all nodes. They are stored with the ring."""

    as_redis: bool = False
    """True if the cluster presents itself as one Redis server, instead of a Redis Cluster."""
    events: Text = ""
    """The value of `notify-keyspace-events`, with the alias `A` expanded to the event classes that it stands for."""
    maxmemory: Count | msgspec.UnsetType = msgspec.UNSET
    """The most bytes that one copy of all databases may take (`metadata.size_limits`)."""
    maxmemory_policy: Text | msgspec.UnsetType = msgspec.UNSET
    """One of `POLICIES`. Unset for `NO_EVICTION`."""

    @property
    def policy(self) -> str:
        return self.maxmemory_policy or NO_EVICTION

    @property
    def evicts_any_key(self) -> bool:
        """True if the databases are a cache. Under a `volatile-` policy, they also hold data that must stay."""
        return bool(self.maxmemory) and self.policy.startswith("allkeys-")

    def may_evict_more_than(self, other: RedisSettings) -> bool:
        """True if these settings may evict a key that `other` keeps."""
        if not self.maxmemory or self.policy == NO_EVICTION:
            return False
        if not other.maxmemory or other.policy == NO_EVICTION:
            return True
        return self.maxmemory < other.maxmemory or (self.evicts_any_key and not other.evicts_any_key)

    @property
    def shown_events(self) -> str:
        """`events` as CONFIG GET shows it, with the full set of event classes abbreviated to `A`."""
        return self.events.replace(ALL_EVENT_CLASSES, "A")


def describe_excess(maxmemory: int, policy: str, keys: int, used_bytes: int) -> str:
    """Describe what this limit does to databases of this size. Empty if they fit."""
    if not 0 < maxmemory < used_bytes:
        return ""
    share = f"{1 - maxmemory / used_bytes:.0%} of the data"
    if policy == NO_EVICTION:
        effect = "writes will be refused"
    elif policy.startswith("volatile-"):
        effect = f"{policy} will evict keys with a TTL, up to {share}, and then writes will be refused"
    else:
        effect = f"{policy} will evict {share}"
    return (
        f"maxmemory={format_size(maxmemory, REDIS_UNITS)} is {maxmemory:,} bytes, but the Redis databases hold "
        f"{used_bytes:,} bytes in {keys:,} keys: {effect}"
    )
