"""No change adds a round trip or a sync unnoticed."""

import pytest

from tests.round_trips.page import PAGE, rewritten_page
from tests.round_trips.tables import TABLES, measure, stored_counts

_ADVICE = "if this is intended, run `python -m tests.round_trips`"


@pytest.mark.extended
@pytest.mark.parametrize("title", TABLES)
def test_each_request_takes_its_recorded_round_trips_and_syncs(title: str) -> None:
    assert measure(title) == stored_counts()[title], _ADVICE


def test_the_manual_shows_the_recorded_counts() -> None:
    assert PAGE.read_text(encoding="utf-8") == rewritten_page(stored_counts()), _ADVICE
