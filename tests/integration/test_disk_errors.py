"""The disk of one real host with two workers returns errors."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from redis import RedisError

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

KEYS = [f"b:{number}" for number in range(400)]


def program_with_failing_files(folder: Path) -> Path:
    """Return a `quorate` whose disk fails while DATA.reads or DATA.writes exists. Its third argument must be DATA."""
    library, program = folder / "failing_files.so", folder / "quorate"
    source = Path(disks.__file__).with_name("failing_files.c")
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library], check=True)
    environment = f'LD_PRELOAD="{library}" READ_FAULT_FILE="$3.reads" WRITE_FAULT_FILE="$3.writes"'
    program.write_text(f'#!/bin/sh\n{environment} exec "{Path(sys.executable).with_name("quorate")}" "$@"\n')
    program.chmod(0o700)
    return program


def run(host, *words):
    return run_cli(*words, "--node", f"127.0.0.1:{host.port}", "--password", PASSWORD)


def check_left_out(healthy, faulty, error, folder):
    eventually("the host is not ready", lambda: faulty.get("/readyz")[0] == 503)
    status = run(healthy, "status")
    assert status.returncode == ERROR and error in status.stdout.decode()
    assert 1 in faulty.metric("quorate_disk_errors").values()
    assert run(healthy, "backup", str(folder / "backups")).returncode == UNAVAILABLE
    assert all(healthy.redis().set(key, "new") for key in KEYS[:20])


def test_a_host_that_cannot_read_is_left_out_and_returns(tmp_path):
    with running_hosts(tmp_path, (1, 1, 2), program_with_failing_files(tmp_path)) as (healthy, _, faulty):
        client = healthy.redis()
        assert all(client.set(key, os.urandom(4_000)) for key in KEYS)
        faulty.process.terminate()  # A restart moves the keys from memory to table files.
        faulty.process.start()
        faulty.wait_ready(workers=2)
        fault = tmp_path / "h3.reads"
        fault.touch()
        for worker in (1, 2):
            client = faulty.redis(worker)
            for key in KEYS:
                with suppress(RedisError):
                    client.get(key)
            eventually("the worker is no master", lambda: client.info("replication")["role"] == "slave")  # noqa: B023
        check_left_out(healthy, faulty, "EIO", tmp_path)
        assert "taking a full part again" not in faulty.process.log()
        fault.unlink()
        faulty.wait_ready(workers=2)
        eventually("all is well again", lambda: run(healthy, "status").returncode == OK)
        assert faulty.redis().get(KEYS[0]) == b"new"


def test_a_host_that_cannot_write_blocks_no_flush(tmp_path):
    with running_hosts(tmp_path, (1, 1, 2), program_with_failing_files(tmp_path)) as (healthy, _, faulty):
        fault = tmp_path / "h3.writes"
        fault.touch()
        assert all(healthy.redis().set(key, "old") for key in KEYS[:20])
        check_left_out(healthy, faulty, "EDQUOT", tmp_path)
        assert healthy.redis().flushall()
        assert healthy.redis().get(KEYS[0]) is None
        fault.unlink()
