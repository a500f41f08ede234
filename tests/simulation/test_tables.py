"""Tables, indexes, streams and change feeds in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="tables", seconds=6)


@pytest.mark.parametrize("seed", tiers([6, 1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_the_table_workload_passes_its_checks(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert outcome.operations["sums checked"] and outcome.operations["feed changes"]
    assert outcome.operations["edits queried"]


@pytest.mark.slow
def test_the_table_workload_is_deterministic() -> None:
    options = SimOptions(workload="tables", seconds=2, nodes=3, regions=1)
    assert run(7, options) == run(7, options)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4, 5], default=1))
@pytest.mark.extended
def test_concurrent_queries_of_tags_miss_no_acknowledged_write(seed: int) -> None:
    outcome = run(seed, SimOptions(workload="tables", seconds=6, features=("tags",)))
    assert outcome.violations == []
    assert outcome.operations["tags queried"]
