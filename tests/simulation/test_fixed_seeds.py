"""Runs two hundred fixed seeds, and fifty that change with `SAMPLE_SEED`.

The fixed seeds distinguish a regression from bad luck. The changing seeds add coverage over time. The nightly run sets
another `SAMPLE_SEED` each time. A seed that fails belongs in `pinned.py`.
"""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.tiers import tiers
from tests.support.project.sampling import exploring_seed

FIRST_FIXED_SEED = 1_000_000
FIXED_SEED_COUNT = 200
NEW_SEED_COUNT = 50
NEW_SEEDS_PER_TEST = 5
OPTIONS = SimOptions(seconds=12)


@pytest.mark.parametrize("seed", tiers(range(FIRST_FIXED_SEED, FIRST_FIXED_SEED + FIXED_SEED_COUNT), default=2))
def test_simulations_with_fixed_seeds_find_no_violation(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == [], replay_command(seed, OPTIONS)
    assert outcome.operations.get("put ok", 0) > 5, "the clients got something done"


@pytest.mark.slow
@pytest.mark.parametrize("part", range(NEW_SEED_COUNT // NEW_SEEDS_PER_TEST))
def test_simulations_with_new_seeds_find_no_violation(part: int) -> None:
    first = exploring_seed() + part * NEW_SEEDS_PER_TEST
    for seed in range(first, first + NEW_SEEDS_PER_TEST):
        outcome = run(seed, OPTIONS)
        assert outcome.violations == [], replay_command(seed, OPTIONS)
