"""Report which processes used the cores while requests were slow. It reads Linux's scheduler counters."""

from __future__ import annotations

import os
import statistics
import threading
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import say

WINDOW_S = 0.25
SAMPLE_S = 0.125
TAKEN_SHARE_MIN = 0.05
"""A window is put down to whoever else took this share of all cores."""
USERS = ("nodes", "load", "RocksDB", "others", "idle")
"""`nodes` are the event loops, `RocksDB` their other threads, and `others` other programs and the hypervisor."""


class CoreProfile:
    """Samples from its creation until `stop`."""

    def __init__(self, node_pids: Sequence[int], load_pid: int) -> None:
        self._threads = [("load", Path(f"/proc/{load_pid}/schedstat"))]
        for pid in node_pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                self._threads.append(("nodes" if thread.name == str(pid) else "RocksDB", thread / "schedstat"))
        self._loops = len(node_pids)
        self._times_ms: list[float] = []
        self._samples: list[Counter[str]] = []
        self._stopped = threading.Event()
        self._sampler = threading.Thread(target=self._sample, daemon=True)
        self._sampler.start()

    def stop(self) -> None:
        self._stopped.set()
        self._sampler.join()

    def _sample(self) -> None:
        last_ns: dict[Path, list[int]] = {}
        while not self._stopped.wait(SAMPLE_S):
            totals_ns: Counter[str] = Counter()
            for user, file in self._threads:
                try:
                    last_ns[file] = [int(field) for field in file.read_text().split()]
                except OSError:
                    last_ns.setdefault(file, [0, 0])  # The thread has ended.
                totals_ns[user] += last_ns[file][0]
                totals_ns["waiting"] += last_ns[file][1] if user == "nodes" else 0
            idle, waiting_for_disk = Path("/proc/stat").read_text().split(maxsplit=6)[4:6]
            totals_ns["idle"] = (int(idle) + int(waiting_for_disk)) * 10**9 // os.sysconf("SC_CLK_TCK")
            self._times_ms.append(time.time() * 1000)
            self._samples.append(totals_ns)

    def _shares(self, began_ms: float) -> dict[str, float] | None:
        """Return the shares of all cores during a window. `waiting` is the share of a node's own time."""
        first = bisect_left(self._times_ms, began_ms) - 1
        last = bisect_left(self._times_ms, began_ms + 1000 * WINDOW_S)
        if first < 0 or last >= len(self._samples):
            return None
        used_ns = self._samples[last] - self._samples[first]
        elapsed_ns = (self._times_ms[last] - self._times_ms[first]) * 1e6
        shares = {user: used_ns[user] / elapsed_ns / (os.cpu_count() or 1) for user in USERS}
        shares["others"] = max(0.0, 1 - sum(shares.values()))
        shares["waiting"] = used_ns["waiting"] / elapsed_ns / self._loops
        return shares

    def report(self, windows: Sequence[dict[str, Any]], slow_ms: float, hints_home_ms: float) -> None:
        """`windows` are those of `quorate bench`. A window is slow if its p99 is above `slow_ms`."""
        groups: dict[str, list[dict[str, float]]] = {}
        for window in windows:
            if (shares := self._shares(window["unix_ms"])) is None:
                continue
            taker = max(("RocksDB", "others"), key=shares.__getitem__)
            quiet = "hints" if window["unix_ms"] < hints_home_ms else "nothing else"
            cause = taker if shares[taker] >= TAKEN_SHARE_MIN else quiet
            groups.setdefault(cause, []).append({**shares, "p99_ms": window["p99_ms"]})
        say(f"windows of {WINDOW_S} s, by what ran beside the requests; slow: p99 above {slow_ms} ms")
        say(
            f"{'':13}windows  slow  median p99  "
            + "".join(f"{user:>9}" for user in USERS)
            + "  a node waits for a core"
        )
        for cause, group in sorted(groups.items()):
            p99s_ms = [window["p99_ms"] for window in group]
            slow = sum(p99_ms > slow_ms for p99_ms in p99s_ms)
            means = "".join(f"{statistics.mean(window[user] for window in group):9.0%}" for user in (*USERS, "waiting"))
            say(f"{cause:13}{len(group):7}{slow:6}{statistics.median(p99s_ms):9.1f} ms  {means}")
