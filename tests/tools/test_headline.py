"""The command for the headline figures refuses unfair runs, and compares only stores that sync alike."""

import itertools
import json
import os
import shutil
import subprocess
import sys
from contextlib import nullcontext

import pytest
from benchmarks.headline import conditions, measure, parts
from benchmarks.headline.conditions import count_busy_cores
from benchmarks.headline.figures import Row, format_tables
from benchmarks.headline.parts import FULL, Run


@pytest.mark.extended
def test_the_command_refuses_an_uncompiled_checkout():
    command = [sys.executable, "-m", "benchmarks.headline.measure", "--only", "tables"]
    environment = os.environ | {"QUORATE_PURE": "1"}
    done = subprocess.run(command, cwd=conditions.ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "make compile" in done.stderr


def test_stolen_time_is_busy_but_waiting_for_the_disk_and_other_cores_are_not():
    before = "".join(f"cpu{core} 5 0 5 50 0 0 0 0 0 0\n" for core in (0, 1, 10))
    after = "cpu0 15 0 5 130 0 0 0 10 10 0\ncpu1 5 0 5 100 50 0 0 0 0 0\ncpu10 105 0 5 50 0 0 0 0 0 0\n"
    assert count_busy_cores(before, after, {0, 1}) == pytest.approx(0.2)


def test_a_part_after_which_the_cores_are_busy_is_not_saved(tmp_path, monkeypatch):
    busy = [0.0]

    def disturbed_part(_):
        busy[0] = 0.5
        yield Row("disturbed", {"Quorate": 1})

    monkeypatch.setattr(conditions, "SAMPLE_S", 0)
    monkeypatch.setattr(conditions, "count_busy_cores", lambda *_: busy[0])
    monkeypatch.setattr(measure, "PARTS", {"a": lambda _: [Row("quiet", {"Quorate": 1})], "b": disturbed_part})
    recorded = conditions.Conditions("0.16.0", "abc1234", "a processor", 2, "Python 3.11.2", "2027-01-04")
    with pytest.raises(SystemExit, match=r"0\.50 cores"):
        measure.measure_parts(Run(False, FULL, tmp_path), ["a", "b"], recorded)
    assert [one["title"] for one in json.loads((tmp_path / "figures.json").read_text())["rows"]] == ["quiet"]
    assert all(fact in (tmp_path / "tables.md").read_text() for fact in ("abc1234", "a processor", "Python 3.11.2"))


def test_a_second_run_replaces_the_figures_in_the_pages_and_nothing_else(tmp_path):
    readme, performance = tmp_path / "README.md", tmp_path / measure.PERFORMANCE_PAGE
    performance.parent.mkdir(parents=True)
    for page in (readme, performance):
        shutil.copy(conditions.ROOT / page.relative_to(tmp_path), page)
    recorded = conditions.Conditions("0.17.0", "abc1234", "a processor", 2, "Python 3.11.2", "2027-01-04")

    def publish(rate):
        measure.publish_results(tmp_path, [Row("a", {"x": rate}, True), Row("b", {"x": rate + 1})], recorded)
        return readme.read_text() + performance.read_text()

    first = publish(98_761)
    assert "98,761" in readme.read_text() and "98,762" in performance.read_text() and "## Latency" in first
    assert publish(87_651) == first.replace("98,76", "87,65")


@pytest.mark.parametrize("growth", [1.0, 1.1])
def test_cassandra_is_measured_only_if_its_rates_stop_rising(growth, monkeypatch):
    rates = (1_000 * growth**window for window in itertools.count())
    monkeypatch.setattr(parts.throughput, "load", lambda *_, **__: {"ops_per_s": next(rates)})
    with pytest.raises(SystemExit) if growth > 1 else nullcontext():
        parts._warm_up_cassandra(None, FULL, ("put",))


def test_rows_with_the_same_stores_share_a_table():
    rows = [
        Row("rate", {"Quorate": 2_000, "etcd": "default"}),
        Row("jobs", {"Quorate": 30}),
        Row("p99", {"Quorate": 4, "etcd": None}),
    ]
    first, second = (table.splitlines()[2:] for table in format_tables(rows).split("\n\n"))
    assert first == ["| rate | 2,000 | default |", "| p99 | 4.00 | overloaded |"]
    assert second == ["| jobs | 30 |"]


def test_the_readmes_table_has_twenty_figures_and_each_row_has_stores_that_sync_alike(tmp_path, monkeypatch):
    synced, unsynced = 1.0, 2.0

    def start(*_, is_synced):
        return synced if is_synced else unsynced

    def measure_rates(contenders, clusters, _):
        rates = {each.title: [{"ops_per_s": clusters[each.store]}] for each in contenders}
        return {(phase, parts.IN_FLIGHT): rates for phase in contenders[0].phases}

    def measure_tails(contenders, clusters, _):
        return {each.title: {FULL.tail_rate: clusters[each.store]} for each in contenders}

    monkeypatch.setattr(parts.stores, "installed_version", lambda _: "1.0.0")
    monkeypatch.setattr(parts.throughput, "start", start)
    monkeypatch.setattr(parts.throughput, "measure", measure_rates)
    monkeypatch.setattr(parts.throughput, "pin_to_cores", lambda *_, **__: None)
    monkeypatch.setattr(parts.latency, "measure", measure_tails)
    monkeypatch.setattr(parts.latency, "without_overload", lambda curves, _: curves)
    monkeypatch.setattr(parts.latency, "percentile", lambda value, _: value)
    rows = parts.measure_requests(Run(True, FULL._replace(java_warm_up_s=0), tmp_path))
    cells = [cell for row in rows if row.is_for_readme for cell in row.cells_by_store.values()]
    assert [cell for cell in cells if not isinstance(cell, str)] == [synced] * 15 + [unsynced] * 5
