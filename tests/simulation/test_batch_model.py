"""The model of batches and blocking pops keeps its guarantees, and violates one if any rule is removed."""

import pytest

from quorate_testing.models.batches import bugs
from quorate_testing.models.batches.protocol import Protocol
from quorate_testing.models.batches.search import Scenario, search
from quorate_testing.models.groups.checks import Violation

PIPELINE_SCENARIO = Scenario(("push a, push b",), faults=2)
QUEUE_SCENARIO = Scenario(("push a", "blocking pop a"), faults=1)

LARGER_SCENARIOS = [
    Scenario(("push a, push b",), faults=4),
    Scenario(("push a, push b, pop a",), faults=3),
    Scenario(("push a", "blocking pop a"), faults=2),
    Scenario(("push a", "blocking pop a", "blocking pop a"), faults=1),
    Scenario(("push a, push b", "blocking pop b, pop a"), faults=1),
    Scenario(("push a, push b, push a", "pop b"), faults=2, is_split=True),
]

SCENARIOS_BY_BUG = {
    bugs.SendsTwoBatches: (PIPELINE_SCENARIO, "out of order"),
    bugs.OvertakesDeclined: (PIPELINE_SCENARIO, "out of order"),
    bugs.TakesTimeoutForRefusal: (PIPELINE_SCENARIO, "took effect twice"),
    bugs.RunsPastDeclined: (PIPELINE_SCENARIO, "out of order"),
    bugs.ForgetsPostponed: (PIPELINE_SCENARIO, "push was skipped"),
    bugs.WritesInOtherGroup: (PIPELINE_SCENARIO, "undecided write"),
    bugs.KeepsNoRecord: (PIPELINE_SCENARIO, "took effect twice"),
    bugs.AnswersRepeatEarly: (PIPELINE_SCENARIO, "undecided write"),
    bugs.RepeatLeavesNoFence: (PIPELINE_SCENARIO, "not announced"),
    bugs.InquiryLeavesNoFence: (PIPELINE_SCENARIO, "took effect twice"),
    bugs.RunsOlderBatches: (PIPELINE_SCENARIO, "took effect twice"),
    bugs.PlanDropsRecords: (PIPELINE_SCENARIO, "took effect twice"),
    bugs.AnnouncesAtLeader: (PIPELINE_SCENARIO, "announced twice"),
    bugs.DoesNotRequeue: (QUEUE_SCENARIO, "element was lost"),
    bugs.RequeuesDelivered: (QUEUE_SCENARIO, "element was duplicated"),
}
"""For each bug, a scenario that shows it, and the guarantee that is violated first."""


def test_the_batch_protocol_is_safe_for_pipelined_commands():
    assert search(PIPELINE_SCENARIO, Protocol()).keys() >= {"time_out", "run_declined", "take_over", "split"}


def test_the_batch_protocol_is_safe_in_a_queue_scenario_that_exercises_every_step():
    assert search(QUEUE_SCENARIO, Protocol()).keys() >= {step.__name__ for step in Protocol().steps()}


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario", LARGER_SCENARIOS, ids=lambda one: f"{' | '.join(one.pipelines)}, faults={one.faults}"
)
def test_the_batch_protocol_is_safe_in_a_larger_scenario(scenario):
    assert search(scenario, Protocol()).total() > 10_000


@pytest.mark.parametrize("bug", bugs.BUGS, ids=lambda bug: bug.__name__)
def test_the_batch_model_search_catches_each_planted_bug(bug):
    scenario, problem = SCENARIOS_BY_BUG[bug]
    with pytest.raises(Violation, match=problem):
        search(scenario, bug())
