"""Chooses which of a test's cases and examples run with the test's own tier, and which only in a later one."""

import os
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import settings

SEED_VARIABLE = "SAMPLE_SEED"
_DEFAULT_SEED = "1"
_DEFAULT_EXAMPLES = 100
_GUARANTEES_FOLDER = Path(__file__).parents[2] / "guarantees"


def examples(count: int, **more: Any) -> settings:
    """Return Hypothesis settings for `count` examples. `--hypothesis-profile=explore` multiplies `count` by the same
    factor as the default number."""
    return settings(max_examples=count * settings().max_examples // _DEFAULT_EXAMPLES, **more)


def first_of(cases: Iterable[Any], count: int = 1, rest: pytest.MarkDecorator = pytest.mark.slow) -> list[Any]:
    """Return `cases` as pytest parameters. All but the first `count` get the marker `rest`, so `make test` skips
    them."""
    return [case if place < count else pytest.param(case, marks=rest) for place, case in enumerate(cases)]


def sample_seed() -> str:
    """Return the seed of this run's samples. It is constant unless the environment sets it, as it does nightly."""
    return os.environ.get(SEED_VARIABLE) or _DEFAULT_SEED


def exploring_seed() -> int:
    """Return a seed below 2³² for random tests. Each sample seed gives an unrelated one."""
    return Random(sample_seed()).getrandbits(32)


def unsampled_cases(items: list[pytest.Function], seed: str) -> Iterator[pytest.Function]:
    """Yield the parametrized cases that are not in this run's sample, and so run in a later tier.

    The marker `sample(n)` keeps n cases of a test. In tests/guarantees nearly every case builds its own cluster, so a
    test there keeps only one case, unless it is marked `every_case`.
    """
    tables = defaultdict(list)
    for item in items:
        if item.get_closest_marker("slow") or not hasattr(item, "callspec"):
            continue
        if marker := item.get_closest_marker("sample"):
            tables[item.function, marker.args[0]].append(item)
        elif _GUARANTEES_FOLDER in item.path.parents and not item.get_closest_marker("every_case"):
            tables[item.function, 1].append(item)
    for (_, count), cases in tables.items():
        chosen = _pick_varied_cases(cases, count, seed)
        yield from [case for place, case in enumerate(cases) if place not in chosen]


def _pick_varied_cases(cases: list[pytest.Function], count: int, seed: str) -> list[int]:
    """Return the indices of `count` cases that share few arguments. The seed and the test's name select the first."""
    arguments = [[(name, id(value)) for name, value in case.callspec.params.items()] for case in cases]
    chosen: list[int] = []
    uses: Counter[tuple[str, int]] = Counter()
    first = Random(f"{seed} {cases[0].originalname}").randrange(len(cases))
    for turn in range(min(count, len(cases))):
        aim = (first + turn * len(cases) // count) % len(cases)
        others = (place for place in range(len(cases)) if place not in chosen)
        *_, best = min((sum(uses[one] for one in arguments[place]), abs(place - aim), place) for place in others)
        chosen.append(best)
        uses.update(arguments[best])
    return chosen
