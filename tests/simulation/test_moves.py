"""Moves between keys of every kind of bucket, beside readers, in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="moves", seconds=4, nodes=4, regions=1)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_every_read_finds_a_moved_value_in_exactly_one_key(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert all(outcome.operations[name] for name in ("move ok", "transactional reads", "always-writable reads"))


@pytest.mark.slow
def test_the_moves_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
