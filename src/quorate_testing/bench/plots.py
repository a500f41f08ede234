"""Charts of runs: latency by percentile, and throughput over time. They need matplotlib, from the extra `plots`.

On the percentile axis, 90%, 99% and 99.9% are equally far apart, so the slowest operations are as visible as the
median.
"""

import importlib
import math
from pathlib import Path
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate_testing.bench.recorded import percentiles_ms
from quorate_testing.bench.results import Phase, Results

POINTS_PER_NINE: Final = 20
NINES_MAX: Final = 6


def plot(runs: dict[str, Results], path: Path) -> None:
    """Draw all phases of `runs`, which maps titles to results, into an SVG or PNG file. Raises `CallerError`."""
    suffix = path.suffix.lower()
    if suffix not in (".svg", ".png"):
        raise CallerError(f"cannot draw {path.name}: name a file that ends in .svg or .png")
    curves = [
        (f"{title}: {phase.report.phase}" if len(runs) > 1 else phase.report.phase, phase)
        for title, results in runs.items()
        for phase in results.phases
    ]
    if not any(phase.latencies_us() for _, phase in curves):
        raise CallerError("there is nothing to draw: no operation succeeded")
    try:
        matplotlib, figures = map(importlib.import_module, ("matplotlib", "matplotlib.figure"))
    except ImportError:
        raise CallerError("plots need matplotlib. Install it with: pip install matplotlib") from None
    timed = [(title, phase) for title, phase in curves if phase.windows and phase.recorded.window_s > 0]
    # Keep random ids and the date out of the SVG, so that equal runs give identical files.
    with matplotlib.rc_context({"svg.hashsalt": "quorate", "svg.fonttype": "none"}):
        figure = figures.Figure(figsize=(8, 8 if timed else 4.2), layout="constrained")
        _draw_latencies(figure.add_subplot(2 if timed else 1, 1, 1), curves)
        if timed:
            _draw_throughput(figure.add_subplot(2, 1, 2), timed)
        for axes in figure.axes:
            axes.grid(color="#d8dee4", linewidth=0.6)
            axes.legend(fontsize="small", frameon=False)
        try:
            figure.savefig(path, dpi=120, metadata={"Date": None} if suffix == ".svg" else None)
        except OSError as error:
            raise CallerError(f"cannot write {path}: {error.strerror}; name another file with --output") from None


def _draw_latencies(axes: Any, curves: list[tuple[str, Phase]]) -> None:
    most = 1.0
    for title, phase in curves:
        if latencies_us := phase.latencies_us():
            last = min(math.log10(latencies_us.total()), NINES_MAX)
            nines = [step / POINTS_PER_NINE for step in range(int(last * POINTS_PER_NINE) + 1)]
            # Percentile 0 would be a latency of 0, which a logarithmic axis cannot show.
            percentiles = [max(1e-9, _nines_to_percentile(nine)) for nine in nines]
            axes.plot(nines, percentiles_ms(latencies_us, percentiles), label=title)
            most = max(most, last)
    ticks = range(math.ceil(most) + 1)
    axes.set_xticks(ticks, [f"{_nines_to_percentile(tick):g}" for tick in ticks])
    axes.set(title="Latency by percentile", xlabel="percentile", ylabel="ms", yscale="log")
    axes.yaxis.set_major_formatter("{x:g}")


def _draw_throughput(axes: Any, curves: list[tuple[str, Phase]]) -> None:
    for title, phase in curves:
        # Omit the phase's last window if it is incomplete, because it would look like a collapse in throughput.
        windows = phase.windows[: max(1, int(phase.recorded.seconds / phase.recorded.window_s + 0.01))]
        seconds, rates = [window.at_s for window in windows], [window.ops_per_s for window in windows]
        axes.plot(seconds, rates, label=title, marker="." if len(windows) < 3 else "")
    axes.set(title="Throughput", xlabel="seconds since the phase began", ylabel="operations per second")
    axes.set_ylim(bottom=0)


def _nines_to_percentile(nines: float) -> float:
    return float(100 * (1 - 10**-nines))
