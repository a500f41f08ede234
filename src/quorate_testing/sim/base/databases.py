"""Moves some of a workload's buckets into Redis's numbered databases."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorate.base.databases import BUCKETS
from quorate_testing.sim.base.random_streams import Streams

DATABASES_SHARE: Final = 0.4


def draw_buckets(streams: Streams, names: Sequence[str]) -> list[str]:
    """Return `names` or, in some seeds, the buckets of as many different databases."""
    rng = streams.stream("databases")
    if not rng.chance(DATABASES_SHARE):
        return list(names)
    return [bucket.decode() for bucket in rng.sample(list(BUCKETS.values()), len(names))]
