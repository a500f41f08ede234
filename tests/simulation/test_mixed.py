"""The mixed workload passes, is deterministic, and finds each planted bug of the data model."""

import json

import pytest
from click.testing import CliRunner

from quorate_testing.cli.sim_command import sim_command
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mixed.run import MixedSimulation
from quorate_testing.sim.mutants.registry import find_mutant, searchable_mutants
from quorate_testing.sim.run import quiet_logs, run, simulation_of
from quorate_testing.sim.runner.batch import run_twice
from quorate_testing.sim.runner.mutant_search import SEEDS_MAX, search_seeds
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.tiers import tiers

MIXED = SimOptions(workload="mixed")

SEEDS_BY_MUTANT = {
    "logged-pages-are-not-stored": 120_000,
    "a-merge-ignores-trees-of-marks": 1,
    "deleted-elements-return-with-a-sketch": 8,
    "a-reset-counts-increments-again": 8,
    "a-write-after-the-expiry-deletes-the-old-value": 1,
    "expiry-is-not-decided": 1,
    "the-buckets-ttl-does-not-restart": 1,
    "an-append-undoes-an-expire": 28,
    "a-lifetime-goes-to-another-value": 1,
    "appends-do-not-take-turns": 3,
    "two-coordinators-append-at-once": 10,
    "a-stale-coordinator-does-not-read-first": 11,
    "a-conversion-drops-a-live-value": 7,
    "a-conversion-has-no-plan": 7,
    "a-register-has-two-quorums": 10,
    "registers-have-no-copies": 1,
    "a-range-shows-undecided-values": 1,
    "a-delete-needs-no-replica": 10,
    "a-cart-needs-a-replica": 1,
    "an-expiry-uncovers-an-older-value": 1,
    "an-old-repeat-is-applied-again": 7,
    "a-repeat-resets-later-increments": 1,
    "an-abandoned-write-runs": 1,
    "a-stall-drops-sent-commands": 2,
    "a-short-stall-hides-a-timeout": 9,
    "a-write-waits-for-a-silent-host": 4,
}
"""A seed that finds each bug. If a change of the code shifts the schedule, the search goes on from there."""


@pytest.mark.parametrize("seed", tiers(range(40), default=1))
@pytest.mark.extended
def test_the_mixed_workload_behaves_as_the_model_allows(seed: int) -> None:
    outcome = run(seed, MIXED)
    assert outcome.violations == [], replay_command(seed, MIXED)
    assert outcome.operations["put ok"] > 10


@pytest.mark.extended
def test_a_multi_that_its_bucket_refuses_counts_as_not_done() -> None:
    assert run(920_197, SimOptions(workload="mixed", seconds=5)).violations == []


@pytest.mark.extended
def test_the_operator_forces_out_a_region_with_half_of_the_hosts() -> None:
    assert run(1_270_117, SimOptions(workload="mixed", seconds=20)).violations == []


@pytest.mark.extended
@pytest.mark.parametrize("seed", [1_262_085, 1_262_086, 1_262_115])
def test_a_second_round_after_a_cut_does_not_replace_a_later_write(seed: int) -> None:
    assert run(seed, SimOptions(workload="mixed", seconds=20)).violations == []


@pytest.mark.slow
def test_every_read_between_rounds_of_the_mixed_workload_is_answered_and_checked() -> None:
    simulation = MixedSimulation(36_500_966, MIXED)  # With this seed, nodes still expect hints after replicas converge.
    assert simulation.run().violations == []
    for subject in simulation._keys_under_test:
        assert [one.round // 5 for one in subject.history if one.round % 5 == 2] == [1, 2, 3, 4, 5, 6]


@pytest.mark.slow
def test_two_processes_produce_the_same_mixed_run() -> None:
    options = SimOptions(workload="mixed", seconds=20, features=("none", "lww", "script", "expire", "race", "fault"))
    assert [difference for _, difference in run_twice([1, 2], options, jobs=2)] == [None, None]


@pytest.mark.extended
def test_the_report_counts_the_pairs_of_features_that_interacted(tmp_path) -> None:
    report = tmp_path / "report.json"
    arguments = "--workload mixed --features counter,expire,lww --seed 1 --runs 2 --seconds 20 --jobs 1 --report"
    result = CliRunner().invoke(sim_command, [*arguments.split(), str(report)], standalone_mode=False)
    assert result.return_value == 0, result.output
    assert set(json.loads(report.read_text())["pairs"]) == {"counter + lww", "counter + expire", "lww + expire"}


def test_every_searchable_planted_bug_of_the_data_model_has_a_known_seed() -> None:
    assert SEEDS_BY_MUTANT.keys() == {
        name for name, one in searchable_mutants().items() if one.options.workload == "mixed"
    }


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.timeout(900)  # The slowest bug needs two runs of 100 s of processor time.
@pytest.mark.parametrize("name", SEEDS_BY_MUTANT)
def test_the_mixed_workload_finds_each_planted_bug(name: str) -> None:
    mutant = find_mutant(name)
    found = search_seeds(mutant, range(SEEDS_BY_MUTANT[name], SEEDS_BY_MUTANT[name] + SEEDS_MAX))
    assert found.check in mutant.checks, mutant.bug
    # Only `run` plants the bug. The options keep its name, on which the seed's bursts depend.
    with quiet_logs():
        assert simulation_of(found.seed, found.options).run().violations == [], "the same run passes without the bug"
