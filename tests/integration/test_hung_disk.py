"""The syncs of one real host with two workers hang."""

import subprocess
import sys
from pathlib import Path

import pytest

from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from tests.support import disks
from tests.support.processes.cluster import run_cli
from tests.support.processes.hosts import PASSWORD, running_hosts
from tests.support.processes.settled import eventually

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.needs("cc"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD"),
]


def program_with_hanging_syncs(folder: Path) -> Path:
    """Return a `quorate` whose syncs hang while the file DATA.hang exists. Its third argument must be DATA."""
    library, program = folder / "hanging_syncs.so", folder / "quorate"
    source = Path(disks.__file__).with_name("hanging_syncs.c")
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library], check=True)
    environment = f'LD_PRELOAD="{library}" HANG_FILE="$3.hang" LOOP_SYNC_FILE="{folder}/loop_sync"'
    program.write_text(f'#!/bin/sh\n{environment} exec "{Path(sys.executable).with_name("quorate")}" "$@"\n')
    program.chmod(0o700)
    return program


def test_a_host_with_a_hung_disk_is_left_out_and_returns(tmp_path):
    with running_hosts(tmp_path, (1, 1, 2), program_with_hanging_syncs(tmp_path)) as (first, second, faulty):

        def run(*words):
            return run_cli(*words, "--node", f"127.0.0.1:{first.port}", "--password", PASSWORD)

        first.cli("bucket", "set", "orders", "conflicts=none")
        eventually("all is well", lambda: run("status").returncode == OK)
        (tmp_path / "loop_sync").write_text("")  # Opening a store syncs before the loop serves.
        hang = tmp_path / "h3.hang"
        hang.touch()
        try:
            assert run("backup", str(tmp_path / "backups")).returncode == UNAVAILABLE
            assert first.redis().flushall()
            assert all(second.redis().incr(f"{bucket}:{key}") == 1 for bucket in ("orders", "b") for key in range(20))
            eventually("the host is not ready", lambda: faulty.get("/readyz")[0] == 503)
            assert "disk" in faulty.get("/readyz")[1] and faulty.get("/healthz")[0] == 200
            assert faulty.metric("quorate_disk_hung") == {"h3.1": 1, "h3.2": 1}
            status = run("status")
            assert status.returncode == ERROR and "h3 is fenced: the disk" in status.stdout.decode()
            assert "the disk hangs" in faulty.process.log()
        finally:
            hang.unlink()
        faulty.wait_ready(workers=2)
        eventually("all is well again", lambda: run("status").returncode == OK)
        assert faulty.redis().incr("orders:0") == 2
        assert faulty.metric("quorate_worker_restarts_total") == {"h3.1": 0, "h3.2": 0}
        synced = (tmp_path / "loop_sync").read_text().splitlines()
        assert [path for path in synced if "/store/backup" not in path] == []  # A child process opens that copy.
