"""Fixtures for the tests of `quorate bench`."""

from itertools import count
from math import inf

import pytest

from quorate_testing.bench.arrivals import closed_loop

OPERATIONS_PER_S = 30_000


@pytest.fixture
def counted_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """End a closed loop after a fixed number of operations instead of a time, so machine speed does not matter."""

    async def counted(next_operation, workers, seconds, to, stopped):
        done = count()
        await closed_loop(
            next_operation, workers, inf, to, lambda: stopped() or next(done) >= seconds * OPERATIONS_PER_S
        )

    monkeypatch.setattr("quorate_testing.bench.load.closed_loop", counted)
