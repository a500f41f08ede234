"""The features that the workload mixes. Each seed enables about half of them, so that unusual pairs of features are
often tested together.
"""

from collections.abc import Iterable
from itertools import combinations
from typing import Final

from quorate_testing.sim.base.random_streams import SeededRng

VALUE_TYPES: Final = ("string", "counter", "hash", "set", "zset", "hyperloglog", "list")
KINDS_OF_BUCKET: Final = ("siblings", "lww", "none")
_SHARES_BY_FEATURE: Final = {
    "reset": 0.8,
    "expire": 0.6,
    "bucket ttl": 0.4,
    "rename": 0.3,
    "multi": 0.4,
    "script": 0.4,
    "range": 0.3,
    "context": 0.4,
    "condition": 0.4,
    "repeat": 0.1,
    "flush": 0.1,
    "race": 0.8,
    "fault": 0.65,
    "regions": 0.25,
    "lost region": 0.4,
    "conversion": 0.3,
    "restore": 0.2,
}
"""The share of seeds that enable each feature. Losing a region is possible only in a seed that has several."""

FEATURES: Final = (*VALUE_TYPES, *KINDS_OF_BUCKET, *_SHARES_BY_FEATURE)


def choose_features(rng: SeededRng, wanted: Iterable[str] = ()) -> frozenset[str]:
    """Return the `wanted` features, or else a random set. It always has at least one type and one kind of bucket."""
    drawn = {name for name, share in _SHARES_BY_FEATURE.items() if rng.chance(share)}
    chosen = set(wanted) or drawn
    if chosen.isdisjoint(VALUE_TYPES):
        chosen.update(rng.sample((*VALUE_TYPES, "string", "counter", "counter", "hash"), 1 + rng.below(4)))
    if chosen.isdisjoint(KINDS_OF_BUCKET):
        chosen.update(rng.sample(KINDS_OF_BUCKET, 1 + rng.below(3)))
    return frozenset(chosen)


def feature_pair_name(one: str, other: str) -> str:
    return " + ".join(sorted((one, other), key=FEATURES.index))


def count_pairs(features_by_key: Iterable[set[str]]) -> dict[str, int]:
    """For each pair of features, the number of keys on which both were used."""
    counts: dict[str, int] = {}
    for features in features_by_key:
        for both in combinations(sorted(features), 2):
            counts[feature_pair_name(*both)] = counts.get(feature_pair_name(*both), 0) + 1
    return dict(sorted(counts.items()))
