"""Moves some of a workload's buckets into Redis's numbered databases."""

from collections.abc import Sequence
from typing import Final

from quorate.base.databases import BUCKETS
from quorate_testing.sim.base.random_streams import Streams

DATABASES_SHARE: Final = 0.4


def draw_databases(streams: Streams, count: int) -> list[bytes]:
    """Return the buckets of `count` different databases in some seeds, and none in the others."""
    rng = streams.stream("databases")
    return rng.sample(list(BUCKETS.values()), count) if rng.chance(DATABASES_SHARE) else []


def draw_buckets(streams: Streams, names: Sequence[str]) -> list[str]:
    """Return `names` or, in some seeds, the buckets of as many databases."""
    return [bucket.decode() for bucket in draw_databases(streams, len(names))] or list(names)
