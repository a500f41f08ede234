"""The simulator's workloads and checks, with tiny pages of two elements, so that nearly every collection is paged."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.tiers import tiers

WORKLOADS = {
    "cells": SimOptions(seconds=8, clients=1, cold_keys=2, cell_clients=4, small_pages=True),
    "mixed": SimOptions(workload="mixed", seconds=10, small_pages=True),
    "transactions": SimOptions(workload="transactions", seconds=8, small_pages=True),
}


@pytest.mark.parametrize("seed", tiers(range(3), extended=1))
@pytest.mark.parametrize("workload", WORKLOADS)
def test_paged_collections_keep_every_guarantee(workload: str, seed: int) -> None:
    assert run(seed, WORKLOADS[workload]).violations == [], replay_command(seed, WORKLOADS[workload])
