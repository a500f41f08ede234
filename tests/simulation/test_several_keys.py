"""Racing overwrites and reads of several always-writable keys in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="several-keys", seconds=4, nodes=4, regions=1)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_every_group_of_keys_shows_one_write_and_every_pipeline_keeps_its_order(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert outcome.operations["winners checked"] > 10 and outcome.operations["reads checked"] > 10
    assert outcome.operations["last writes checked"] > 10 and outcome.operations["reads in order checked"] > 10


@pytest.mark.slow
def test_the_several_keys_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
