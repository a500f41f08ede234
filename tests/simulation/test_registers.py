"""Buckets without conflicts, by fixed seeds: each key is one linearizable register, whatever happens to the cluster."""

from __future__ import annotations

import pytest

from quorate_testing.sim.cluster import add_counts
from quorate_testing.sim.options import SimOptions
from quorate_testing.sim.replay import replay_command
from quorate_testing.sim.run import run
from tests.sampling import sampled

OPTIONS = SimOptions(seconds=10, clients=1, keys=1, cold_keys=2, register_clients=5)
"""With all kinds of faults, and hardly any load but this."""
FIRST_SEED = 2_000_000
SEEDS = 30
SEEDS_PER_TEST = 10


@pytest.mark.parametrize("part", sampled(range(SEEDS // SEEDS_PER_TEST), every=3))
def test_keys_are_linearizable(part: int) -> None:
    reached: dict[str, int] = {}
    first = FIRST_SEED + part * SEEDS_PER_TEST
    for seed in range(first, first + SEEDS_PER_TEST):
        outcome = run(seed, OPTIONS)
        assert outcome.violations == [], replay_command(seed, OPTIONS)
        add_counts(reached, outcome.reached)
    keys, unknown = (reached[f"keys without conflicts: {verdict}"] for verdict in ("linearizable", "unknown"))
    assert keys > 20 * SEEDS_PER_TEST and unknown < 0.01 * keys
