"""Shrinking a failing run: the result still fails, is as small as possible, and is deterministic."""

from collections.abc import Iterable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.runner.replay import format_fault_ranges, parse_fault_ranges
from quorate_testing.sim.runner.shrink import RUNS_MAX, SECONDS_MIN, Shrinker

TARGET_VIOLATION = Violation(Check.LOST_WRITE, "a write is lost")
OTHER_VIOLATION = Violation(Check.CONVERGENCE, "replicas differ")


class FakeSimulator:
    """A fake simulator: fault i strikes at second i, and the bug shows some time after certain faults."""

    def __init__(self, faults: int, needed: Iterable[int], begins_s: float = 0.0, clients: int = 1) -> None:
        self.faults = faults
        self.needed = {f"f{number}" for number in needed}
        self.begins_s = max([begins_s, *(float(number) for number in needed)])
        self.clients = clients
        self.runs = 0

    def run(self, options: SimOptions) -> Outcome:
        names = [f"f{number}" for number in range(self.faults) if number < options.seconds]
        occurred = [name for name in names if name not in options.skipped]
        bug = self.needed <= set(occurred) and options.seconds > self.begins_s
        bug = bug and (options.clients or 5) >= self.clients
        counts = {"kill": len(occurred)} if occurred else {}
        return Outcome(
            1,
            "",
            0,
            0,
            "os",
            {},
            counts,
            [TARGET_VIOLATION] if bug else [OTHER_VIOLATION],
            {},
            options.nodes or 5,
            occurred,
        )

    def evaluate(self, candidates: Iterable[SimOptions]) -> Iterator[Outcome]:
        for candidate in candidates:
            self.runs += 1
            yield self.run(candidate)

    def shrinker(self, options: SimOptions, runs_max: int = RUNS_MAX) -> Shrinker:
        return Shrinker(self.run(options), options, self.evaluate, runs_max)


@given(
    st.integers(1, 40).flatmap(lambda faults: st.tuples(st.just(faults), st.sets(st.integers(0, faults - 1)))),
    st.floats(0, 55),
    st.integers(1, 3),
)
@pytest.mark.extended
def test_shrinking_keeps_only_the_faults_that_the_bug_needs(
    world: tuple[int, set[int]], begins_s: float, clients: int
) -> None:
    faults, needed = world
    made = FakeSimulator(faults, needed, begins_s, clients)
    shrunk = made.shrinker(SimOptions(seconds=60)).shrink()
    assert shrunk.complete and shrunk.runs == made.runs
    assert set(shrunk.outcome.occurred) == made.needed
    assert shrunk.outcome.violations == [TARGET_VIOLATION], "it fails the same check, not just any"
    assert made.run(shrunk.options) == shrunk.outcome
    options = shrunk.options
    assert options.clients == clients and options.nodes == 1 and options.keys == 1 and options.cold_keys == 0
    assert options.seconds <= max(SECONDS_MIN, made.begins_s) + max(1.0, 0.1 * made.begins_s)


def test_shrinking_that_reaches_its_limit_on_runs_still_returns_a_failing_run() -> None:
    world = FakeSimulator(40, {3, 17, 30})
    shrunk = world.shrinker(SimOptions(seconds=60), runs_max=7).shrink()
    assert not shrunk.complete and shrunk.runs == 7
    assert world.run(shrunk.options).violations == [TARGET_VIOLATION]


def test_the_number_of_parallel_runs_does_not_change_the_result_of_shrinking() -> None:
    def eager(candidates: Iterable[SimOptions]) -> Iterator[Outcome]:
        yield from [world.run(candidate) for candidate in candidates]

    world = FakeSimulator(30, {5, 21})
    options = SimOptions(seconds=60)
    lazily = world.shrinker(options).shrink()
    assert Shrinker(world.run(options), options, eager).shrink() == lazily


def test_a_passing_run_cannot_be_shrunk() -> None:
    with pytest.raises(AssertionError, match="only a failing run"):
        Shrinker(Outcome(1, "", 0, 0, "os", {}, {}, []), SimOptions(), FakeSimulator(1, ()).evaluate)


@given(st.sets(st.builds("{}{}".format, st.sampled_from(["f", "m", "d", "j"]), st.integers(0, 30))))
def test_ranges_of_fault_names_round_trip(names: set[str]) -> None:
    text = format_fault_ranges(names)
    assert set(parse_fault_ranges(text)) == names
    assert len(names) < 2 or text.count(",") < len(names)


@pytest.mark.extended
def test_fault_name_ranges_are_compact_and_invalid_ones_are_refused() -> None:
    assert format_fault_ranges(["f1", "f3", "f2", "m2", "f7"]) == "f1-f3,f7,m2"
    assert parse_fault_ranges("f1-3, m2,,odd") == ("f1", "f2", "f3", "m2", "odd")
    with pytest.raises(CallerError, match="empty range"):
        parse_fault_ranges("f9-f1")
    with pytest.raises(CallerError, match="more than"):
        parse_fault_ranges("f0-f999999")
