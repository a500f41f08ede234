"""Shows that a scenario notices a planted bug that the simulator's seeds do not reach."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from quorate_testing.sim.mutants.registry import planted


@contextmanager
def caught(name: str) -> Iterator[None]:
    """Run the block with the bug `name` planted. The block must fail an assertion.

    Planting replaces functions, so mark the test `sources`.
    """
    with planted(name), pytest.raises(AssertionError):
        yield
