"""Keeps the servers and the load generator on separate cores, and can give the servers only part of a core."""

import os
from contextlib import suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 10_000
"""The period of a quota. The kernel's default of 100 ms would stall the servers for longer than some timeouts."""
QUOTA_US_MIN = 1_000
CORES_MIN = 0.05
"""The kernel allows no quota below `QUOTA_US_MIN`, so fewer cores would need long periods, and thus long stalls."""


class Cores:
    """Pins this process and its later children to half of the cores. `confine` moves a server to the other half."""

    def __init__(self) -> None:
        self._all = sorted(os.sched_getaffinity(0))
        half = len(self._all) // 2
        self._of_servers = self._all[half:]
        self.of_generator = self._all[:half] or self._all
        self._is_version_1 = (CGROUPS / "cpu" / "cpu.cfs_quota_us").exists()
        self._cgroup = CGROUPS / ("cpu" if self._is_version_1 else "") / f"quorate-goodput-{os.getpid()}"
        os.sched_setaffinity(0, self.of_generator)

    def confine(self, pids: list[int]) -> None:
        for pid in pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread.name), self._of_servers)
            if self._cgroup.exists():
                (self._cgroup / "cgroup.procs").write_text(str(pid))

    def limit(self, pids: list[int], quota: float | None) -> None:
        """Give these processes a quota of so many cores together, or lift it."""
        if quota is None and not self._cgroup.exists():
            return
        quota_us = max(QUOTA_US_MIN, round(PERIOD_US * (quota or len(self._all))))
        period_us = round(quota_us / (quota or len(self._all)))
        try:
            self._cgroup.mkdir(exist_ok=True)
            if self._is_version_1:
                (self._cgroup / "cpu.cfs_period_us").write_text(str(period_us))
                (self._cgroup / "cpu.cfs_quota_us").write_text(str(quota_us))
            else:
                (self._cgroup / "cpu.max").write_text(f"{quota_us} {period_us}")
        except OSError as error:
            raise SystemExit(f"A quota needs root, and the cgroup controller `cpu`: {error}") from None
        self.confine(pids)

    def close(self) -> None:
        """Call this after the servers have exited."""
        os.sched_setaffinity(0, self._all)
        if self._cgroup.exists():
            self._cgroup.rmdir()
