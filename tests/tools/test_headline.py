"""The command for the headline figures refuses unfair runs, and its tables hide no bad ratio."""

import itertools
import json
import os
import subprocess
import sys
from contextlib import nullcontext

import pytest
from benchmarks.headline import conditions, measure, parts
from benchmarks.headline.conditions import Installation, count_busy_cores, find_objections
from benchmarks.headline.figures import Figure, choose_for_readme, format_table
from benchmarks.headline.parts import FULL, Run

COMPILED = Installation("new/python", "3.11.2 (main)", "0.16.0", True)


def test_both_releases_must_be_compiled_and_use_the_same_python():
    old = COMPILED._replace(python="old/python", version="0.15.0")
    assert find_objections(COMPILED, old) == []
    (objection,) = find_objections(COMPILED, old._replace(is_compiled=False))
    assert "old/python" in objection
    (objection,) = find_objections(COMPILED, old._replace(python_build="3.11.7 (main)"))
    assert "3.11.7" in objection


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
        yield Figure("disturbed", 1, 1, {})

    monkeypatch.setattr(conditions, "SAMPLE_S", 0)
    monkeypatch.setattr(conditions, "count_busy_cores", lambda *_: busy[0])
    monkeypatch.setattr(measure, "PARTS", {"a": lambda _: [Figure("quiet", 1, 1, {})], "b": disturbed_part})
    recorded = conditions.Conditions("0.16.0", "abc1234", "0.15.0", "a processor", 2, "Python 3.11.2", "2027-01-04")
    with pytest.raises(SystemExit, match=r"0\.50 cores"):
        measure.measure_parts(Run("", False, FULL, tmp_path), ["a", "b"], recorded)
    assert [one["work"] for one in json.loads((tmp_path / "figures.json").read_text())["figures"]] == ["quiet"]
    assert all(fact in (tmp_path / "tables.md").read_text() for fact in ("abc1234", "a processor", "Python 3.11.2"))


@pytest.mark.parametrize("growth", [1.0, 1.1])
def test_cassandra_is_measured_only_if_its_rates_stop_rising(growth, monkeypatch):
    rates = (1_000 * growth**window for window in itertools.count())
    monkeypatch.setattr(parts.throughput, "load", lambda *_, **__: {"ops_per_s": next(rates)})
    with pytest.raises(SystemExit) if growth > 1 else nullcontext():
        parts._warm_up_cassandra(None, FULL)


def test_a_ratio_is_above_one_where_quorate_does_better():
    figures = [
        Figure("rate", 2_000, 1_000, {"Redis": 8_000, "etcd": 0}),
        Figure("p99", 4, 8, {"Redis": 1, "etcd": None}, is_latency=True),
        Figure("goodput", 0.8, 0.2, {"Redis": 0.8, "etcd": 0.001}),
    ]
    assert format_table(figures, "0.15.0").splitlines()[2:] == [
        "| rate | 2,000 | 1,000 (2.00) | 8,000 (0.25) | etcd 0.00 |",
        "| p99 | 4.00 | 8.00 (2.00) | 1.00 (0.25) | etcd overloaded |",
        "| goodput | 0.80 | 0.20 (4.00) | 0.80 (1.00) | etcd 0.00 (over 50) |",
    ]


def test_the_readmes_table_has_the_worst_ratio_to_each_peer_and_to_the_last_release():
    figures = [
        Figure("marked", 10, 5, {"Redis": 20, "etcd": 5}, is_for_readme=True),
        Figure("unremarkable", 10, 9, {"Redis": 30}),
        Figure("slower than before", 10, 11, {"Redis": 20}),
        Figure("far behind Redis", 10, 5, {"Redis": 110}),
        Figure("overloaded", None, None, {"etcd": 5}, is_latency=True),
    ]
    assert choose_for_readme(figures) == [figure for figure in figures if figure.work != "unremarkable"]
