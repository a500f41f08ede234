"""Short runs of the fuzzers that have caps on time and memory. Each runs in a separate process, because Lua could crash
it."""

import subprocess
import sys

import pytest


@pytest.mark.extended
@pytest.mark.parametrize(("target", "messages"), [("lua", 250), ("dynamodb", 25)])
def test_no_fuzzed_input_crashes_or_stalls_the_process(target, messages):
    command = [sys.executable, "-m", "quorate_testing.fuzz", target, "--messages", str(messages), "--seed", "1"]
    run = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
