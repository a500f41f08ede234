"""Time the HTTP read of a key's `/siblings` beside the read of the key itself.

    python -m benchmarks.features.siblings [--sizes 10 100000] [--calls 300] [--seconds 3] [--seed 1]

One client reads a list of articles from three nodes, one request at a time. The two reads take turns, in random order.
A *first read* follows a write, so the node has yet to check that the new version is JSON. The table compares medians
of the elapsed time: until the last byte is *received*, and until the client has *decoded* the articles with `json`.
"""

import argparse
import json
import random
import statistics
import tempfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from time import perf_counter, sleep
from typing import NamedTuple

from benchmarks.features.dataset import TIMEOUT_MS
from benchmarks.features.http_cases import send
from benchmarks.shared.local_nodes import check_target, running_cluster, say, say_table
from benchmarks.shared.node_profile import HTTP_PORT_OFFSET
from quorate._compiled import BUILD

RATIO_MAX = 1.2
CALLS_MIN = 5
THIRD_COPY_S = 0.03
"""A write returns before its third copy is stored, and that work must not count as part of the next read."""
SUFFIXES = ("", "/siblings")
HEADINGS = ["value", "items", "key, ms", "/siblings, ms", "ratio, received", "ratio, decoded"]


class Case(NamedTuple):
    name: str
    content_type: str
    is_first_read: bool = False


CASES = (
    Case("JSON", "application/json"),
    Case("JSON, first read", "application/json", is_first_read=True),
    Case("text", "text/plain"),
    Case("set", "application/vnd.quorate.set+json"),
)


class Times(NamedTuple):
    received_ms: float
    decoded_ms: float


def time_read(connection: HTTPConnection, path: str, size: int) -> Times:
    began = perf_counter()
    body = send(connection, "GET", f"{path}?timeout_ms={TIMEOUT_MS}", "", {})
    received = perf_counter()
    articles = json.loads(body)
    if isinstance(articles, dict):
        (sibling,) = articles["siblings"]
        articles = sibling.get("json") or json.loads(sibling["text"])
    decoded = perf_counter()
    assert len(articles) == size
    return Times(1000 * (received - began), 1000 * (decoded - began))


def compare(connection: HTTPConnection, case: Case, size: int, options: argparse.Namespace) -> list[Times]:
    """Return the medians of the plain read, and those of `/siblings`."""
    path = f"/v1/buckets/carts/keys/{CASES.index(case)}-{size}"
    value, order = json.dumps([f"article-{number}" for number in range(size)]), random.Random(options.seed)

    def write() -> None:
        send(connection, "PUT", f"{path}?timeout_ms={TIMEOUT_MS}", value, {"Content-Type": case.content_type})
        sleep(THIRD_COPY_S)

    write()
    times: dict[str, list[Times]] = {suffix: [] for suffix in SUFFIXES}
    ends = perf_counter() + options.seconds
    for calls in range(options.calls):
        if calls >= CALLS_MIN and perf_counter() > ends:
            break
        for suffix in order.sample(SUFFIXES, len(SUFFIXES)):
            if case.is_first_read:
                write()
            times[suffix].append(time_read(connection, path + suffix, size))
    return [Times(*map(statistics.median, zip(*side, strict=True))) for side in times.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 100_000], help="articles in the value")
    parser.add_argument("--calls", type=int, default=300, help="most reads of each kind in a row of the table")
    parser.add_argument("--seconds", type=float, default=3, help="time for a row of the table")
    parser.add_argument("--seed", type=int, default=1, help="chooses which read goes first")
    options = parser.parse_args()
    say(f"build: {BUILD}")
    rows = []
    with (
        tempfile.TemporaryDirectory(prefix="quorate-siblings-") as folder,
        running_cluster(Path(folder, "data"), 3) as nodes,
    ):
        host, _, port = nodes.address().rpartition(":")
        with closing(HTTPConnection(host, int(port) + HTTP_PORT_OFFSET)) as connection:
            for size in options.sizes:
                for case in CASES:
                    plain, whole = compare(connection, case, size, options)
                    ratios = (whole.received_ms / plain.received_ms, whole.decoded_ms / plain.decoded_ms)
                    rows.append((case.name, size, (plain.received_ms, whole.received_ms, *ratios)))
    say_table(HEADINGS, [[name, f"{size:,}", *[f"{one:.2f}" for one in figures]] for name, size, figures in rows])
    worst = max(max(figures[2:]) for _, _, figures in rows)
    check_target("the highest ratio", f"{worst:.2f}", f"at most {RATIO_MAX}", worst <= RATIO_MAX)


if __name__ == "__main__":
    main()
