"""`quorate bench` with YCSB's workloads, its result files, and the commands that read them."""

import json
import sys
from collections import Counter
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.cli.main import run
from quorate_testing.bench import histograms
from quorate_testing.bench.distributions import latest
from quorate_testing.bench.results import read_results
from tests.tools.bench_fakes import FakeCluster

pytestmark = pytest.mark.usefixtures("counted_load")

SHORT_RUN_ARGUMENTS = ("--seconds", "0.1", "--warm-up", "0", "--keys", "20", "--concurrency", "4")
Bench = Callable[..., list[dict[str, Any]]]


@pytest.fixture(autouse=True)
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> FakeCluster:
    made = FakeCluster()
    monkeypatch.setattr("quorate_testing.bench.processes.connect", made)
    monkeypatch.chdir(tmp_path)
    return made


@pytest.fixture
def bench(capfd: pytest.CaptureFixture[str]) -> Bench:
    """Runs `quorate bench … --json` and returns its lines."""

    def call(*arguments: str) -> list[dict[str, Any]]:
        capfd.readouterr()
        assert run(["bench", *arguments, "--json"]) == 0, capfd.readouterr().err
        return [json.loads(line) for line in capfd.readouterr().out.splitlines()]

    return call


@pytest.mark.parametrize(
    ("workload", "write", "share"),
    [("a", "update", 0.5), ("b", "update", 0.05), ("c", "", 0), ("d", "insert", 0.05), ("f", "read_modify_write", 0.5)],
)
def test_each_ycsb_workload_has_its_specified_mix_of_operations(
    bench: Bench, workload: str, write: str, share: float
) -> None:
    load, measured = bench("run", "--workload", workload, *SHORT_RUN_ARGUMENTS, "--rate", "20000")
    assert (load["phase"], load["operations"]["insert"]["count"]) == ("load", 20)
    counts = Counter({kind: figures["count"] for kind, figures in measured["operations"].items()})
    assert counts["read"] + counts[write] == 2000
    assert counts[write] / 2000 == pytest.approx(share, rel=0.5 if share < 0.1 else 0.15)


def test_ycsb_workloads_write_ycsb_keys_and_records_to_their_own_bucket(bench: Bench, cluster: FakeCluster) -> None:
    lines = bench("--workload", "E,f", "--fields", "3", "--field-bytes", "7", *SHORT_RUN_ARGUMENTS)
    assert [(line["phase"], line.get("applicable")) for line in lines] == [("load", None), ("e", False), ("f", None)]
    bucket = cluster.buckets[b"ycsb"]
    assert bucket.conflicts == "lww"
    record = msgspec.msgpack.decode(bucket.values[b"user6284781860667377211"])  # YCSB's first key.
    assert {name: len(data) for name, data in record.items()} == {"field0": 7, "field1": 7, "field2": 7}
    bench("--workload", "a", "--bucket", "mine", "--value-bytes", "5", *SHORT_RUN_ARGUMENTS)
    assert cluster.buckets[b"mine"].conflicts == "siblings"
    assert set(map(len, cluster.buckets[b"mine"].values.values())) == {5}


@pytest.mark.extended
def test_the_ycsb_load_and_run_phases_can_be_separate_commands(bench: Bench) -> None:
    (unloaded,) = bench("--workload", "c", "--phases", "run", *SHORT_RUN_ARGUMENTS)
    assert (unloaded["count"], set(unloaded["errors"]), unloaded["failed_puts"]) == (0, {"MissingValue"}, 0)
    assert [line["phase"] for line in bench("--workload", "c", "--phases", "load", *SHORT_RUN_ARGUMENTS)] == ["load"]
    assert bench("--workload", "c", "--phases", "run", *SHORT_RUN_ARGUMENTS)[0]["errors"] == {}


def test_the_latest_distribution_favours_the_newest_keys() -> None:
    keys = list(range(100))
    positions = latest(keys, Random(1))
    assert [place for place, _ in Counter(islice(positions, 5000)).most_common(2)] == [99, 98]
    keys.append(100)
    assert Counter(islice(positions, 5000)).most_common(1)[0][0] == 100


