"""`--workers auto` fits a new host to its machine or container."""

import pytest

from quorate._platform import allowed_cores
from quorate.server.configuration import NodeConfiguration
from quorate.server.doctor import check_cores
from quorate.server.settings.worker_count import worker_count, workers_that_fit

GIB = 1 << 30


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({"pod/app/cpu.max": "max 100000"}, 32),
        ({"pod/app/cpu.max": "800000 100000", "pod/cpu.max": "450000 100000"}, 4),
        ({"cpu.max": "50000 100000"}, 1),
        ({"cpu/app/cpu.cfs_quota_us": "300000", "cpu/app/cpu.cfs_period_us": "100000"}, 3),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 32),
    ],
)
def test_the_lowest_quota_of_the_control_groups_limits_the_cores(files, cores, tmp_path, monkeypatch):
    monkeypatch.setattr("quorate._platform.usable_cores", lambda: 32)
    for name, text in {"own": "3:cpu,cpuacct:/app\n0::/pod/app", **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert allowed_cores(tmp_path, tmp_path / "own") == cores


@pytest.mark.parametrize(
    ("settings", "cores", "memory", "workers"),
    [
        ({}, 8, 32 * GIB, 8),
        ({}, 8, 2 * GIB, 2),
        ({}, 8, GIB // 4, 1),
        ({}, 128, 512 * GIB, 16),
        ({"cache_bytes_max": 7 * GIB}, 8, 32 * GIB, 4),
        ({"peers": [f"h{number}:7601" for number in range(10)]}, 16, 64 * GIB, 10),
    ],
)
def test_auto_respects_cores_memory_and_the_size_of_the_cluster(settings, cores, memory, workers):
    assert workers_that_fit(NodeConfiguration(**settings), cores, memory) == workers


def test_auto_leaves_an_existing_node_alone(tmp_path, monkeypatch):
    monkeypatch.setattr("quorate.server.settings.worker_count.workers_that_fit", lambda *_: 8)
    configuration = NodeConfiguration(data=str(tmp_path), workers="auto")
    assert worker_count(configuration) == 8
    (tmp_path / "identity.json").touch()
    assert worker_count(configuration) == 1


def test_the_doctor_warns_of_unused_and_shared_cores():
    states = [check_cores(NodeConfiguration(), workers, 8, 32 * GIB).state for workers in (1, 8, 9)]
    assert states == ["warning", "ok", "warning"]
