"""On fixed seeds, each `conflicts=none` key is a linearizable register under every fault."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.cluster.cluster import add_counts
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(seconds=10, clients=1, keys=1, cold_keys=2, register_clients=5)
"""All kinds of faults, with almost no load apart from the register clients."""
FIRST_SEED = 2_000_000


@pytest.mark.parametrize("offsets", tiers([range(1), range(1, 10), range(10, 20), range(20, 30)], default=1), ids=str)
@pytest.mark.extended
def test_conflicts_none_keys_are_linearizable(offsets: range) -> None:
    reached: dict[str, int] = {}
    for seed in [FIRST_SEED + offset for offset in offsets]:
        outcome = run(seed, OPTIONS)
        assert outcome.violations == [], replay_command(seed, OPTIONS)
        add_counts(reached, outcome.reached)
    keys, unknown = (reached[f"keys without conflicts: {verdict}"] for verdict in ("linearizable", "unknown"))
    assert keys > 20 * len(offsets) and unknown < 0.01 * keys