@pytest.mark.parametrize(
    "words",
    [
        *("--workload a,put", "--workload a --check", "--workload a --reads 5", "--fields 3", "--phases load"),
        *("--workload a --value-bytes 5 --fields 2", "--output absent/run.json"),
    ],
)
def test_contradictory_options_are_refused(words: str, cluster: FakeCluster) -> None:
    assert run(["bench", *words.split()]) == 2
    assert cluster.buckets == {}


def test_two_result_files_can_be_compared(bench: Bench, capfd: pytest.CaptureFixture[str]) -> None:
    printed = bench(
        "--workload", "mixed,put", "--rate", "500", "--output", "a.json", "--password", "hidden", *SHORT_RUN_ARGUMENTS
    )
    bench("--workload", "mixed", "--rate", "1000", "--output", "b.json", "--processes", "2", *SHORT_RUN_ARGUMENTS)
    assert [phase["report"] for phase in json.loads(Path("a.json").read_text())["phases"]] == printed
    assert "hidden" not in Path("a.json").read_text()
    assert read_results(Path("b.json")).phases[0].latencies_us().total() == 100
    unlike, *rows = bench("compare", "a.json", "b.json")
    assert (unlike["different"]["rate"], unlike["only_first"], unlike["only_second"]) == ([500, 1000], ["put"], [])
    assert [row["operation"] for row in rows] == ["all", "get", "put"]
    rates = rows[0]["ops_per_s"]
    assert rates["first"] == printed[0]["ops_per_s"]
    assert rates["ratio"] == pytest.approx(rates["second"] / rates["first"], abs=1e-4)
    assert run(["bench", "compare", "a.json", "b.json"]) == 0
    assert "p99_ms" in capfd.readouterr().out


@pytest.mark.extended  # Importing matplotlib takes seconds.
def test_bench_plot_draws_result_files_as_svg_and_png(bench: Bench) -> None:
    pytest.importorskip("matplotlib")
    bench("--workload", "get,put", "--output", "a.json", *SHORT_RUN_ARGUMENTS)
    assert bench("plot", "a.json", "--output", "a.svg") == [{"output": "a.svg"}]
    assert all(text in Path("a.svg").read_text() for text in ("Latency by percentile", "Throughput", ">get<", ">put<"))
    bench("plot", "a.json", "a.json", "--output", "a.png")
    assert Path("a.png").read_bytes().startswith(b"\x89PNG")


def test_plotting_without_matplotlib_says_how_to_install_it(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    bench("--workload", "get", "--output", "a.json", *SHORT_RUN_ARGUMENTS)
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    assert run(["bench", "plot", "a.json", "--output", "a.svg"]) == 1
    assert "pip install matplotlib" in capfd.readouterr().err


@pytest.mark.parametrize(("old", "new"), [('"format": 1', '"format": 2'), ("HISTF", "HISTFx"), ("{", "[")])
def test_files_that_are_not_bench_results_are_refused(
    bench: Bench, old: str, new: str, capfd: pytest.CaptureFixture[str]
) -> None:
    bench("--workload", "get", "--output", "a.json", *SHORT_RUN_ARGUMENTS)
    Path("b.json").write_text(Path("a.json").read_text().replace(old, new))
    assert run(["bench", "compare", "a.json", "b.json"]) == 1
    assert "b.json" in capfd.readouterr().err


@given(st.dictionaries(st.integers(1, histograms.LATENCY_US_MAX), st.integers(1, 10**9), max_size=20))
def test_encoded_histograms_keep_three_significant_digits(latencies_us: dict[int, int]) -> None:
    decoded = histograms.decode(histograms.encode(latencies_us))
    expected = Counter[int]()
    for latency_us, count in latencies_us.items():
        highest = min(value for value in decoded if value >= latency_us)
        assert highest <= latency_us * 1.001
        expected[highest] += count
    assert decoded == expected
