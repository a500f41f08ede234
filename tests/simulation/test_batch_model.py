"""The model of batches and waiting pops keeps its guarantees, and violates one if any rule is removed."""

from __future__ import annotations

import pytest

from quorate_testing.models.batches import bugs
from quorate_testing.models.batches.protocol import Protocol
from quorate_testing.models.batches.search import Scenario, search
from quorate_testing.models.groups.checks import Violation

PIPELINE = Scenario(("push a, push b",), faults=2)
QUEUE = Scenario(("push a", "blocking pop a"), faults=1)

LARGER = [
    Scenario(("push a, push b",), faults=4),
    Scenario(("push a, push b, pop a",), faults=3),
    Scenario(("push a", "blocking pop a"), faults=2),
    Scenario(("push a", "blocking pop a", "blocking pop a"), faults=1),
    Scenario(("push a, push b", "blocking pop b, pop a"), faults=1),
    Scenario(("push a, push b, push a", "pop b"), faults=2, is_split=True),
]

CAUGHT = {
    bugs.SendsTwoBatches: (PIPELINE, "out of order"),
    bugs.OvertakesDeclined: (PIPELINE, "out of order"),
    bugs.TakesTimeoutForRefusal: (PIPELINE, "took effect twice"),
    bugs.RunsPastDeclined: (PIPELINE, "out of order"),
    bugs.ForgetsPostponed: (PIPELINE, "push was skipped"),
    bugs.WritesInOtherGroup: (PIPELINE, "undecided write"),
    bugs.KeepsNoRecord: (PIPELINE, "took effect twice"),
    bugs.AnswersRepeatEarly: (PIPELINE, "undecided write"),
    bugs.RepeatLeavesNoFence: (PIPELINE, "not announced"),
    bugs.InquiryLeavesNoFence: (PIPELINE, "took effect twice"),
    bugs.RunsOlderBatches: (PIPELINE, "took effect twice"),
    bugs.PlanDropsRecords: (PIPELINE, "took effect twice"),
    bugs.HeldPopSkipsLookUp: (QUEUE, "element was lost"),
    bugs.KeepsRefusedPop: (QUEUE, "element was lost"),
    bugs.AnnouncesAtLeader: (PIPELINE, "announced twice"),
    bugs.DoesNotRequeue: (QUEUE, "element was lost"),
    bugs.RequeuesDelivered: (QUEUE, "element was duplicated"),
}
"""For each bug, a scenario that shows it, and the guarantee that is violated first."""


def test_the_batch_protocol_is_safe_for_pipelined_commands():
    assert search(PIPELINE, Protocol()).keys() >= {"time_out", "run_declined", "take_over", "split"}


def test_the_batch_protocol_is_safe_in_a_queue_scenario_that_exercises_every_step():
    assert search(QUEUE, Protocol()).keys() >= {step.__name__ for step in Protocol().steps()}


@pytest.mark.slow
@pytest.mark.parametrize("scenario", LARGER, ids=lambda one: f"{' | '.join(one.pipelines)}, faults={one.faults}")
def test_the_batch_protocol_is_safe_in_a_larger_scenario(scenario):
    assert search(scenario, Protocol()).total() > 10_000


@pytest.mark.parametrize("bug", bugs.BUGS, ids=lambda bug: bug.__name__)
def test_the_batch_model_search_catches_each_planted_bug(bug):
    scenario, problem = CAUGHT[bug]
    with pytest.raises(Violation, match=problem):
        search(scenario, bug())
