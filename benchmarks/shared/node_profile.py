"""Profile the nodes during a workload: requests and processor time for each operation, by library. Needs `perf`."""

import re
import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from urllib.request import urlopen

from benchmarks.shared.local_nodes import cpu_s, say

HTTP_PORT_OFFSET = 100
LIBRARIES = {
    "kernel": "kernel",
    "rocksdict": "RocksDB",
    "mypyc": "compiled modules",
    "libpython": "interpreter and Python objects",
    "bin/python": "interpreter and Python objects",
    "msgspec": "encoding and decoding",
}
"""Maps a substring of a binary's path to the label under which the profile shows it."""
_REQUESTS_METRIC_PATTERN = re.compile(r'^quorate_requests_total\{.*kind="(\w+)".*\} (\S+)$', re.MULTILINE)


def profile(title: str, addresses: Sequence[str], pids: Sequence[int], run: Callable[[], int]) -> None:
    """Print a profile of the nodes during `run`, which runs the workload and returns its number of operations."""
    if shutil.which("perf") is None:
        raise SystemExit("`perf` is not installed (on Debian and Ubuntu: apt install linux-perf)")
    with tempfile.TemporaryDirectory() as folder:
        data = f"{folder}/perf.data"
        record = ["perf", "record", "-q", "-N", "-F999", "-ecpu-clock", "-o", data, "-p", ",".join(map(str, pids))]
        # perf starts its command when it is ready, and records until that command's input is closed.
        until_closed = ["--", "sh", "-c", "echo; read line"]
        with subprocess.Popen([*record, *until_closed], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as recorder:
            assert recorder.stdout is not None
            if not recorder.stdout.readline():
                raise SystemExit("`perf record` did not start")
            before, used_s = _count_requests(addresses), sum(map(cpu_s, pids))
            operations = run()
            cpu_us = 1e6 * (sum(map(cpu_s, pids)) - used_s) / operations
            requests = _count_requests(addresses) - before
        samples = subprocess.run(["perf", "script", "-i", data, "-Fip,dso"], capture_output=True, text=True, check=True)
    writes, reads = requests["put"] / operations, requests["get"] / operations
    say(f"{title}: {writes:.1f} writes and {reads:.1f} reads of keys, {cpu_us:.0f} µs of processor time")
    shares = Counter(map(_library_of_sample, samples.stdout.splitlines()))
    for name, count in shares.most_common():
        say(f"  {cpu_us * count / shares.total():7.0f} µs  {count / shares.total():4.0%}  {name}")


def _library_of_sample(sample: str) -> str:
    return next((name for part, name in LIBRARIES.items() if part in sample), "event loop, TLS and C library")


def _count_requests(addresses: Sequence[str]) -> Counter[str]:
    """Count the requests by kind. Each step of a transaction counts as a put."""
    found: Counter[str] = Counter()
    for address in addresses:
        host, _, port = address.rpartition(":")
        with urlopen(f"http://{host}:{int(port) + HTTP_PORT_OFFSET}/metrics", timeout=30) as reply:
            for kind, count in _REQUESTS_METRIC_PATTERN.findall(reply.read().decode()):
                found[kind] += int(float(count))
    return found
