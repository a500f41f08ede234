"""The command line of `quorate bench`: its options, its output, and its exit code."""

import json
import os
from collections.abc import Callable
from typing import Any

import pytest

from quorate.base.errors import Unavailable
from quorate.cli.main import run
from tests.tools.bench_fakes import FakeBucket, FakeCluster

pytestmark = pytest.mark.usefixtures("counted_load")

SHORT_RUN_ARGUMENTS = ("--seconds", "0.1", "--warm-up", "0", "--keys", "20", "--concurrency", "4")


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """A cluster in memory."""
    made = FakeCluster()
    monkeypatch.setattr("quorate_testing.bench.processes.connect", made)
    return made


@pytest.fixture
def bench(cluster: FakeCluster, capfd: pytest.CaptureFixture[str]) -> Callable[..., list[dict[str, Any]]]:
    """Runs `quorate bench … --json` and returns its lines."""

    def call(*arguments: str) -> list[dict[str, Any]]:
        capfd.readouterr()
        assert run(["bench", *arguments, *SHORT_RUN_ARGUMENTS, "--json"]) == 0, capfd.readouterr().err
        return [json.loads(line) for line in capfd.readouterr().out.splitlines()]

    return call


def test_bench_runs_puts_and_then_gets(cluster: FakeCluster, bench: Callable[..., list[dict[str, Any]]]) -> None:
    for words in ((), ("run",), ("--value-bytes", "10")):
        put, get = bench(*words)
        assert (put["phase"], get["phase"]) == ("put", "get")
        figures = {"ops_per_s", "p50_ms", "p99_ms", "p999_ms", "errors", "success", "failed_puts", "failed_gets"}
        assert figures <= set(put)
        assert list(put["operations"]) == ["put"]
    assert set(cluster.buckets) == {b"bench"}
    assert {len(value) for value in cluster.buckets[b"bench"].values.values()} == {10}


def test_bench_prints_the_time_windows_of_a_phase_before_its_summary(
    bench: Callable[..., list[dict[str, Any]]],
) -> None:
    *windows, report = bench("--workload", "mixed", "--windows", "0.1", "--rate", "500", "--distribution", "zipfian")
    assert [window["at_s"] for window in windows] == pytest.approx([0.1 * number for number in range(len(windows))])
    assert all("unix_ms" in window for window in windows)
    assert report["phase"] == "mixed"
    assert report["count"] == 50


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--workload", "z"], "choose from put, get, mixed"),
        (["--processes", "5", "--concurrency", "4"], "needs --concurrency 5 or more"),
        (["--processes", "5", "--keys", "4"], "needs --keys 5 or more"),
    ],
)
def test_contradictory_options_are_refused(
    words: list[str], said: str, cluster: FakeCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["bench", *words]) == 2
    assert said in capfd.readouterr().err
    assert cluster.buckets == {}, "before anything was asked of the cluster"


def test_the_default_output_is_a_table(cluster: FakeCluster, capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["bench", "--workload", "mixed,get", "--check", *SHORT_RUN_ARGUMENTS]) == 0
    captured = capfd.readouterr()
    assert [line.split()[0] for line in captured.out.splitlines()] == ["ops/s", "mixed", "gets", "puts", "get", "20"]
    assert "20 keys read: 0 lost an acknowledged put, 0 not readable" in captured.out
    assert captured.err == ""


@pytest.mark.extended
def test_a_verifying_bench_run_ends_with_a_verdict(
    cluster: FakeCluster, bench: Callable[..., list[dict[str, Any]]], capfd: pytest.CaptureFixture[str]
) -> None:
    *_, verdict = bench("--workload", "put", "--check")
    assert verdict == {"keys": 20, "lost": 0, "unread": 0, "phase": "check"}

    class Empty(FakeBucket):
        async def get(self, key: bytes) -> Any:
            return await super().get(b"")

    cluster.buckets[b"bench"] = Empty()
    assert run(["bench", "--workload", "get", "--check", *SHORT_RUN_ARGUMENTS]) == 1
    assert "StaleRead" in capfd.readouterr().out


def test_the_figures_of_several_processes_add_up(bench: Callable[..., list[dict[str, Any]]]) -> None:
    mixed, verdict = bench("--workload", "mixed", "--check", "--processes", "3", "--rate", "300")
    assert mixed["count"] == 30
    assert verdict == {"keys": 20, "lost": 0, "unread": 0, "phase": "check"}


@pytest.mark.extended
@pytest.mark.parametrize(("dies", "code", "said"), [(False, 5, "no node answers"), (True, 1, "ended unexpectedly")])
def test_the_failure_of_one_load_process_ends_the_whole_benchmark(
    dies: bool, code: int, said: str, cluster: FakeCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    first = os.getpid()

    class Broken(FakeBucket):
        async def put(self, key: bytes, value: Any, context: Any = None) -> str:
            if key != b"user%012d" % 1:
                return await super().put(key, value, context)
            assert os.getpid() != first
            if dies:
                os._exit(3)
            raise Unavailable("no node answers")

    cluster.buckets[b"bench"] = Broken()
    assert run(["bench", "--processes", "2", *SHORT_RUN_ARGUMENTS]) == code
    assert said in capfd.readouterr().err
