"""The JSON report of a search for planted bugs."""

from collections.abc import Sequence

import msgspec

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.registry import Mutant
from quorate_testing.sim.runner.mutant_search import SearchResult, median_seeds


class MutantResult(msgspec.Struct, frozen=True):
    """The results for one planted bug, from several searches with different first seeds."""

    name: str
    bug: str
    checks: tuple[str, ...]
    why_these: str
    """Why the default options did not suffice. Empty if they did."""
    options: SimOptions
    unseen_because: str
    """Why no seed can find the bug, so it was not searched for. Empty otherwise."""
    caught_in: list[int | None]
    """The number of seeds that each search needed. None if a search did not find the bug."""
    median: float | None
    seen_by: list[str]
    """The checks that found the bug first."""


class MutantReport(msgspec.Struct, frozen=True):
    """The results for all planted bugs. `seeds_max` is the maximum number of seeds in one search."""

    ranges: int
    seeds_max: int
    mutants: list[MutantResult]


def found(mutant: Mutant, hunts: Sequence[SearchResult]) -> MutantResult:
    """Summarize `hunts`, the searches for one mutant. It is empty if the mutant was not searched for."""
    return MutantResult(
        name=mutant.name,
        bug=mutant.bug,
        checks=mutant.checks,
        why_these=mutant.why_these,
        options=mutant.options,
        unseen_because=mutant.unseen_because,
        caught_in=[one.caught_at for one in hunts],
        median=median_seeds(hunts) if hunts else None,
        seen_by=sorted({one.check for one in hunts if one.check}),
    )
