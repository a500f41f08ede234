"""The rows of the headline table, and their Markdown."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

REDIS = "Redis"
RATIO_SHOWN_MAX = 50
"""A higher ratio comes from a store that has answered only a handful of requests, so its digits mean nothing."""


class Figure(NamedTuple):
    """One kind of work, on Quorate and beside it. A value of None means that the store was overloaded."""

    work: str
    ours: float | None
    baseline: float | None
    peers: dict[str, float | None]
    is_latency: bool = False
    is_for_readme: bool = False

    def ratio_to(self, other: float | None) -> float | None:
        """Return a ratio that is above 1 if Quorate does better than `other`, or None if there is no finite one."""
        if other is None:
            return None
        if self.ours is None:
            return 0.0
        dividend, divisor = (other, self.ours) if self.is_latency else (self.ours, other)
        return dividend / divisor if divisor else None


def choose_for_readme(figures: Sequence[Figure]) -> list[Figure]:
    """Return the marked figures, and those with the worst ratio to the last release or to any one peer."""
    ratios_by_rival: dict[str, list[tuple[float, int]]] = {}
    for index, figure in enumerate(figures):
        for rival, value in {"": figure.baseline, **figure.peers}.items():
            if (ratio := figure.ratio_to(value)) is not None:
                ratios_by_rival.setdefault(rival, []).append((ratio, index))
    worst = {min(ratios)[1] for ratios in ratios_by_rival.values()}
    return [figure for index, figure in enumerate(figures) if figure.is_for_readme or index in worst]


def format_table(figures: Sequence[Figure], baseline_version: str) -> str:
    rows = [["Work", "Quorate", baseline_version, REDIS, "Other peers"]]
    for figure in figures:
        cells = {name: _format_with_ratio(figure, value) for name, value in figure.peers.items()}
        redis = cells.pop(REDIS, "–")
        others = "; ".join(f"{name} {cell}" for name, cell in cells.items()) or "–"
        rows.append([figure.work, _format(figure.ours), _format_with_ratio(figure, figure.baseline), redis, others])
    head, *body = ("| " + " | ".join(row) + " |" for row in rows)
    return "\n".join([head, "|---" * len(rows[0]) + "|", *body])


def _format_with_ratio(figure: Figure, value: float | None) -> str:
    ratio = figure.ratio_to(value)
    if ratio is None:
        return _format(value)
    shown = f"over {RATIO_SHOWN_MAX}" if ratio > RATIO_SHOWN_MAX else f"{ratio:.2f}"
    return f"{_format(value)} ({shown})"


def _format(value: float | None) -> str:
    if value is None:
        return "overloaded"
    return f"{value:,.0f}" if value >= 10 else f"{value:.2f}"
