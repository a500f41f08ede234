"""Every `sh` block in docs/operate runs, in the order of its page, on three hosts with unequal numbers of workers.

`shell` blocks need root or hosts of their own. test_operator_walkthrough.py and test_hosts_page.py run the main ones.

The pages show a cluster on 10.0.0.1 to 10.0.0.3 whose nodes run as services. Here, its addresses and paths are replaced
by those of the cluster under test, and a node is restarted by the test instead of by systemd.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, free_base_port
from tests.support.processes.hosts import PASSWORD, ServiceHost, running_hosts
from tests.support.project.documents import DOCS, code_blocks_in, issue_certificates

pytestmark = [pytest.mark.integration]

PAGES_WITH_COMMANDS: Final = [page for page in sorted((DOCS / "operate").iterdir()) if code_blocks_in("sh", page)]
RESTART_COMMAND: Final = "sudo systemctl restart quorate"


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ServiceHost]]:
    with running_hosts(tmp_path_factory.mktemp("hosts"), (3, 1, 1)) as running:
        yield running


def shell_scripts_on_page(page: Path) -> list[str]:
    """What a reader would type, block by block; `RESTART_COMMAND` is a separate script."""
    parts = [part.strip() for block in code_blocks_in("sh", page) for part in re.split(f"({RESTART_COMMAND})", block)]
    return [part for part in parts if part]


def adapt_command(command: str, hosts: list[ServiceHost], etc: Path) -> str:
    """Adapt `command` to the cluster under test, whose first host has the address 127.0.0.1."""

    def address(found: re.Match[str]) -> str:
        return f"127.0.0.1:{hosts[int(found[1] or 1) - 1].port + int(found[2]) - 7400}"

    command = re.sub(r"\b(?:10\.0\.0\.(\d)|127\.0\.0\.1):(7[456]0[01])\b", address, command)
    command = command.replace("/etc/quorate", str(etc)).replace("/backups", str(etc / "backups"))
    return command.replace("/var/lib/quorate", str(hosts[0].data))


def environment_with_quorate(folder: Path) -> dict[str, str]:
    """Put a `quorate` command into `folder`, and return an environment that finds it."""
    program = folder / "quorate"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m quorate.cli.main "$@"\n')
    program.chmod(0o755)
    return {**ENVIRONMENT, "PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": os.pathsep.join(sys.path)}


def test_the_operator_pages_contain_commands() -> None:
    assert sum(len(shell_scripts_on_page(page)) for page in PAGES_WITH_COMMANDS) >= 10


@pytest.mark.parametrize("page", PAGES_WITH_COMMANDS, ids=lambda page: page.stem)
def test_the_commands_on_the_operator_pages_run(page: Path, hosts: list[ServiceHost], tmp_path: Path) -> None:
    (tmp_path / "quorate.toml").touch(0o600)
    (tmp_path / "quorate.toml").write_text(hosts[0].file.read_text())
    (tmp_path / "secrets").write_text(f"QUORATE_PASSWORD={PASSWORD}\n")
    addresses = ",".join(f"127.0.0.1:{host.port}" for host in hosts)
    environment = {**environment_with_quorate(tmp_path), "QUORATE_NODE": addresses, "QUORATE_PASSWORD": PASSWORD}
    for script in shell_scripts_on_page(page):
        if script == RESTART_COMMAND:
            assert hosts[0].process.terminate() == 0
            hosts[0].process.start()
            continue
        done = subprocess.run(
            ["bash", "-ec", adapt_command(script, hosts, tmp_path)],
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
