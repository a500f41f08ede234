"""Every seed that once failed passes, with the options that it failed with."""

import pytest

from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.pinned import PINNED, Pinned


@pytest.mark.slow
@pytest.mark.parametrize("pinned", PINNED, ids=lambda pinned: str(pinned.seed))
def test_a_seed_that_once_failed_passes(pinned: Pinned) -> None:
    outcome = run(pinned.seed, pinned.options)
    assert outcome.violations == [], f"{pinned.showed}: {replay_command(pinned.seed, pinned.options)}"


def test_no_seed_is_pinned_twice() -> None:
    assert len({(pinned.seed, pinned.options) for pinned in PINNED}) == len(PINNED)
