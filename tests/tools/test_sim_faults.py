"""Faults have names, and skipping one changes only its own consequences."""

import re

import pytest

from quorate_testing.sim.base.fault_kinds import DAYS, KINDS, MEMBERSHIP
from quorate_testing.sim.run import Outcome, SimOptions, Simulation, run
from tests.simulation.tiers import tiers

FAULT_LINE_PATTERN = re.compile(r"FAULT  ([fdmj]\d+) (.*?): (.*)$")
STATE_INDEPENDENT_FAULTS = (
    "partition",
    "one way",
    "isolate",
    "reset",
    "slow link",
    "slow node",
    "loss",
    "ring",
    "clock jump",
)
"""Kinds of faults whose effect depends only on the seed, not on the state of the run."""


def faults_of(seed: int, options: SimOptions) -> tuple[Outcome, list[tuple[str, str, str]]]:
    """Return the outcome, and the name, kind and effect of each fault."""
    lines: list[str] = []
    outcome = run(seed, options, lines.append)
    return outcome, [found.groups() for line in lines if (found := FAULT_LINE_PATTERN.search(line))]  # type: ignore[misc]


def options_for(kinds: tuple[str, ...], skipped: tuple[str, ...] = (), seconds: float = 12) -> SimOptions:
    return SimOptions(nodes=5, seconds=seconds, clients=1, faults=kinds, skipped=skipped)


@pytest.mark.parametrize("seed", tiers([1, 2, 3], extended=1))
def test_leaving_out_some_faults_does_not_change_the_others(seed: int) -> None:
    outcome, lines = faults_of(seed, options_for(STATE_INDEPENDENT_FAULTS))
    assert len(outcome.occurred) >= 4, "there is something to leave out"
    assert outcome.occurred == [name for name, _, _ in lines]
    skipped = tuple(outcome.occurred[::2])
    without, left = faults_of(seed, options_for(STATE_INDEPENDENT_FAULTS, skipped))
    assert left == [line for line in lines if line[0] not in skipped]
    assert without.occurred == outcome.occurred[1::2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 4, 6])
def test_skipping_some_faults_does_not_change_the_name_or_kind_of_the_others(seed: int) -> None:
    """A fault's target, and whether it is allowed, may depend on earlier faults. Its time and kind may not."""
    kinds = tuple(kind for kind in KINDS if kind != MEMBERSHIP)
    outcome, lines = faults_of(seed, options_for(kinds))
    skipped = tuple(outcome.occurred[::2])
    _, left = faults_of(seed, options_for(kinds, skipped))
    named = {name: kind.removesuffix(" withheld") for name, kind, _ in reversed(lines)}
    for name, kind, _ in left:
        assert name not in skipped
        if name in named and kind.removesuffix(" withheld") in kinds:
            assert named[name] == kind.removesuffix(" withheld")
    assert {name for name, _, _ in left} & set(named), "some are left"


@pytest.mark.slow
def test_operator_actions_and_long_absences_can_be_skipped_by_name_like_other_faults() -> None:
    for kind, letter in ((MEMBERSHIP, "m"), (DAYS, "d")):
        outcome, _ = faults_of(5, options_for((kind,), seconds=25))
        assert outcome.occurred and outcome.occurred[0].startswith(letter)
        without, lines = faults_of(5, options_for((kind,), (*outcome.occurred,), 25))
        assert not {*outcome.occurred} & {name for name, _, _ in lines}
        assert not {*outcome.occurred} & {*without.occurred}


@pytest.mark.extended
def test_a_fault_that_is_withheld_to_protect_the_last_copy_is_not_counted_as_injected() -> None:
    """A single node holds the only copy, so its disk is never wiped."""
    outcome = run(2, SimOptions(nodes=1, seconds=12, faults=("wipe",)))
    assert outcome.faults["wipe withheld"] >= 1 and outcome.occurred == []


@pytest.mark.slow
def test_bit_flips_are_injected_into_records_hints_and_saved_trees() -> None:
    options = SimOptions(nodes=5, seconds=25, faults=("bit flip", "restart", "isolate"))
    everything = [seed for seed in range(60) if len(Simulation(seed, options).faults.enabled) == 3]
    what: list[str] = []
    damaged = 0
    for seed in everything[:5]:
        outcome, lines = faults_of(seed, options)
        assert outcome.violations == []
        what += [said for _, kind, said in lines if kind == "bit flip"]
        damaged += outcome.reached.get("hints_damaged", 0)
    assert any("the hint" in said for said in what) and any("tree:" in said for said in what)
    assert any("the hint" not in said and "tree:" not in said for said in what) and damaged


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 6])
def test_stores_with_a_bad_block_are_rebuilt_and_nothing_is_lost(seed: int) -> None:
    options = SimOptions(nodes=3, seconds=12, clients=2, register_clients=seed % 2, regions=1, faults=("bad block",))
    outcome = run(seed, options)
    assert outcome.faults["bad block"] and outcome.violations == []
