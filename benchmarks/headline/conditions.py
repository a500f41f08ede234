"""Checks that a run can give figures worth publishing, and records the conditions under which it ran."""

import os
import re
import subprocess
import sys
import sysconfig
import time
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import quorate

ROOT = Path(__file__).parents[2]
BUSY_CORES_MAX = 0.1
SAMPLE_S = 2.0
QUIET_SAMPLES_MAX = 10
"""How often to look for quiet cores. The kernel may still be writing the files of the previous part."""
_IDLE_COLUMNS = (3, 4)
"""Idle, and waiting for the disk. Time that the hypervisor has stolen counts as busy."""
_COLUMNS = 8
"""The further columns of /proc/stat repeat parts of these."""


class Conditions(NamedTuple):
    """What a reader needs to judge the figures."""

    version: str
    commit: str
    processor: str
    cores: int
    python: str
    date: str

    def describe(self) -> str:
        return (
            f"Measured in one run on {self.date}, with Quorate {self.version} (commit {self.commit}), compiled, and "
            f"{self.python}. Three nodes and their clients share {self.cores} cores ({self.processor})."
        )


def count_busy_cores(before: str, after: str, cores: Collection[int]) -> float:
    """Return how many of the `cores` were busy on average between two readings of /proc/stat."""

    def read_ticks(text: str, core: int) -> list[int]:
        (line,) = re.findall(rf"^cpu{core} (.*)", text, re.MULTILINE)
        return [int(word) for word in line.split()[:_COLUMNS]]

    busy = 0.0
    for core in cores:
        spent = [new - old for old, new in zip(read_ticks(before, core), read_ticks(after, core), strict=True)]
        busy += 1 - sum(spent[column] for column in _IDLE_COLUMNS) / max(1, sum(spent))
    return busy


def wait_for_quiet_cores() -> None:
    """Return once other programs leave this process's cores alone. Exit if they do not."""
    for _ in range(QUIET_SAMPLES_MAX):
        before = Path("/proc/stat").read_text()
        time.sleep(SAMPLE_S)
        busy = count_busy_cores(before, Path("/proc/stat").read_text(), os.sched_getaffinity(0))
        if busy <= BUSY_CORES_MAX:
            return
    raise SystemExit(
        f"Other programs keep {busy:.2f} cores busy, and at most {BUSY_CORES_MAX} may be. Stop them, and try again."
    )


def is_python_optimised() -> bool:
    """True if this Python was built with profile-guided optimisation, or comes from the system's own packages.

    Debian optimises its interpreter, but records the options of its shared library.
    """
    return "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "") or sys.base_prefix == "/usr"


def record_conditions() -> Conditions:
    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", "-C", ROOT, *arguments], text=True).strip()

    changes = ", with uncommitted changes" if git("status", "--porcelain", "--untracked-files=no") else ""
    models = re.findall(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    kind = "the system's" if sys.base_prefix == "/usr" else "optimised" if is_python_optimised() else "unoptimised"
    return Conditions(
        version=quorate.__version__,
        commit=git("rev-parse", "--short", "HEAD") + changes,
        processor=models[0] if models else os.uname().machine,
        cores=len(os.sched_getaffinity(0)),
        python=f"{kind} Python {sys.version.split()[0]}",
        date=datetime.now(UTC).date().isoformat(),
    )
