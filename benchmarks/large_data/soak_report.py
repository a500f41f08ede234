"""Judges and plots the samples of `soak.py`."""

import importlib
from pathlib import Path
from statistics import fmean
from typing import Any

from benchmarks.shared.local_nodes import check_target, say

GROWTH_MAX = 1.1
CACHE_DISK_MB_MAX = 1_000
DONE_SHARE_MIN = 0.9
"""A run proves nothing if much of its work was refused or skipped."""
NODE_CURVES = {"disk_mb": "disk, MB", "memory_mb": "memory, MB", "metadata_kb": "metadata, kB"}
COST_TITLE = "processor ms per operation"
CONTROLS = {"client_cpu_s": "the clients' processor s per sample", "load": "the machine's load average"}
"""The clients' work is constant. So if these change, the machine has, and the nodes' processor time changes with it."""

Sample = dict[str, Any]
Verdict = tuple[str, str, str, bool]
"""The subject, what was measured, what is required, and whether that is met."""


def judge(samples: list[Sample]) -> bool:
    """Print each requirement, and return whether all are met."""
    third = samples[len(samples) // 2 : 3 * len(samples) // 4]
    last = samples[3 * len(samples) // 4 :]
    is_measured = bool(third) and all(all(one["nodes"].values()) for one in third + last)
    verdicts = [("all nodes were measured throughout the second half", str(is_measured), "True", is_measured)]
    if is_measured:
        verdicts += [_judge_work(third + last, name) for name in last[0]["done"]]
        is_cache = list(last[0]["done"]) == ["cache"]
        verdicts += [_judge_peak(samples)] if is_cache else _judge_growth(third, last)
    for verdict in verdicts:
        check_target(*verdict)
    if is_measured and "load" in last[0]:
        for name, title in CONTROLS.items():
            before, after = (fmean(one[name] for one in part) for part in (third, last))
            say(f"     {title}, third and last quarter: {before:.3f} and {after:.3f}")
    return all(is_met for *_, is_met in verdicts)


def _judge_work(samples: list[Sample], name: str) -> Verdict:
    share = sum(one["done"][name] for one in samples) / sum(one["offered"][name] for one in samples)
    return f"{name}, done in the second half", f"{share:.0%}", f"{DONE_SHARE_MIN:.0%}", share >= DONE_SHARE_MIN


def _judge_peak(samples: list[Sample]) -> Verdict:
    peak_mb = max(node["disk_mb"] for one in samples for node in one["nodes"].values() if node)
    return "most disk on any node", f"{peak_mb:,.0f} MB", f"below {CACHE_DISK_MB_MAX:,}", peak_mb < CACHE_DISK_MB_MAX


def _judge_growth(third: list[Sample], last: list[Sample]) -> list[Verdict]:
    means = {
        title: [fmean(node[name] for one in part for node in one["nodes"].values()) for part in (third, last)]
        for name, title in NODE_CURVES.items()
    }
    means[COST_TITLE] = [cost_ms(third), cost_ms(last)]
    wanted = f"at most {GROWTH_MAX - 1:.0%} more"
    return [
        (f"{title}, third and last quarter", f"{before:,.2f} and {after:,.2f}", wanted, after <= GROWTH_MAX * before)
        for title, (before, after) in means.items()
    ]


def cost_ms(samples: list[Sample]) -> float:
    """Return the processor time of all nodes for each operation, including background work."""
    operations = sum(sum(one["done"].values()) for one in samples)
    return float(1000 * sum(one["cpu_s"] for one in samples) / operations) if operations else float("nan")


def plot(samples: list[Sample], path: Path) -> None:
    figure = importlib.import_module("matplotlib.figure").Figure(figsize=(8, 10), layout="constrained")
    *by_node, cost, errors = figure.subplots(len(NODE_CURVES) + 2, sharex=True)
    minutes = [one["at_s"] / 60 for one in samples]
    for axes, curve in zip(by_node, NODE_CURVES, strict=True):
        for name in samples[0]["nodes"]:
            axes.plot(minutes, [(one["nodes"][name] or {}).get(curve) for one in samples], label=name)
    cost.plot(minutes, [cost_ms([one]) for one in samples])
    errors.plot(minutes, [sum(one["errors"].values()) for one in samples])
    for axes, title in zip(figure.axes, [*NODE_CURVES.values(), COST_TITLE, "errors"], strict=True):
        axes.set(ylabel=title, ylim=(0, 1.05 * axes.get_ylim()[1]))
        axes.grid(color="#d8dee4", linewidth=0.6)
    by_node[0].legend()
    figure.supxlabel("minutes")
    figure.savefig(path, dpi=120)
