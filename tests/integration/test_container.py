"""A node as deploy/Containerfile and deploy/kubernetes.yaml run it: process 1, no capabilities, a file system in which
only its data directory can be written. No container engine is needed, since these are namespaces of the kernel."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.integration.containerfile import health_check

UNSHARE_COMMAND: Final = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--net", "--mount")
CONTAINER_SETUP_SCRIPT: Final = """
set -e
ip link set lo up
mount --bind "$1" "$1"
mount -o remount,bind,ro /
data=$1
shift
if touch /written 2>/dev/null; then echo "the file system is writable" >&2; exit 99; fi
exec setpriv --no-new-privs --bounding-set=-all --inh-caps=-all "$@" --data "$data/node"
"""

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to make namespaces"),
    pytest.mark.needs("ip", "unshare", "setpriv"),
]


@pytest.fixture(scope="module", autouse=True)
def namespaces_are_allowed() -> None:
    if subprocess.run([*UNSHARE_COMMAND, "ip", "link", "set", "lo", "up"], capture_output=True, check=False).returncode:
        pytest.skip("this machine allows no namespaces")


def test_a_node_runs_as_process_1_on_a_read_only_file_system(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "quorate.cli.main", "start"]
    process = subprocess.Popen(
        [*UNSHARE_COMMAND, "sh", "-c", CONTAINER_SETUP_SCRIPT, "sh", str(tmp_path), *command],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        ready = json.loads(process.stdout.readline() or "{}")
        assert ready.get("event") == "ready", process.communicate()[1]
        assert ready["pid"] == 1
        (node,) = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
        check = subprocess.run(["nsenter", "-t", node, "-n", "sh", "-c", health_check()], check=False)
        assert check.returncode == 0
        os.kill(int(node), signal.SIGTERM)
        _, log = process.communicate(timeout=30)
        assert process.returncode == 0, log
        assert log.splitlines()[-1].endswith("stopped")
    finally:
        process.kill()
        process.communicate()
