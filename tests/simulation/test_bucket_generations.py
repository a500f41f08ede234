"""The buckets workload, and its model."""

import pytest

from quorate_testing.sim.base.fault_kinds import HOST_KINDS, KINDS
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.bucket_generations.model import LivePeriod, Model, Read, Write
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers


@pytest.mark.parametrize("seed", tiers([1, 2, 3], default=1))
@pytest.mark.extended
def test_reads_see_one_generation_of_a_bucket_under_faults(seed: int) -> None:
    outcome = run(seed, SimOptions(workload="buckets", seconds=12))
    assert outcome.violations == [] and outcome.operations["get ok"] > 100 and outcome.operations["flush undone"]


@pytest.mark.extended
def test_a_late_reply_does_not_end_the_live_bucket_generation() -> None:
    """With this seed, a retry of the first round's delete is answered while the second round's swap is undecided."""
    options = SimOptions(workload="buckets", seconds=6, slow_reads=True, faults=(*KINDS, *HOST_KINDS))
    assert run(4200284, options).violations == []


@pytest.mark.parametrize(
    ("values", "at_us", "explained"),
    [
        ([b"old"], 15, True),
        ([], 15, True),
        ([b"old"], 25, False),
        ([], 5, False),
        ([b"old"], 45, True),
        ([], 45, False),
    ],
)
def test_the_model_allows_a_value_only_while_its_bucket_generation_is_live(
    values: list[bytes], at_us: int, explained: bool
) -> None:
    periods = [LivePeriod(0, 0, 20), LivePeriod(1, 10, 40), LivePeriod(0, 30)]
    model = Model(periods, [Write(b"k", b"old", 1, 2)], [Read(b"k", values, at_us, at_us)])
    assert (not model.unexplained_reads()) == explained
