"""Counts the seeds that the checks need to find a mutant.

The result of one search depends on luck, so several searches can start from distant seeds and report their median. A
mutant is found only if one of the checks that it names fails. If only other checks fail, the bug does not act as its
description claims.
"""

import statistics
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.mutants.registry import Mutant
from quorate_testing.sim.runner.batch import run_batch

SEEDS_MAX: Final = 200
"""A mutant that survives this many seeds counts as not found."""
RANGE_DISTANCE: Final = 100_000
"""The distance between the first seeds of two searches."""


class SearchResult(msgspec.Struct, frozen=True):
    """The result of one search for a mutant."""

    name: str
    caught_at: int | None
    """The number of seeds that were needed, from 1. None if the mutant was not found."""
    check: str
    message: str
    """The message of the first violation that counts. Empty if the mutant was not found."""
    seed: int
    """The seed that found the mutant, or else the last seed tried."""
    options: SimOptions
    """The options that replay `seed`, including the mutant."""


def search_seeds(
    mutant: Mutant,
    seeds: Sequence[int],
    jobs: int = 1,
    on_progress: Callable[[int], None] = lambda tried: None,
    options: SimOptions | None = None,
) -> SearchResult:
    """Run `seeds` (at least one) in order until a check finds `mutant`. Calls `on_progress(seeds tried)` after each.

    `options` defaults to the mutant's own. An exception from the planted bug becomes a violation.
    """
    assert seeds
    chosen = replace(options or mutant.options, mutant=mutant.name)
    with closing(run_batch(seeds, chosen, jobs)) as outcomes:  # type: ignore[type-var]
        for tried, outcome in enumerate(outcomes, 1):
            on_progress(tried)
            found = first_expected_violation(mutant, outcome)
            if found is not None:
                return SearchResult(mutant.name, tried, found.check, found.message, outcome.seed, chosen)
    return SearchResult(mutant.name, None, "", "", seeds[-1], chosen)


def first_expected_violation(mutant: Mutant, outcome: Outcome) -> Violation | None:
    """Return the run's first violation of a check that `mutant` is expected to fail, or None."""
    return next((found for found in outcome.violations if found.check in mutant.checks), None)


def search_ranges(
    mutant: Mutant,
    ranges: int,
    seeds_max: int = SEEDS_MAX,
    jobs: int = 1,
    first_seed: int = 1,
    on_progress: Callable[[int], None] = lambda tried: None,
) -> list[SearchResult]:
    """Run `ranges` searches (at least one), each with its own range of seeds."""
    starts = [first_seed + place * RANGE_DISTANCE for place in range(ranges)]
    return [search_seeds(mutant, range(start, start + seeds_max), jobs, on_progress) for start in starts]


def median_seeds(hunts: Sequence[SearchResult]) -> float | None:
    """Return the median number of seeds that the searches needed.

    A failed search counts as infinitely many seeds. Returns None if the median is infinite.
    """
    needed = [float("inf") if one.caught_at is None else float(one.caught_at) for one in hunts]
    median = statistics.median(needed)
    return None if median == float("inf") else median
