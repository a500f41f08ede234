"""A bucket is loaded, swapped and rolled back while clients read it, and then deleted.

    python benchmarks/bucket_generations.py [--keys 1000000] [--prefixes 100000] [--nodes 3]

The readers check every value: none may fail, be missing, or come from a load that is not swapped in. At the end,
`bucket list` and its HTTP twin are timed with one key in each of many buckets, beside a client's gets.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import random
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from local_nodes import QUORATE, Nodes, running, say

from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link

WRITTEN_TOGETHER = 500


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--prefixes", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-buckets-") as name:
        folder = Path(name)
        files = [write_rows(folder / f"{edition}.jsonl", options.keys, edition) for edition in (1, 2)]
        with running(folder / "nodes", options.nodes) as nodes:
            swap_under_reads(nodes, files, options.keys, options.nodes)
            delete(nodes, options.keys)
            list_prefixes(nodes, options.prefixes)


def write_rows(path: Path, keys: int, edition: int) -> Path:
    with path.open("w") as file:
        file.writelines(f'{{"id": "k{number}", "edition": {edition}}}\n' for number in range(keys))
    return path


def bucket(nodes: Nodes, *arguments: object) -> tuple[Any, float]:
    """(the command's document, its seconds including the start of the program)"""
    began = time.monotonic()
    command = [*QUORATE, "bucket", *map(str, arguments), "--node", nodes.address(), "--json"]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True)
    return json.loads(done.stdout), time.monotonic() - began


def delete(nodes: Nodes, keys: int) -> None:
    bucket(nodes, "set", "prices", "read_only=false")
    listed, seconds = bucket(nodes, "list")
    say(f"{keys} keys are estimated as {listed['prices']['keys']} in {seconds:.2f} s")
    say(f"deleted them in {bucket(nodes, 'delete', 'prices', '--yes')[1]:.2f} s")
    if bucket(nodes, "list")[0]["prices"]["keys"]:  # It stays listed, because it has properties.
        raise SystemExit("the deleted bucket still has keys")


def swap_under_reads(nodes: Nodes, files: list[Path], keys: int, readers: int) -> None:
    bucket(nodes, "set", "prices", "read_only=true")
    bucket(nodes, "load", "prices", files[0], "--key", "id")
    stop = threading.Event()
    with ThreadPoolExecutor(readers) as pool:
        found = [pool.submit(read, nodes.address(number + 1), keys, stop) for number in range(readers)]
        try:
            say(f"loaded, verified and swapped in {bucket(nodes, 'load', 'prices', files[1], '--key', 'id')[1]:.1f} s")
            time.sleep(1)
            say(f"rolled back in {bucket(nodes, 'rollback', 'prices')[1]:.2f} s")
            time.sleep(1)
        finally:
            stop.set()
    counts = sum([one.result()[0] for one in found], Counter[str]())
    editions = [one.result()[1] for one in found]
    say(f"{counts['ok']} reads, {counts['failed']} failed, {counts['missing']} missing; editions seen: {editions}")
    if counts["failed"] or counts["missing"] or any(seen != [1, 2, 1] for seen in editions):
        raise SystemExit("each reader should have seen the editions 1, 2, 1, without a failure")


def read(address: str, keys: int, stop: threading.Event) -> tuple[Counter[str], list[int]]:
    """(the outcomes, the editions in the order in which they appeared)"""
    counts, editions = Counter[str](), list[int]()
    with Link(address) as link:
        while not stop.wait(0.001):
            try:
                value = link.command("GET", f"prices:k{random.randrange(keys)}", write=True)  # No retries.
            except QuorateError as error:
                say(f"a read failed: {error}")
                counts["failed"] += 1
                continue
            counts["missing" if value is None else "ok"] += 1
            if value is not None and [edition := json.loads(value)["edition"]] != editions[-1:]:
                editions.append(edition)
    return counts, editions


def list_prefixes(nodes: Nodes, prefixes: int) -> None:
    with Link(nodes.address()) as link:
        for first in range(0, prefixes, WRITTEN_TOGETHER):
            numbers = range(first, min(prefixes, first + WRITTEN_TOGETHER))
            link.command("MSET", *[word for number in numbers for word in (f"user{number}:name", "x")])
    listings: dict[str, Callable[[], Iterable[str]]] = {
        "nothing": idle,
        "bucket list": lambda: bucket(nodes, "list")[0],
        "GET /v1/buckets": lambda: listed_over_http(nodes),
    }
    for name, listing in listings.items():
        # A thread would wait while this process parses the list, and count that as a slow get.
        with multiprocessing.Manager() as manager, ProcessPoolExecutor(1) as pool:
            stop = manager.Event()
            pool.submit(int).result()  # The process has started.
            began = time.monotonic()
            probe = pool.submit(read_times_ms, nodes.address(), stop)
            try:
                count = sum(one.startswith("user") for one in listing())
            finally:
                seconds = time.monotonic() - began
                stop.set()
        times_ms = sorted(probe.result())
        say(
            f"{name}: {count} of {prefixes} prefixes in {seconds:.1f} s; gets meanwhile: "
            f"p99 {times_ms[len(times_ms) * 99 // 100]:.1f} ms, longest {times_ms[-1]:.1f} ms"
        )


def idle() -> list[str]:
    time.sleep(2)
    return []


def listed_over_http(nodes: Nodes) -> Iterator[str]:
    query = ""
    while True:
        with urlopen(f"http://{nodes.members[0].http_address}/v1/buckets{query}") as response:
            page = json.load(response)
        yield from [one["bucket"] for one in page["buckets"]]
        if not page.get("cursor"):
            return
        query = "?" + urlencode({"cursor": page["cursor"]})


def read_times_ms(address: str, stop: threading.Event) -> list[float]:
    times_ms: list[float] = []
    with Link(address) as link:
        while not (times_ms and stop.wait(0.005)):
            began = time.monotonic()
            link.command("GET", "user0:name")
            times_ms.append(1000 * (time.monotonic() - began))
    return times_ms


if __name__ == "__main__":
    main()
