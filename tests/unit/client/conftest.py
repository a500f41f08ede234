"""A stall of the machine uses up no time limit in these tests."""

import pytest


@pytest.fixture(autouse=True)
def _steady(steady_clock: None) -> None:
    pass
