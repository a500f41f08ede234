"""Measures each interface's tables, and writes them as the text of `counts.txt`."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from tests.round_trips import dynamodb_rows, http_rows, python_rows, redis_rows
from tests.round_trips.far_cluster import FarCluster, Row

COUNTS = Path(__file__).with_name("counts.txt")
_PREFACE = """\
Round trips/syncs in series, and +ms spent on timers. `python -m tests.round_trips` writes this file.
"-": an always-writable bucket refuses the request.

One key: through its coordinator or leader, through another replica, and through the fourth host.
Many keys (1,000 unless a row says otherwise): through one of three hosts, and through one of four.
The Python client would send each key to a replica, as it does with three hosts.
Always-writable buckets are on the left, and conflicts=none buckets on the right. DynamoDB has only those.
"""
_REQUEST_WIDTH, _CELL_WIDTH = 64, 7
_BOTH_KINDS = ("siblings", "none")


class Table(NamedTuple):
    rows: Callable[[FarCluster], Iterator[Row]]
    kinds: tuple[str, ...]
    sizes: tuple[int, ...]


TABLES = {
    f"{name}, {keys}": Table(rows, kinds, sizes)
    for name, module, kinds in (
        ("Redis", redis_rows, _BOTH_KINDS),
        ("HTTP", http_rows, _BOTH_KINDS),
        ("Python", python_rows, _BOTH_KINDS),
        ("DynamoDB", dynamodb_rows, ("none",)),
    )
    for keys, rows, sizes in (("one key", module.one_key_rows, (4,)), ("many keys", module.many_keys_rows, (3, 4)))
}

Counts = dict[str, list[str]]
"""The cells of each request of one table."""


def measure(title: str) -> Counts:
    table, counts = TABLES[title], Counts()
    for conflicts in table.kinds:
        for size in table.sizes:
            for request, cells in table.rows(FarCluster(size, conflicts)):
                counts.setdefault(request, []).extend(cells)
    return counts


def text_of(counts_by_title: dict[str, Counts]) -> str:
    lines = []
    for title, counts in counts_by_title.items():
        lines += ["", f"# {title}"]
        for request, cells in counts.items():
            padded = " ".join([cell.ljust(_CELL_WIDTH) for cell in cells])
            lines.append(f"{request.ljust(_REQUEST_WIDTH)} | {padded}".rstrip())
    return _PREFACE + "\n".join(lines) + "\n"


def stored_counts() -> dict[str, Counts]:
    counts_by_title = {}
    for section in COUNTS.read_text(encoding="utf-8").split("\n# ")[1:]:
        title, *lines = section.splitlines()
        rows = [line.rpartition(" | ") for line in lines]
        counts_by_title[title] = {request.rstrip(): cells.split() for request, _, cells in rows}
    return counts_by_title
