"""Prints, stores and plots the points of `goodput.py`."""

import importlib
import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks.availability.peak.point import Point, Rates
from benchmarks.availability.peak.workloads import WORKLOADS
from benchmarks.shared.local_nodes import say, say_table

GOODPUT_MIN, RECOVERY_S_MAX = 0.8, 2.0
AIMED_LOAD_MIN = 2
UNSENT_SHARE_MAX = 0.05


def missed_aims(point: Point) -> list[str]:
    missed = [*point.operators_misses]
    if shortfall := describe_shortfall(point):
        missed.append(shortfall)
    if point.load >= AIMED_LOAD_MIN and point.goodput < GOODPUT_MIN:
        missed.append(f"goodput {point.goodput:.2f} (aim: at least {GOODPUT_MIN})")
    if point.recovery_s is None or point.recovery_s > RECOVERY_S_MAX:
        missed.append(f"full service after {format_recovery(point)} s (aim: at most {RECOVERY_S_MAX:g})")
    return missed


def describe_shortfall(point: Point) -> str:
    """Return why the generator could not offer the load, or nothing if it could."""
    peak = point.peak
    due = peak.sent_per_s + peak.late_per_s + peak.crowded_per_s
    if due - peak.sent_per_s <= UNSENT_SHARE_MAX * due:
        return ""
    return (
        f"the generator offered only {point.offered:.1f} times the capacity: it was too slow for "
        f"{peak.late_per_s / due:.0%} of the requests, and had no free connection for {peak.crowded_per_s / due:.0%}. "
        "Lower the capacity with --cores or --capacity-max"
    )


def format_recovery(point: Point) -> str:
    return f"over {point.recovery_s_max:g}" if point.recovery_s is None else f"{point.recovery_s:.1f}"


def say_point(point: Point) -> None:
    say(
        f"  load {point.load:g}, timeout {point.timeout_ms} ms: goodput {point.goodput:.2f}, "
        f"{point.goodput_per_cpu:.2f} by processor time; full service after {format_recovery(point)} s"
    )
    say(
        f"    cores: servers {point.peak.server_cores:.2f}, generator {point.peak.generator_cores:.2f}; "
        f"memory {point.grown_mib:+} MiB; failed attempts: {format_counts(point.failures)}"
    )
    say(f"    replies in each second: {' '.join(map(str, point.answered_each_s))}")
    for name, client in point.patient.items():
        errors = format_counts(client["errors"])
        say(f"    patient {name}: {client['per_s']:.1f} a second, worst {client['worst_ms']:.0f} ms, errors: {errors}")
    if point.operators_summary:
        say(f"    operators: {point.operators_summary}")
    if shortfall := describe_shortfall(point):
        say(f"    NOTE {shortfall}")
    for violation in point.violations:
        say(f"    FAIL {violation}")


def format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in list(counts.items())[:5]) or "none"


def say_summary(points: list[Point]) -> None:
    headings = ["store", "workload", "capacity", "timeout, ms", "load", "offered", "goodput", "by processor time"]
    rows = [
        [
            *(one.store, one.workload, f"{one.capacity.answered_per_s:,.0f}", str(one.timeout_ms), f"{one.load:g}"),
            *(f"{one.offered:.1f}", f"{one.goodput:.2f}", f"{one.goodput_per_cpu:.2f}", format_recovery(one)),
            "too slow" if describe_shortfall(one) else "kept up",
        ]
        for one in points
    ]
    say_table([*headings, "recovery, s", "generator"], rows)


def write_points(path: Path, command: list[str], points: list[Point]) -> None:
    def to_document(point: Point) -> dict[str, Any]:
        shares = {"offered": point.offered, "goodput": point.goodput, "goodput_per_cpu": point.goodput_per_cpu}
        rates = {"capacity": point.capacity._asdict(), "peak": point.peak._asdict()}
        return {**asdict(point), **rates, "shares": shares}

    path.write_text(json.dumps({"arguments": command, "points": list(map(to_document, points))}, indent=1))


def read_points(path: Path) -> list[Point]:
    points = []
    for document in json.loads(path.read_text())["points"]:
        del document["shares"]
        points.append(Point(**document | {name: Rates(**document[name]) for name in ("capacity", "peak")}))
    return points


def plot(points: list[Point], path: Path) -> None:
    """Draw a row for each workload and timeout. A point stands at the load that was really offered."""
    rows = list(dict.fromkeys((point.workload, point.timeout_ms) for point in points))
    stores = list(dict.fromkeys(point.store for point in points))
    size = (10, 0.6 + 3.2 * len(rows))
    figure = importlib.import_module("matplotlib.figure").Figure(figsize=size, layout="constrained")
    lines = {}
    for row, panels in zip(rows, figure.subplots(len(rows), 3, sharex=True, squeeze=False), strict=True):
        shown = sorted((one for one in points if (one.workload, one.timeout_ms) == row), key=lambda one: one.load)
        for number, store in enumerate(stores):
            curve = [point for point in shown if point.store == store]
            style = {"color": f"C{number}", "marker": "osD^v<>"[number % 7], "markersize": 4, "clip_on": False}
            offered = [point.offered for point in curve]
            (lines[store],) = panels[0].plot(offered, [point.goodput for point in curve], **style)
            panels[1].plot(offered, [point.goodput_per_cpu for point in curve], **style)
            waits_s = [one.recovery_s_max if one.recovery_s is None else one.recovery_s for one in curve]
            panels[2].plot(offered, waits_s, **style)
        label_panels(panels, shown)
    figure.legend(lines.values(), lines, loc="outside upper center", ncols=len(lines), frameon=False)
    figure.savefig(path, dpi=110)


def label_panels(panels: Any, shown: list[Point]) -> None:
    first = shown[0]
    top = 1.05 * max(1, *(max(point.goodput, point.goodput_per_cpu) for point in shown))
    name = f"{WORKLOADS[first.workload].title}, timeout {first.timeout_ms:,} ms"
    panels[0].set(title="goodput a second", ylabel=f"{name}\nshare of that at capacity", ylim=(0, top))
    panels[1].set(title="goodput by processor time", ylim=(0, top))
    limit_s = first.recovery_s_max
    panels[2].set(title="seconds until full service", ylim=(0, 1.05 * limit_s))
    panels[2].set_yticks([0, limit_s / 2, limit_s], ["0", f"{limit_s / 2:g}", f"≥ {limit_s:g}"])
    for axes in panels:
        axes.set(xscale="log", xlabel="offered load, multiple of capacity")
        axes.set_xticks([0.5, 1, 2, 4, 10], ["0.5", "1", "2", "4", "10"])
        axes.minorticks_off()
        axes.grid(color="#d8dee4", linewidth=0.6)
