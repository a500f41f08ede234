"""Fixtures that keep a stall of the test machine from causing client timeouts."""

import pytest


@pytest.fixture(autouse=True)
def _steady(steady_clock: None) -> None:
    """Gives every client test the clock that pauses while the machine stalls."""
