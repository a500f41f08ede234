"""Measurements of a node's disk space, memory, metadata and processor time, for `soak.py`."""

import subprocess
from pathlib import Path

from tests.support.processes.children import children_of

from benchmarks.shared.local_nodes import Nodes, cpu_s
from quorate.base.limits import KIB


def measure_node(nodes: Nodes, number: int) -> dict[str, float] | None:
    """Measure a node from outside, so that a stalled node delays nothing. Returns None if it is not running."""
    if not nodes.node(number).running:
        return None
    path = nodes.plan.data_path(nodes.members[number - 1])
    try:
        pids = [nodes.pid(number), *children_of(nodes.pid(number))]  # A node with a history has a shipper.
        return {
            "disk_mb": round(disk_bytes(path) / 1e6, 1),
            "memory_mb": round(sum(map(resident_bytes, pids)) / 1e6, 1),
            "metadata_kb": (path / "cluster.json").stat().st_size / 1e3,  # It holds the newest ring.
            "cpu_s": sum(map(cpu_s, pids)),
        }
    except OSError, StopIteration:
        return None


def disk_bytes(path: Path) -> int:
    """Return the size of a directory as `du` counts it, including preallocated space."""
    # `du` fails if a file disappears while it runs, and still prints the sum.
    return KIB * int(subprocess.run(["du", "-sk", path], capture_output=True, check=False).stdout.split()[0])


def resident_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(KIB * int(line.split()[1]) for line in lines if line.startswith("VmRSS:"))
