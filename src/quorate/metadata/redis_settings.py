"""The settings of the Redis front ends that the cluster's metadata holds."""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.base.ranges import Text

SENTINEL_NAME = "mymaster"
"""The default of the setting `sentinel_name`."""

ALL_CLASSES: Final = "g$lshzxetd"


class RedisSettings(msgspec.Struct, frozen=True):
    """The settings of the Redis front ends that are the same on all nodes. They are stored with the ring."""

    as_redis: bool = False
    """True if the cluster presents itself as one Redis server, instead of a Redis Cluster."""
    events: Text = ""
    """The letters of `notify-keyspace-events`, with A spelled out."""

    @property
    def shown_events(self) -> str:
        """`events` as CONFIG GET shows them."""
        return self.events.replace(ALL_CLASSES, "A")
