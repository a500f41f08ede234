"""The coverage of a batch: the states that it reached, those that it missed, and runs that prove nothing."""

import msgspec
import pytest

from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import KINDS
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.batch import Difference
from quorate_testing.sim.runner.coverage import (
    EXPECTED_STATES,
    LONG_BATCH_RUNS,
    OPERATIONS_MIN,
    idle_reason,
    injected_count,
    states_of,
    unreached_states,
)
from quorate_testing.sim.runner.summary import SEEDS_LISTED_MAX, Count, Summary, versions

OPTIONS = SimOptions()


def outcome_of(
    seed: int = 1,
    operations: dict[str, int] | None = None,
    faults: dict[str, int] | None = None,
    reached: dict[str, int] | None = None,
    violations: list[Violation] | None = None,
) -> Outcome:
    operations = {"put ok": 90} if operations is None else operations
    faults = {"kill": 2, "heal": 1} if faults is None else faults
    reached = {"hints_delivered": 3} if reached is None else reached
    return Outcome(seed, "00", 10, 3_600_000, "os", operations, faults, violations or [], reached, 5)


def summary_of(*outcomes: Outcome, options: SimOptions = OPTIONS) -> Summary:
    summary = Summary(first_seed=1, seeds=len(outcomes), options=options, versions=versions("1"))
    for outcome in outcomes:
        summary.add(outcome)
    return summary


@pytest.mark.parametrize(
    ("operations", "faults", "reached", "reason"),
    [
        ({"get ok": OPERATIONS_MIN - 1, "put unknown": 99}, None, None, "only 49 operations were acknowledged"),
        (None, {"heal": 1, "kill withheld": 9}, None, "no fault was injected"),
        (
            None,
            None,
            {"forwards": 7, "exchanges": 3, "hints_delivered": 0},
            "no node counted anything but plain requests",
        ),
        (None, None, None, ""),
    ],
)
def test_a_run_with_too_little_activity_is_reported_with_the_reason(
    operations: dict[str, int] | None, faults: dict[str, int] | None, reached: dict[str, int] | None, reason: str
) -> None:
    outcome = outcome_of(7, operations, faults, reached)
    assert (reason in idle_reason(outcome, OPTIONS)) and bool(idle_reason(outcome, OPTIONS)) == bool(reason)
    idle = summary_of(outcome).idle
    assert [(one.seed, reason in one.reason) for one in idle] == ([(7, True)] if reason else [])


def test_a_run_with_faults_disabled_is_not_flagged_as_idle() -> None:
    outcome = outcome_of(faults={"heal": 1}, reached={"forwards": 1})
    assert idle_reason(outcome, SimOptions(faults=())) == ""


def test_only_faults_that_happened_count_as_injected() -> None:
    assert injected_count({"kill": 2, "kill withheld": 5, "heal": 1, "wipe": 1}) == 3


def test_a_coverage_state_counts_as_reached_if_any_of_its_counters_is_nonzero() -> None:
    assert states_of(outcome_of(reached={"forwards_repeated": 2, "forwards_taken_over": 1, "hints_kept": 0})) == {
        "a forward is taken over or repeated": 3
    }


def test_a_long_batch_reports_which_states_it_missed() -> None:
    every = {
        counters[0]: 1 for state, counters in EXPECTED_STATES.items() if state != "a hint goes to the other replicas"
    }
    assert summary_of(*[outcome_of(reached=every)] * (LONG_BATCH_RUNS - 1)).unreached == []
    long = [outcome_of(reached=every)] * LONG_BATCH_RUNS
    assert summary_of(*long).unreached == ["a hint goes to the other replicas"]
    assert summary_of(*long, options=SimOptions(faults=KINDS[:3])).unreached == [], "not all can be expected"
    assert unreached_states((), LONG_BATCH_RUNS, OPTIONS) == list(EXPECTED_STATES)


def test_the_summary_totals_match_its_runs() -> None:
    lost, odd = Violation(Check.LOST_WRITE, "lost"), Violation(Check.WRITE_QUORUM, "odd")
    first = outcome_of(1, {"put ok": 60, "put repeated": 2}, {"kill": 1}, {"reads_hedged": 2})
    second = outcome_of(2, {"put ok": 50}, {"kill": 2, "wipe": 0}, {"reads_hedged": 0}, [lost, odd, lost])
    summary = summary_of(first, second)
    assert (summary.runs, summary.passed, summary.failed_runs, summary.ok) == (2, 1, 1, False)
    assert (summary.cluster_hours, summary.events) == (2.0, 20)
    assert (summary.operations_total, summary.faults_injected) == (110, 3)
    assert summary.operations["put ok"] == Count(110, 2) and summary.operations["put repeated"] == Count(2, 1)
    assert summary.faults == {"kill": Count(3, 2), "wipe": Count(0, 0)}
    assert summary.states == {"a read is hedged": Count(2, 1)} and summary.violations == {
        Check.LOST_WRITE: 2,
        Check.WRITE_QUORUM: 1,
    }
    assert [(failed.seed, failed.violations) for failed in summary.failed] == [(2, [lost, odd, lost])]
    assert summary.failed[0].replay == "quorate sim --seed 2 --trace"
    assert msgspec.json.decode(msgspec.json.encode(summary), type=Summary) == summary


def test_a_difference_between_two_runs_of_a_seed_is_a_failure() -> None:
    summary = summary_of(outcome_of(1))
    summary.add(outcome_of(2), Difference(2, "00", "01", "event 3"))
    assert (summary.passed, summary.runs, summary.failed) == (1, 2, [])
    assert [difference.seed for difference in summary.different] == [2]


def test_the_lists_of_seeds_in_a_summary_are_bounded() -> None:
    bad = [Violation(Check.LOST_WRITE, str(number)) for number in range(50)]
    failed = [outcome_of(seed, operations={}, violations=bad) for seed in range(SEEDS_LISTED_MAX + 5)]
    summary = summary_of(*failed)
    assert summary.failed_runs == summary.idle_runs == SEEDS_LISTED_MAX + 5
    assert len(summary.failed) == len(summary.idle) == SEEDS_LISTED_MAX
    assert len(summary.failed[0].violations) == 10 and summary.violations == {Check.LOST_WRITE: 50 * len(failed)}


@pytest.mark.slow
def test_the_expected_counters_exist_in_a_real_run() -> None:
    """Names of counters change, and a state whose counter no longer exists would be reported as missing forever."""
    reached: set[str] = set()
    for seed in range(6):
        reached |= set(states_of(run(seed, SimOptions(seconds=30))))
    assert len(reached) > len(EXPECTED_STATES) // 2, sorted(set(EXPECTED_STATES) - reached)
