"""Every `sh` block in docs/operate runs, in the order of its page, on a cluster of three nodes.

`shell` blocks need root or hosts of their own. test_operator_walkthrough.py and test_hosts_page.py run the main ones.

The pages show a cluster on 10.0.0.1 to 10.0.0.3 whose nodes run as services. Here, its addresses and paths are replaced
by those of the cluster under test, and a node is restarted by the test instead of by systemd.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, Cluster, free_base_port
from tests.support.project.documents import DOCS, code_blocks_in, issue_certificates

pytestmark = [pytest.mark.integration]

PAGES_WITH_COMMANDS: Final = [page for page in sorted((DOCS / "operate").iterdir()) if code_blocks_in("sh", page)]
RESTART_COMMAND: Final = "sudo systemctl restart quorate"
ADDRESS_FIELD_BY_DIGIT: Final = {"4": "client_address", "5": "http_address", "6": "peer_address"}


def shell_scripts_on_page(page: Path) -> list[str]:
    """What a reader would type, block by block; `RESTART_COMMAND` is a separate script."""
    parts = [part.strip() for block in code_blocks_in("sh", page) for part in re.split(f"({RESTART_COMMAND})", block)]
    return [part for part in parts if part]


def adapt_command(command: str, cluster: Cluster, etc: Path) -> str:
    """Adapt `command` to the cluster under test, whose first node has the host 127.0.0.1."""

    def address(found: re.Match[str]) -> str:
        return str(getattr(cluster.members[int(found[1] or 1) - 1], ADDRESS_FIELD_BY_DIGIT[found[2]]))

    command = re.sub(r"\b(?:10\.0\.0\.(\d)|127\.0\.0\.1):7([456])0[01]\b", address, command)
    command = command.replace("/etc/quorate", str(etc)).replace("/backups", str(etc / "backups"))
    return command.replace("/var/lib/quorate", str(cluster.plan.path / "n1"))


def environment_with_quorate(folder: Path) -> dict[str, str]:
    """Put a `quorate` command into `folder`, and return an environment that finds it."""
    program = folder / "quorate"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m quorate.cli.main "$@"\n')
    program.chmod(0o755)
    return {**ENVIRONMENT, "PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": os.pathsep.join(sys.path)}


def test_the_operator_pages_contain_commands() -> None:
    assert sum(len(shell_scripts_on_page(page)) for page in PAGES_WITH_COMMANDS) >= 10


@pytest.mark.parametrize("page", PAGES_WITH_COMMANDS, ids=lambda page: page.stem)
def test_the_commands_on_the_operator_pages_run(page: Path, shared_cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "quorate.toml").write_text('log_format = "json"\n')
    (tmp_path / "secrets").write_text(f"QUORATE_SECRET={shared_cluster.plan.cluster.secret}\n")
    environment = {**environment_with_quorate(tmp_path), "QUORATE_NODE": ",".join(shared_cluster.addresses)}
    for script in shell_scripts_on_page(page):
        if script == RESTART_COMMAND:
            assert shared_cluster.node(1).terminate() == 0
            shared_cluster.restart(1)
            continue
        done = subprocess.run(
            ["bash", "-ec", adapt_command(script, shared_cluster, tmp_path)],
            env=environment, cwd=tmp_path, capture_output=True, timeout=EVENT_TIMEOUT_S, check=False, text=True,
        )  # fmt: skip
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"


def test_the_manuals_tls_example_works_on_a_single_machine(tmp_path: Path) -> None:
    base_port = free_base_port()
    client, http, peer = (f"127.0.0.1:{base_port + offset}" for offset in (1, 101, 201))
    environment = {**environment_with_quorate(tmp_path), "QUORATE_NODE": client}
    issue_certificates(tmp_path)
    (trial,) = code_blocks_in("console", DOCS / "operate" / "tls.md")
    start, *commands = re.findall(r"^\$ (.*)$", trial, re.MULTILINE)
    addresses = f" --client-listen {client} --http-listen {http} --peer-listen {peer}"
    node = subprocess.Popen(["bash", "-c", f"exec {start}{addresses}"], env=environment, cwd=tmp_path,
                            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)  # fmt: skip
    try:
        assert node.stdout is not None and b"ready" in node.stdout.readline()
        outputs = [
            subprocess.run(
                ["bash", "-c", command.replace("localhost:7501", http)],
                env=environment, cwd=tmp_path, stdout=subprocess.PIPE, timeout=EVENT_TIMEOUT_S, check=True,
            ).stdout
            for command in commands
        ]  # fmt: skip
        assert outputs[-1].decode() == trial.splitlines()[-1]
    finally:
        node.terminate()
        node.communicate(timeout=EVENT_TIMEOUT_S)
