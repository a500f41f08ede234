"""A seed gives the same trace in any process, whatever its hash seed. Different seeds give different traces."""

import os
import subprocess
import sys

import pytest
from msgspec.structs import replace

from quorate_testing.sim.run import SimOptions, run

SEEDS = (1, 2, 3)
OPTIONS = SimOptions(seconds=10)
SHORT_RUN = SimOptions(seconds=2, nodes=3)
PRINT_HASHES_SCRIPT = """
from quorate_testing.sim.run import SimOptions, run
for seed in (1, 2, 3):
    print(run(seed, SimOptions(seconds=10)).trace_hash)
"""


def hashes_in_new_process(hash_seed: str) -> list[str]:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    finished = subprocess.run(
        [sys.executable, "-c", PRINT_HASHES_SCRIPT],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
        timeout=120,
    )
    return finished.stdout.split()


@pytest.mark.slow
def test_equal_seeds_give_equal_traces_across_processes() -> None:
    here = [run(seed, OPTIONS).trace_hash for seed in SEEDS]
    assert hashes_in_new_process("1") == here
    assert hashes_in_new_process("4242") == here
    assert len(set(here)) == len(SEEDS)


@pytest.mark.extended
def test_recording_a_transcript_does_not_change_the_run() -> None:
    lines: list[str] = []
    plain = run(2, SHORT_RUN)
    assert run(2, SHORT_RUN, lines.append).trace_hash == plain.trace_hash
    assert len(lines) == plain.events


@pytest.mark.slow
def test_every_option_affects_the_trace_hash() -> None:
    base = run(2, SHORT_RUN).trace_hash
    for change in ({"seconds": 10}, {"nodes": 4}, {"clients": 4}, {"keys": 4}, {"faults": ()}):
        assert run(2, replace(SHORT_RUN, **change)).trace_hash != base, change
