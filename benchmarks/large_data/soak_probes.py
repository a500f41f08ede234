"""Measurements of a node's disk space, memory and processor time, for `soak.py`."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import Nodes, cpu_s

GRACE_S = 5
MIB = 1 << 20


def disk_bytes(nodes: Nodes, number: int = 1) -> int:
    """Return the size of a node's data directory as `du` counts it, including preallocated space."""
    path = nodes.plan.data_path(nodes.members[number - 1])
    # `du` fails if a file disappears while it runs, and still prints the sum.
    return 1024 * int(subprocess.run(["du", "-sk", path], capture_output=True, check=False).stdout.split()[0])


def resident_bytes(nodes: Nodes, number: int = 1) -> int:
    lines = Path(f"/proc/{nodes.pid(number)}/status").read_text().splitlines()
    return next(1024 * int(line.split()[1]) for line in lines if line.startswith("VmRSS:"))


def cluster_cpu_s(nodes: Nodes) -> float:
    return sum(cpu_s(nodes.pid(member.number)) for member in nodes.members)


def node_report(nodes: Nodes, number: int = 1) -> dict[str, Any]:
    found: dict[str, Any] = nodes.status(number)["members"][number - 1]["report"]
    return found
