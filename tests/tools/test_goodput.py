"""The benchmark of goodput runs, and notices slow recoveries and broken guarantees."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from benchmarks.availability.peak.crowd import Tick
from benchmarks.availability.peak.point import Point, against_best_rate, average, compare_status, find_recovery_s
from benchmarks.availability.peak.report import missed_aims
from benchmarks.availability.peak.workloads import Counters, Workload

ROOT = Path(__file__).parents[2]


def tick(number, due=100, late=0, crowded=0, answered=0, prompt=0):
    return Tick(due, late, crowded, answered, {}, {str(number): prompt}, number / 10, number / 20, 0)


def status(takeovers=0, member="a"):
    return {"members": [{"id": member, "report": {"counters": {"group_takeovers": takeovers}}}]}


def test_requests_that_were_not_sent_do_not_count_as_offered():
    rates = average([tick(number, late=30, crowded=20, answered=10) for number in range(11)])
    assert (rates.sent_per_s, rates.answered_per_s, rates.answered_per_cpu_s) == (500, 100, 200)


def rates_of(**counts):
    return average([tick(number, **counts) for number in range(11)])


def point_of(**counts):
    return Point("Quorate", "mget", 4, 1_000, rates_of(answered=10), rates_of(**counts), {}, 0, 5, [])


@pytest.mark.parametrize(("later_round", "goodputs"), [(5, [0.5, 1]), (40, [0.25, 0.5])])
def test_the_capacity_is_the_best_rate_of_any_round_or_peak(later_round, goodputs):
    points = [point_of(answered=10), point_of(answered=20)]
    points = against_best_rate(points, rates_of(answered=10), rates_of(answered=later_round))
    assert [point.goodput for point in points] == pytest.approx(goodputs)


def test_a_load_that_the_generator_could_not_offer_meets_no_aim():
    assert not missed_aims(point_of(answered=10))
    assert missed_aims(point_of(answered=10, late=50))


@pytest.mark.parametrize(
    ("prompt", "recovery_s"),
    [
        ([100] * 10, 0),
        ([0] * 7 + [100] * 10, 0.7),
        ([100] * 6 + [0] * 4 + [100] * 10, 1),
        ([0] * 7 + [100] * 9, None),
        ([90] * 30, None),
    ],
)
def test_service_is_full_from_the_first_second_in_which_nearly_all_replies_are_prompt(prompt, recovery_s):
    ticks = [tick(number, prompt=count) for number, count in enumerate([0] * 5 + prompt)]
    assert find_recovery_s(ticks, first_calm=5) == recovery_s


@pytest.mark.parametrize(("value", "is_wrong"), [(2, True), (3, False), (5, False), (6, True)])
def test_a_counter_must_lie_between_the_acknowledged_and_attempted_increments_of_all_runs(value, is_wrong):
    counters = Counters(Workload("", "redis", keys=1))
    counters.add([1], [2])
    counters.add([2], [3])
    assert bool(counters.violations([value])) == is_wrong


def test_a_fault_excuses_a_takeover_but_not_a_replaced_host():
    assert not compare_status(status(3), status(3), had_fault=False)
    assert compare_status(status(3), status(4), had_fault=False)
    assert not compare_status(status(3), status(4), had_fault=True)
    assert compare_status(status(), status(member="b"), had_fault=True)


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.needs("go")
@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark pins processes to cores")
# With more calls in flight, the generator in Python falls seconds behind its schedule, and then sends nothing.
@pytest.mark.parametrize(("workloads", "connections"), [("counters,http-get", 10_000), ("python-put", 1_000)])
def test_a_short_peak_is_measured_and_plotted_and_breaks_no_guarantee(tmp_path, workloads, connections):
    options = f"--workload {workloads} --connections {connections}"
    options += " --load 2 --timeout-ms 500 --seconds 1 --recovery-max 1 --patient"
    files = [f"--json={tmp_path}/points.json", f"--plot={tmp_path}/plot.png"]
    command = [sys.executable, "-m", "benchmarks.availability.goodput", *options.split(), *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 3), done.stdout + done.stderr  # A busy machine may miss the aims.
    points = json.loads((tmp_path / "points.json").read_text())["points"]
    assert [point["workload"] for point in points] == workloads.split(",")
    assert all(point["peak"]["sent_per_s"] and sum(point["answered_each_s"]) and point["patient"] for point in points)
    assert (tmp_path / "plot.png").stat().st_size
