"""The manual's procedures, carried out on h1, h2 and h3."""

import shlex
import ssl

import quorate
from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.protocols.partial_replies import typed
from tests.vm.hosts import Host, report, wait_until
from tests.vm.manual import block, quoted

CONFIGURATION = "/etc/quorate/quorate.toml"
CLIENT_TIMEOUT_MS = 10_000
"""For an emulated processor. The nodes keep their default limits."""


class Cluster:
    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts
        self.h1 = hosts[0]
        self.desk = hosts[1]
        """Where the operator runs `quorate`, which starts faster in a container."""
        self._password = ""
        self._authority = ""

    def power_on(self) -> None:
        for host in self.hosts:
            host.power_on()
        for host in self.hosts:
            host.wait_for_boot()

    def on_each(self, script: str) -> None:
        for host in self.hosts:
            host.run(script)

    def operate(self, script: str) -> str:
        """Run a script with `quorate` commands."""
        return self.desk.run(self._login() + script)

    def connect(self, only_h1: bool = False) -> quorate.Client:
        seeds = [f"{host.address}:7401" for host in ([self.h1] if only_h1 else self.hosts)]
        context = ssl.create_default_context(cadata=self._authority) if self._authority else None
        return quorate.connect(seeds, password=self._password, ssl=context, direct=True, timeout_ms=CLIENT_TIMEOUT_MS)

    def wait_until_ready(self, *hosts: Host) -> None:
        scheme = "--cacert /etc/quorate/ca.pem https" if self._authority else "http"
        for host in hosts or self.hosts:
            host.run(
                f"until curl -fs {scheme}://127.0.0.1:7501/readyz; do systemctl -q is-active quorate; sleep 5; done"
            )

    def wait_until_healthy(self) -> None:
        self.wait_until_ready()
        with self.connect() as db:

            def is_healthy() -> bool:
                problems = problems_of(typed(ClusterDocument, db.status()))
                report(f"problems: {problems}")
                return not problems

            wait_until("the cluster reports no problems", is_healthy)

    def start_services(self, workers: int = 1) -> None:
        """Start the cluster. All hosts share this machine's cores, so `workers` replaces the manual's "auto"."""
        self.on_each(block("hosts", "useradd"))
        self.desk.run(block("hosts", "umask 077"))
        self.desk.run(block("hosts", "echo QUORATE_ALLOW_CLEAR_TEXT"))
        self.desk.run("for host in h1 h3; do scp -p /etc/quorate/secrets $host:/etc/quorate/; done")
        self._password = self.desk.attempt(". /etc/quorate/secrets; printf $QUORATE_PASSWORD").stdout
        self._configure(block("hosts", "peers = ").replace('"auto"', str(workers)))
        self.on_each(quoted("hosts", "systemctl enable --now quorate"))
        self.wait_until_healthy()

    def switch_to_tls(self) -> None:
        self.desk.run("mkdir /root/ca; cd /root/ca\n" + block("tls", "-keyout ca.key"))
        for host in self.hosts:
            self.issue_certificate(host)
        self._configure(block("tls", "tls_certificate = ") + quoted("tls", "tls_optional = true"))
        for host in self.hosts:
            host.run("systemctl restart quorate")
            self.wait_until_ready(host)
        self._authority = self.desk.attempt("cat /root/ca/ca.pem").stdout
        self.on_each(f"sed -i /^tls_optional/d {CONFIGURATION}; " + quoted("hosts", "systemctl reload quorate"))
        self.on_each("while curl -fs http://127.0.0.1:7501/readyz; do sleep 1; done")
        self.wait_until_healthy()

    def issue_certificate(self, host: Host) -> None:
        issue = block("tls", "-keyout node.key").replace("h1", host.name).replace("10.0.0.1", host.address)
        self.desk.run(f"cd /root/ca\n{issue}scp ca.pem node.pem node.key {host.name}:quorate/")
        host.run(block("tls", "install -o quorate"))

    def _configure(self, settings: str) -> None:
        self.on_each(f"echo {shlex.quote(settings)} >> {CONFIGURATION}")

    def _login(self) -> str:
        authority = "export QUORATE_CA=/etc/quorate/ca.pem\n" if self._authority else ""
        return f"set -a; . /etc/quorate/secrets\n{authority}"
