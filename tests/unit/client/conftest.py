"""A stall of the machine uses up no time limit in these tests."""

from collections.abc import Iterator

import pytest

from tests.steady_clock import steady_time


@pytest.fixture(autouse=True)
def steady_clock(request: pytest.FixtureRequest) -> Iterator[None]:
    with steady_time(request.module):
        yield
