"""Each file in deploy/, and the manual's `docker run`, starts a cluster with its own arguments, variables and settings.

A machine or container is a network namespace with a host name. Only paths and the number of workers are replaced.
"""

import shlex
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, NamedTuple

import pytest
import yaml

from quorate_testing.processes import NodeProcess
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.namespaces import namespaces
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S
from tests.support.processes.settled import eventually
from tests.unit.repository.manifests import CHART_FOLDER, SECRETS, Container, Manifests, run_helm
from tests.vm.manual import block

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("ip", "nft", "unshare")]

DEPLOY: Final = CHART_FOLDER.parent
HOST_SETUP_SCRIPT: Final = 'mount --bind "$1" /etc/hosts && hostname "$2" && shift 2 && exec "$@"'


class Machine(NamedTuple):
    names: list[str]
    """Its host name, and then its other names."""
    container: Container


def systemd_machine(index: int) -> Machine:
    (line,) = [one for one in (DEPLOY / "quorate.service").read_text().splitlines() if one.startswith("ExecStart=")]
    name, value = block("hosts", "echo QUORATE_ALLOW").split()[1].split("=")
    settings = (DEPLOY / "quorate.toml").read_text() + block("hosts", "peers = ").replace('"auto"', "2")
    return Machine([f"h{index + 1}"], Container(line.split()[1:], SECRETS["quorate"] | {name: value}, settings))


def docker_machine(index: int) -> Machine:
    (line,) = [one for one in block("containers", "docker run").replace("\\\n", "").splitlines() if " run " in one]
    words = shlex.split(line.replace("--workers auto", "--workers 1"))
    return Machine([f"h{index + 1}"], Container(words[words.index("start") :], SECRETS["quorate"], ""))


def compose_machine(index: int) -> Machine:
    service = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"][f"n{index + 1}"]
    variables = {name: value for name, value in service["environment"].items() if value}
    return Machine([service["hostname"]], Container(service["command"], variables | SECRETS["quorate"], ""))


def pod(manifests: str, index: int) -> Machine:
    names = [f"quorate-{index}{domain}" for domain in ("", ".quorate", ".quorate.shop.svc")]
    return Machine(names, Manifests(manifests).node(index))


def manifests_machine(index: int) -> Machine:
    return pod((DEPLOY / "kubernetes.yaml").read_text(), index)


def chart_machine(index: int) -> Machine:
    return pod(run_helm("template", "quorate").stdout, index)


@pytest.mark.parametrize(
    "machine_of",
    [
        systemd_machine,
        docker_machine,
        compose_machine,
        manifests_machine,
        pytest.param(chart_machine, marks=pytest.mark.needs("helm")),
    ],
)
def test_a_deployment_starts_a_cluster_that_needs_the_password(
    machine_of: Callable[[int], Machine], tmp_path: Path
) -> None:
    machines = [machine_of(index) for index in range(3)]
    with ExitStack() as stack:
        try:
            network = stack.enter_context(namespaces(3, delays=False))
        except Skipped as reason:
            pytest.skip(str(reason))
        lines = [f"{network.address(number)[0]} {' '.join(one.names)}\n" for number, one in enumerate(machines, 1)]
        (tmp_path / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

        def command(index: int, *arguments: str) -> list[str]:
            host = ["unshare", "--mount", "--uts", "sh", "-c", HOST_SETUP_SCRIPT, "sh", str(tmp_path / "hosts")]
            program = [sys.executable, "-m", "quorate.cli.main"]
            return [*network.launcher(index + 1), *host, machines[index].names[0], *program, *arguments]

        def run(index: int, *arguments: str) -> subprocess.CompletedProcess[bytes]:
            """Run a command on the first machine, through the shared port of machine `index`."""
            words = command(0, *arguments, f"--node={machines[index].names[-1]}:7400")
            return subprocess.run(words, capture_output=True, env=ENVIRONMENT, timeout=EVENT_TIMEOUT_S, check=False)

        nodes = []
        for index, (_, container) in enumerate(machines):
            arguments = container.with_settings_in(tmp_path / f"{index}.toml")
            arguments = [one.replace("/var/lib/quorate", f"{tmp_path}/{index}") for one in arguments]
            log, environment = tmp_path / f"{index}.log", ENVIRONMENT | container.environment
            nodes.append(stack.enter_context(closing(NodeProcess(command(index, *arguments), log, environment))))
            nodes[-1].start()
        for node in nodes:
            node.wait_for("ready")
        login = f"--password={SECRETS['quorate']['QUORATE_PASSWORD']}"
        eventually("a write succeeds", lambda: run(1, "put", "carts", "ann", "milk", login).returncode == 0)
        assert run(2, "get", "carts", "ann", login).stdout == b"milk"
        assert b"needs a password" in run(2, "get", "carts", "ann").stderr
