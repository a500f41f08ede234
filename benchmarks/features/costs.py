"""Time each feature through each interface, on small and large data, beside the nearest plain operation.

    python -m benchmarks.features.costs [--only REGEX] [--sizes 10 100000] [--seed 1] [--json FILE]

Each size gets three new nodes, and random data with that many keys or members (`dataset.py`). One client sends one
request at a time. A row's ratio compares processor times, because other programs distort elapsed times more. It counts
the nodes' event loops, and the client too if that is Quorate's own. A request whose result grows with the data is
compared with a plain read of as much. The last table has the highest ratios. The larger size takes many minutes.

`--only` searches each row's label, such as "redis none HGETALL $hash". The plain operations of these rows run too.
"""

import argparse
import json
import re
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from benchmarks.features import cli_cases, dynamodb_cases, http_cases, python_cases, redis_cases
from benchmarks.features.dataset import Dataset
from benchmarks.features.timing import Cost, Group, Meter
from benchmarks.shared.local_nodes import running_cluster, say, say_table
from quorate._compiled import BUILD
from quorate.base.errors import QuorateError

INTERFACES = (redis_cases, http_cases, dynamodb_cases, python_cases, cli_cases)
HEADINGS = ["case", "size", "elapsed, ms", "nodes, ms", "client, ms", "plain operation", "ratio"]
WORST_ROWS = 20


class Row(NamedTuple):
    label: str
    size: int
    cost: Cost
    plain: str
    ratio: float

    def cells(self) -> list[str]:
        times = [f"{one:.2f}" for one in self.cost]
        return [self.label[:100], f"{self.size:,}", *times, self.plain[:40], f"{self.ratio:.1f}"]


def measure_group(group: Group, meter: Meter, size: int, only: re.Pattern[str], errors: list[str]) -> Iterator[Row]:
    """Measure the selected cases of `group`. A case that fails is added to `errors`."""
    plain, *others = group.cases
    selected = [case for case in others if only.search(f"{group.interface} {case.name}")]
    if not selected and not only.search(f"{group.interface} {plain.name}"):
        return
    plain_ms = 0.0
    for case in (plain, *selected):
        label = f"{group.interface} {case.name}"
        try:
            cost = meter.measure(case)
        except QuorateError as error:
            errors.append(f"{label}, with {size:,}: {error}")
            if case is plain:
                return
            continue
        used_ms = cost.nodes_ms + (cost.client_ms if group.counts_client else 0)
        plain_ms = plain_ms or used_ms
        yield Row(label, size, cost, plain.name, used_ms / plain_ms)


def measure_size(size: int, options: argparse.Namespace, errors: list[str]) -> Iterator[Row]:
    with (
        tempfile.TemporaryDirectory(prefix="quorate-features-") as folder,
        running_cluster(Path(folder, "data"), 3) as nodes,
        closing(Dataset(nodes, Path(folder), size, options.seed)) as data,
    ):
        meter = Meter([nodes.pid(number) for number in (1, 2, 3)])
        for interface in INTERFACES:
            for group in interface.groups(data):
                yield from measure_group(group, meter, size, options.only, errors)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=re.compile, default=re.compile(""), help="a regular expression for the labels")
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 100_000], help="numbers of keys and members")
    parser.add_argument("--seed", type=int, default=1, help="chooses the names and values")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    rows: list[Row] = []
    errors: list[str] = []
    say(f"build: {BUILD}\n\n| {' | '.join(HEADINGS)} |\n{'|---' * len(HEADINGS)}|")
    for size in options.sizes:
        for row in measure_size(size, options, errors):
            rows.append(row)
            say(f"| {' | '.join(row.cells())} |")
    say_table(HEADINGS, [row.cells() for row in sorted(rows, key=lambda row: -row.ratio)[:WORST_ROWS]])
    if options.json:
        options.json.write_text(json.dumps([{**row._asdict(), "cost": row.cost._asdict()} for row in rows]))
    if errors:
        raise SystemExit("\n".join(["These cases have failed:", *errors]))


if __name__ == "__main__":
    main()
