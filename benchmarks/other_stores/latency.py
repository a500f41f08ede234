"""Measure p50, p99 and p99.9 against the offered load, for both kinds of bucket, etcd and Redis Cluster.

    python -m benchmarks.other_stores.latency [--rates 1000,2000,…] [--nodes 3] [--rounds 3] [--plot latency.svg]

Half of the requests are puts and half are gets, of random keys. They are due at random times, however long earlier ones
take (an open loop), and latency counts from the time due. So a stall affects every request that was due during it.

All clusters stay up, and take turns at each rate. The percentiles are those of all rounds together. A store is
*overloaded* at a rate if a request fails or its median exceeds 100 ms. Then it skips the higher rates of that round.
The results leave out a rate at which it was overloaded in most rounds. Otherwise, failed requests count as 10 s.

Short turns miss the stores' flushes. For a tail that includes them, use `--rates 2000 --rounds 1 --seconds 180`.

`stores.py` has the settings. The first run installs the other stores, and needs Go 1.27 and micromamba.
"""

import argparse
import importlib
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.other_stores.stores import Cluster, install
from benchmarks.other_stores.throughput import Contender, load, start, wait_until_idle
from benchmarks.shared.local_nodes import say, say_table

CONTENDERS: Final = (
    Contender("Quorate", "quorate"),
    Contender("Quorate, `--conflicts none`", "quorate-consensus"),
    Contender("etcd", "etcd"),
    Contender("Redis Cluster", "redis"),
)
STORES: Final = [each.store for each in CONTENDERS]
PERCENTILES: Final = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}
OVERLOADED_P50_MS: Final = 100
FAILED_REQUEST_MS: Final = 10_000
"""The latency that is recorded for a failed request, which is the load generator's timeout."""
WARM_UP_S: Final = 0.3


class RoundResult(NamedTuple):
    """The results of one store at one rate, in one round."""

    latencies_ms: list[float]
    cpu_us: float
    overloaded: bool


Curves = dict[str, dict[int, list[RoundResult]]]
"""The results of all rounds, by contender and then by rate."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", default="1000,2000,4000,8000,16000", help="requests a second")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=STORES, help="which stores")
    parser.add_argument("--nodes", type=int, default=3, help="size of each cluster; Redis has a replica for each too")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each store at each rate")
    parser.add_argument("--seconds", type=float, default=2, help="the shortest duration of a turn")
    parser.add_argument("--requests", type=int, default=5_000, help="the fewest requests in a turn")
    parser.add_argument("--value-bytes", type=int, default=1_000, help="size of each value")
    parser.add_argument("--keys", type=int, default=10_000, help="number of keys")
    parser.add_argument("--plot", type=Path, help="an SVG or PNG file; needs matplotlib")
    options = parser.parse_args()
    install(options.stores)
    contenders = [each for each in CONTENDERS if each.store in options.stores]
    with tempfile.TemporaryDirectory(prefix="quorate-latency-") as folder, ExitStack() as stack:
        clusters = {store: start(store, Path(folder), stack, options.nodes) for store in options.stores}
        curves = without_overload(measure(contenders, clusters, options), options.rounds)
    report(curves)
    if options.plot:
        plot(curves, options.plot)


def measure(contenders: Sequence[Contender], clusters: dict[str, Cluster], options: argparse.Namespace) -> Curves:
    sizes = {"keys": options.keys, "value_bytes": options.value_bytes}
    for each in contenders:
        load(each, clusters[each.store], "fill", **sizes)
    curves: Curves = {each.title: defaultdict(list) for each in contenders}
    for number in range(1, options.rounds + 1):
        keeping_up = list(contenders)
        for rate in sorted(map(int, options.rates.split(","))):
            seconds = max(options.seconds, options.requests / rate)
            for each in list(keeping_up):
                wait_until_idle(clusters)
                result = load(
                    each, clusters[each.store], "mixed", rate=rate, seconds=seconds, warm_up=WARM_UP_S, **sizes
                )
                failed = sum(result["errors"].values())
                latencies_ms = [one / 1e6 for one in result.pop("latencies_ns") or []] + [FAILED_REQUEST_MS] * failed
                turn = RoundResult(latencies_ms, result["cpu_us"], failed > 0 or result["p50_ms"] > OVERLOADED_P50_MS)
                figures = " / ".join(f"{percentile([turn], share):.1f}" for share in PERCENTILES.values())
                say(f"round {number}  {rate:6}/s  {each.title:26} {figures} ms  {result['errors'] or ''}")
                curves[each.title][rate].append(turn)
                if turn.overloaded:
                    keeping_up.remove(each)
    return curves


def without_overload(curves: Curves, rounds: int) -> Curves:
    return {
        title: {rate: turns for rate, turns in curve.items() if sum(not one.overloaded for one in turns) > rounds / 2}
        for title, curve in curves.items()
    }


def percentile(turns: list[RoundResult], share: float) -> float:
    ordered = sorted(latency for turn in turns for latency in turn.latencies_ms)
    return ordered[int(share * (len(ordered) - 1))]


def report(curves: Curves) -> None:
    for rate in sorted({rate for curve in curves.values() for rate in curve}):
        rows = []
        for title, curve in curves.items():
            if turns := curve.get(rate):
                cores = rate * sum(turn.cpu_us for turn in turns) / len(turns) / 1e6
                rows.append([title, *(f"{percentile(turns, one):.1f}" for one in PERCENTILES.values()), f"{cores:.2f}"])
        say_table([f"{rate:,} requests a second", *(f"{name}, ms" for name in PERCENTILES), "cores"], rows)


def plot(curves: Curves, path: Path) -> None:
    figure = importlib.import_module("matplotlib.figure").Figure(figsize=(10, 3.8), layout="constrained")
    rates = sorted({rate for curve in curves.values() for rate in curve})
    panels = figure.subplots(1, len(PERCENTILES), sharex=True, sharey=True)
    for axes, (name, share) in zip(panels, PERCENTILES.items(), strict=True):
        for (title, curve), marker in zip(curves.items(), "osD^", strict=False):
            latencies_ms = [percentile(turns, share) for turns in curve.values()]
            axes.loglog(list(curve), latencies_ms, marker=marker, markersize=4, label=title.replace("`", ""))
        axes.set(title=name, xlabel="offered requests a second")
        axes.set_xticks(rates, [f"{rate:,}" for rate in rates], fontsize=8)
        axes.minorticks_off()
        axes.yaxis.set_major_formatter("{x:g}")
        axes.grid(color="#d8dee4", linewidth=0.6)
    panels[0].set_ylabel("latency, ms")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside upper center", ncols=len(curves), frameon=False)
    figure.savefig(path, dpi=110)


if __name__ == "__main__":
    main()
