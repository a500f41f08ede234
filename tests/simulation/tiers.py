"""Divides the seeds of a simulation among the tiers of tests."""

from collections.abc import Iterable

import pytest


def tiers(seeds: Iterable[object], default: int = 0, extended: int = 0) -> list[object]:
    """Return the seeds as test parameters: `default` for `make test`, `extended` more for CI, and the rest as slow."""
    marks = [()] * default + [pytest.mark.extended] * extended
    return [
        pytest.param(seed, marks=marks[at] if at < len(marks) else pytest.mark.slow) for at, seed in enumerate(seeds)
    ]
