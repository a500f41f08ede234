"""A host with a slow disk, read errors or a used-up quota, or a far one, is one faulty host among real hosts."""

import asyncio

import pytest

from quorate_testing.trials.run import SICK_HOST, Options, run_trial
from quorate_testing.trials.sick_hosts import LATENCY_CHECK, SICKNESSES

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("cc", "ip", "nft"), pytest.mark.timeout(900)]


@pytest.mark.parametrize("seed", range(len(SICKNESSES)), ids=[one.name for one in SICKNESSES])
def test_the_healthy_hosts_go_on_and_the_sick_one_returns(seed):
    """Other tests share the cores, so only the trial's own command judges the latency."""
    report = asyncio.run(run_trial(Options(SICK_HOST, seed, cycles=1)))
    if report.skipped:
        pytest.skip(report.skipped[0])
    assert [one for one in report.violations if one.check != LATENCY_CHECK] == [], report.folder
    assert report.faults == {SICKNESSES[seed].name: 1}
