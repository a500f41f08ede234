"""Visits every state that a scenario can reach, breadth first, and checks each one."""

from collections import Counter, deque
from itertools import pairwise
from typing import NamedTuple

from quorate_testing.models.batches.protocol import PUSH, Program, Programs, Protocol, State
from quorate_testing.models.groups.checks import Violation


class Scenario(NamedTuple):
    """The commands and the number of faults that one search explores."""

    pipelines: tuple[str, ...]
    """The commands of each connection, such as "push a, blocking pop b". A list's name is one letter."""
    faults: int
    """The most faults that a run may have: timeouts, takeovers, plans, refusals and disconnections together."""
    is_split: bool = False

    def programs(self) -> frozenset[Program]:
        return frozenset(
            Program(connection, place, command[:-2], command[-1])
            for connection, pipeline in enumerate(self.pipelines)
            for place, command in enumerate(pipeline.split(", "))
        )


def search(scenario: Scenario, protocol: Protocol) -> Counter[str]:
    """Check all reachable states, and return how many new states each kind of step led to.

    Raises `Violation` with a shortest sequence of steps that violates a guarantee.
    """
    first = State(scenario.faults, scenario.is_split, scenario.programs())
    pushes = {program for program in first.unsent if program.action == PUSH}
    runs: dict[State, tuple[str, ...]] = {first: ("start",)}
    queue, steps = deque([first]), protocol.steps()
    while queue:
        state = queue.popleft()
        run = runs[state]
        if problem := find_problem(state, pushes):
            raise Violation(f"{problem}, after these steps: {', '.join(run)}\n{state}")
        for step in steps:
            for after in step(state):
                if after.faults_left >= 0 and after not in runs:
                    runs[after] = (*run, step.__name__)
                    queue.append(after)
    return Counter(run[-1] for run in runs.values())


def find_problem(state: State, pushes: set[Program]) -> str | None:
    """Return the guarantee that `state` violates, or None. Losses are checked only when the sender is idle."""
    effects = set(state.effects)
    stored = [element for key, value in state.decided if len(key) == 1 for element in value]
    elements = (*stored, *state.delivered, *state.to_requeue)
    is_idle = not (state.unanswered or state.declined)
    problems = {
        "a program took effect twice": has_duplicates(state.effects),
        "a connection's programs took effect out of order": any(one > two for one, two in pairwise(state.effects)),
        "an element was duplicated": has_duplicates(elements),
        "an event was announced twice": has_duplicates(state.announced),
        "an event was announced for an undecided write": not effects.issuperset(state.announced),
        "a push was skipped": is_idle and not pushes <= effects | state.unsent,
        "an element was lost": is_idle and set(elements) != pushes & effects,
        "an event was not announced": is_idle and not effects.issubset(state.announced),
    }
    return next((problem for problem, is_found in problems.items() if is_found), None)


def has_duplicates(programs: Programs) -> bool:
    return len(set(programs)) < len(programs)
