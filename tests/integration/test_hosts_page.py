"""The commands that start and grow a cluster, verbatim from docs/operate, on four hosts with their own addresses.

A host is a network namespace, with its own host name and its own /etc/hosts, in which its name leads to 127.0.1.1, as
on Debian.
"""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.namespaces import Namespaces
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, NodeProcess
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.needs("ip", "nft")]

OPERATE_DOCS = Path(__file__).parents[2] / "docs" / "operate"
HOST_SETUP_SCRIPT = 'mount --bind "$1" /etc/hosts && hostname "$2" && shift 2 && exec "$@"'


class Hosts:
    """Runs the manual's commands on the hosts h1 to h4."""

    def __init__(self, net: Namespaces, path: Path) -> None:
        self._net = net
        self._path = path
        self.nodes: dict[int, NodeProcess] = {}
        for host in range(1, 5):
            others = [f"{net.address(other)[0]} h{other}" for other in range(1, 5) if other != host]
            lines = ["127.0.0.1 localhost", f"127.0.1.1 h{host}", *others]
            (path / f"hosts{host}").write_text("\n".join(lines) + "\n")
            (path / f"h{host}").mkdir()

    def command(self, host: int, line: str) -> list[str]:
        """Return the command that runs `line` of the page on h<host>."""
        line = line.replace("--workers auto", "--workers 1")  # The four hosts share this machine's cores.
        line = line.replace(":7400", ":7401")  # A single node that runs `--attached` opens no shared port.
        words = line.replace("/var/lib/quorate", str(self._path / f"h{host}")).split()
        assert words[0] == "quorate"
        inside = [
            "unshare",
            "--mount",
            "--uts",
            "sh",
            "-c",
            HOST_SETUP_SCRIPT,
            "sh",
            str(self._path / f"hosts{host}"),
            f"h{host}",
        ]
        return [*self._net.launcher(host), *inside, sys.executable, "-m", "quorate.cli.main", *words[1:]]

    def start(self, host: int, line: str) -> NodeProcess:
        node = self.nodes[host] = NodeProcess([*self.command(host, line), "--attached"], self._path / f"h{host}.log")
        node.start()
        return node

    def attempt(self, host: int, line: str) -> subprocess.CompletedProcess[bytes]:
        command = self.command(host, line)
        return subprocess.run(command, capture_output=True, env=ENVIRONMENT, timeout=EVENT_TIMEOUT_S, check=False)

    def run(self, host: int, line: str) -> str:
        done = self.attempt(host, line)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    def states(self) -> dict[str, str]:
        members = json.loads(self.run(1, "quorate members --json --node h1:7401"))["members"]
        return {member["name"]: member["state"] for member in members}

    def lose_disk(self, host: int) -> None:
        self.nodes[host].kill()
        shutil.rmtree(self._path / f"h{host}")
        (self._path / f"h{host}").mkdir()


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    monkeypatch.setitem(ENVIRONMENT, "QUORATE_SECRET", "a secret that all nodes share")
    monkeypatch.setitem(ENVIRONMENT, "QUORATE_PASSWORD", "for clients")
    net = Namespaces(4, delays=False)
    try:
        net.open()
    except Skipped as reason:
        pytest.skip(str(reason))
    made = Hosts(net, tmp_path)
    try:
        yield made
    finally:
        for node in made.nodes.values():
            node.close()
        net.close()


def commands_on_page(page: str) -> list[str]:
    return re.findall(r"^quorate \w.*$", (OPERATE_DOCS / page).read_text(encoding="utf-8"), re.MULTILINE)


def test_the_manuals_commands_start_a_cluster_add_a_host_and_replace_a_disk(hosts: Hosts, monkeypatch) -> None:
    start, status = commands_on_page("hosts.md")[:2]
    join, accept = commands_on_page("scale.md")[:2]
    assert b"without TLS" in hosts.attempt(1, start).stderr
    (variable,) = re.findall(r"^export (QUORATE_ALLOW\w+)=(\w+)$", (OPERATE_DOCS / "hosts.md").read_text(), re.M)
    monkeypatch.setitem(ENVIRONMENT, *variable)
    for node in [hosts.start(host, start) for host in (1, 2, 3)]:
        node.wait_for("ready")
    eventually("all are up", lambda: hosts.states() == dict.fromkeys(["h1", "h2", "h3"], "up"))
    assert "h3" in hosts.run(1, status)
    hosts.run(2, "quorate put carts alice milk --node h3:7401")

    hosts.start(4, join).wait_for("waiting")
    hosts.run(1, f"{accept} --yes")
    hosts.nodes[4].wait_for("ready")

    hosts.lose_disk(2)
    hosts.start(2, start).wait_for("ready")
    eventually("all are up again", partial(are_all_hosts_up, hosts))
    eventually("h2 serves", lambda: hosts.attempt(4, "quorate get carts alice --node h2:7401").stdout == b"milk")


@pytest.mark.slow
def test_a_host_joins_under_the_name_in_its_certificate(hosts: Hosts, tmp_path: Path, monkeypatch) -> None:
    authority = Authority(tmp_path / "ca.pem")
    monkeypatch.setitem(ENVIRONMENT, "QUORATE_CA", str(tmp_path / "ca.pem"))

    def start(host: int, options: str) -> NodeProcess:
        certificate = tmp_path / f"h{host}.pem"
        authority.issue(certificate, f"h{host}")
        return hosts.start(host, f"quorate start --data /var/lib/quorate --tls-certificate {certificate} {options}")

    def status() -> str:
        return hosts.attempt(1, "quorate status --node h1:7401").stdout.decode()

    # With [::], members see the IPv4 addresses of their peers in IPv6 form.
    founding = "--peers h1:7601,h2:7601,h3:7601 --partitions 16 --peer-listen [::]:7601"
    for node in [start(host, founding) for host in (1, 2, 3)]:
        node.wait_for("ready")
    start(4, "--join h1:7601").wait_for("waiting")
    hosts.run(1, "quorate join h4 --yes --node h1:7401")
    assert hosts.nodes[4].terminate() == 0
    start(4, "").wait_for("ready")
    assert '"h4:7401"' in hosts.run(1, "quorate members --json --node h4:7401")

    hosts.lose_disk(2)
    start(2, founding).wait_for("ready")

    assert "h4.pem" not in status()
    authority.issue(tmp_path / "h4.pem", "other")
    eventually("status names the wrong certificate", lambda: "h4.pem" in status())


def are_all_hosts_up(hosts: Hosts) -> bool:
    return hosts.states() == dict.fromkeys(["h1", "h2", "h3", "h4"], "up")
