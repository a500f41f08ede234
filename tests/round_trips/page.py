"""Copies the main rows into the manual. Each table follows a comment that names it."""

import re
from pathlib import Path

from tests.round_trips.far_cluster import REFUSED
from tests.round_trips.tables import Counts
from tests.support.protocols.command_examples import lines_of

PAGE = Path(__file__).parents[2] / "docs" / "internals" / "round-trips.md"
_TABLE = re.compile(r"(<!-- python -m tests.round_trips: ([^\n]+) -->\n[^\n]+\n[^\n]+\n)(?:\|[^\n]+\n)*")
_MAIN_ROWS = {
    "Redis, one key": [
        *lines_of("GET s; SET s w; SET to w NX; DEL s; INCR n; HSET h f 2; HSET to f 1; HDEL h f; ZPOPMIN z"),
        *lines_of("EXPIRE n 99; RPUSH l 1; EVAL return 1 n; MSET s 1 to 2"),
        "INCR n; EXPIRE n 99",
        "MULTI; INCR n; EXPIRE n 99; EXEC",
    ],
    "Redis, many keys": ["MGET k…", "MSET k… 1", "DEL k…", "GET k…", "SET k… 1", "MULTI; INCR k…; EXEC"],
    "DynamoDB, one key": lines_of("GetItem; Query; PutItem; PutItem, conditional; UpdateItem, ADD; DeleteItem"),
}


def _row(request: str, cells: list[str]) -> str:
    """Show the round trips, with one column for each kind of bucket."""
    trips = [cell.partition("/")[0] for cell in cells]
    kinds = [trips] if len(trips) % 2 else [trips[: len(trips) // 2], trips[len(trips) // 2 :]]
    columns = ["refused" if REFUSED in kind else " · ".join(kind) for kind in kinds]
    return f"| `{request}` | {' | '.join(columns)} |\n"


def rewritten_page(counts_by_title: dict[str, Counts]) -> str:
    def table(found: re.Match[str]) -> str:
        counts = counts_by_title[found[2]]
        return found[1] + "".join([_row(request, counts[request]) for request in _MAIN_ROWS[found[2]]])

    return _TABLE.sub(table, PAGE.read_text(encoding="utf-8"))
