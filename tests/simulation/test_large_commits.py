"""The transactions workload, with limits so low that its few keys are committed and applied in steps."""

import pytest

from quorate.net.waits import pause
from quorate.node.consistent.groups import commits
from quorate.node.consistent.transactions import one_round
from quorate.node.consistent.transactions.program_batches import ProgramBatches
from quorate.replica.consensus import tail, tail_store
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run

pytestmark = [pytest.mark.slow, pytest.mark.sources]


@pytest.fixture(autouse=True)
def every_commit_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProgramBatches, "group_for", lambda self, keys: ())
    monkeypatch.setattr(one_round, "_fits_one_step", lambda request: False)
    monkeypatch.setattr(one_round, "_LARGE_KEYS_MIN", 2)
    monkeypatch.setattr(commits, "CHANGES_PER_STEP_MAX", 2)
    monkeypatch.setattr(commits, "pause", lambda ports, delay_ms: pause(ports, 1))
    monkeypatch.setattr(tail, "LARGE_ENTRY_KEYS", 1)
    monkeypatch.setattr(tail_store, "_RECORDS_PER_STEP", 1)


@pytest.mark.parametrize("faults", [SimOptions().faults, ("failover", "pause", "power")], ids=["all", "failovers"])
def test_commits_in_steps_are_serializable_under_faults(faults: tuple[str, ...]) -> None:
    options = SimOptions(workload="transactions", nodes=3, regions=1, seconds=12, faults=faults)
    outcomes = [run(seed, options) for seed in range(1, 13)]
    assert {outcome.seed: outcome.violations for outcome in outcomes if not outcome.ok} == {}
    assert sum(outcome.reached.get("large_commits", 0) for outcome in outcomes) > 20
