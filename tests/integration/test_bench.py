"""`quorate bench` with several processes against a real cluster: its figures add up, and none is left behind."""

import json
import os
import signal
import subprocess

import pytest

from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, QUORATE, Cluster

pytestmark = pytest.mark.integration
BENCH_OPTIONS = ("--processes", "2", "--keys", "200", "--concurrency", "8", "--timeout-ms", "10000", "--json")


def test_the_results_of_two_benchmark_processes_add_up(shared_cluster: Cluster) -> None:
    run = ("--workload", "mixed,get", "--seconds", "1", "--warm-up", "0.2", "--windows", "0.5", "--bucket", "both")
    # At a fixed rate, each operation counts in the window in which it was due, so a stall leaves no window empty.
    done = shared_cluster.cli("bench", *run, "--rate", "400", *BENCH_OPTIONS)
    assert done.returncode == 0, done.stderr.decode()
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    phases = {line["phase"]: line for line in lines if "at_s" not in line}
    assert list(phases) == ["mixed", "get"]
    for phase, kinds in (("mixed", {"put", "get"}), ("get", {"get"})):
        assert set(phases[phase]["operations"]) == kinds
        assert phases[phase]["errors"] == {}
        windows = [line for line in lines if line["phase"] == phase and "at_s" in line]
        assert [window["at_s"] for window in windows] == [0.0, 0.5]
        assert [window["ops_per_s"] for window in windows] == [400, 400]
    assert len(shared_cluster.cli("keys", "both").stdout.split()) == 200


def test_two_benchmark_processes_verify_their_writes(shared_cluster: Cluster) -> None:
    done = shared_cluster.cli(
        "bench", "--workload", "mixed", "--check", "--seconds", "0.5", "--warm-up", "0", *BENCH_OPTIONS
    )
    assert done.returncode == 0, done.stderr.decode()
    report, verdict = [json.loads(line) for line in done.stdout.splitlines()]
    assert report["errors"] == {}
    assert verdict == {"keys": 200, "lost": 0, "unread": 0, "phase": "check"}


@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGKILL])
def test_a_benchmark_leaves_no_process_behind(shared_cluster: Cluster, end: signal.Signals) -> None:
    """Ctrl-C ends all processes and prints the report. If the first process is killed, the others exit too."""
    bucket = f"ended-by-{end.name}"
    command = [*QUORATE, "bench", "--workload", "put", "--seconds", "600", "--warm-up", "0", "--bucket", bucket]
    with subprocess.Popen(
        [*command, *BENCH_OPTIONS, "--node", shared_cluster.address()],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=ENVIRONMENT,
        start_new_session=True,
    ) as bench:
        # Each process writes a different value, so a second value under this key shows that the run has begun.
        values: set[bytes] = set()
        while len(values) < 2:
            done = shared_cluster.cli("get", bucket, "user000000000000")
            values |= {done.stdout} if done.returncode == 0 else set()
            assert bench.poll() is None
        if end == signal.SIGINT:
            os.killpg(bench.pid, end)  # A terminal signals the whole process group.
        else:
            bench.send_signal(end)
        # All processes share the stderr pipe, so it closes when the last one exits.
        out, err = bench.communicate(timeout=EVENT_TIMEOUT_S)
    assert err == b""
    if end == signal.SIGINT:
        assert bench.returncode == 0
        assert json.loads(out)["phase"] == "put"
