"""Caches take a share of the available memory, and no more than the control group allows."""

import os
from pathlib import Path

import pytest

from quorate._platform import control_group_limits, memory_bytes
from quorate.base.limits import MIB
from quorate.server.configuration import CacheBytes, cache_bytes
from quorate.server.directory.data_directory import workers_on_host, write_host_file

GIB = 1024 * MIB


@pytest.mark.parametrize(
    ("wanted", "memory", "records", "blocks"),
    [
        (0, 512 * MIB, 32 * MIB, 64 * MIB),
        (0, 8 * GIB, 8 * GIB // 72, 8 * GIB // 24 - 8 * GIB // 72),
        (0, 1024 * GIB, 256 * MIB, 512 * MIB),
        (30 * MIB, 1024 * GIB, 10 * MIB, 20 * MIB),
    ],
    ids=["a small container", "a laptop", "a large machine", "told"],
)
def test_the_caches_share_the_default_or_the_configured_budget(
    wanted: int, memory: int, records: int, blocks: int
) -> None:
    assert cache_bytes(wanted, memory) == CacheBytes(records, blocks)


def test_workers_share_the_default_budget_of_their_host(tmp_path: Path) -> None:
    assert workers_on_host(tmp_path / "n1") == 1
    write_host_file(tmp_path, "n1", 16)
    workers = workers_on_host(tmp_path / "n1.3")
    assert 16 * sum(cache_bytes(0, 64 * GIB, workers)) == 768 * MIB
    assert sum(cache_bytes(0, GIB, workers)) == 24 * MIB
    assert sum(cache_bytes(GIB, 64 * GIB, workers)) == GIB


def test_available_memory_is_the_cgroup_limit_capped_by_the_machines_memory(tmp_path: Path) -> None:
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    tight, loose, none = tmp_path / "tight", tmp_path / "loose", tmp_path / "none"
    tight.write_text("1048576\n")
    loose.write_text(f"{2**63}\n")
    none.write_text("max\n")
    absent = tmp_path / "absent"
    assert memory_bytes([]) == machine
    assert memory_bytes([loose, none, absent]) == machine
    assert memory_bytes([absent, none, tight, loose]) == 1048576


@pytest.mark.parametrize(
    ("line", "file"),
    [
        ("0::/system.slice/quorate.service", "system.slice/quorate.service/memory.max"),
        ("0::/system.slice/quorate.service", "system.slice/memory.max"),
        ("4:cpu,memory:/jobs/1", "memory/jobs/1/memory.limit_in_bytes"),
        ("4:memory:/a/path/of/the/host", "memory/memory.limit_in_bytes"),
        ("0::/system.slice/quorate.service", "system.slice/quorate.service/memory.high"),
        ("0::/system.slice/quorate.service", "system.slice/memory.high"),
        ("unreadable", "memory.max"),
    ],
)
def test_the_memory_limit_comes_from_the_cgroup_of_the_process_or_from_a_parent_cgroup(
    tmp_path: Path, line: str, file: str
) -> None:
    (tmp_path / "own").write_text(f"7:pids:/other\n{line}\n")
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("1048576\n")
    assert memory_bytes(control_group_limits(tmp_path, tmp_path / "own")) == 1048576
