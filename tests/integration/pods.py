"""Runs the containers of the Helm chart as processes on loopback."""

import re
import subprocess
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from quorate.server.addresses import admin_address
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, free_base_port
from tests.support.processes.forked import Forked, run_forked
from tests.support.processes.free_ports import ADMIN_PORTS_SHIFT
from tests.unit.repository.manifests import Container

POD_COUNT = 5
JOB_POD_ORDINAL = -1
"""The ordinal for a pod that does not run a node."""


class Pods:
    """Runs containers as processes. Each pod's name becomes 127.0.0.1, with ports of its own."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self._path, self._stack = path, stack
        # Each pod has room for nine workers.
        base = free_base_port() + ADMIN_PORTS_SHIFT - 7400
        ports = (7400, 7401, 7500, 7501, 7601)
        self._ports = {(str(pod), str(port)): base + 10 * pod + port for pod in range(POD_COUNT) for port in ports}
        (path / "tls").mkdir()
        self._authority = Authority(path / "tls" / "ca.crt")
        self._authority.issue(path / "tls" / "tls.crt", "127.0.0.1")
        (path / "tls" / "tls.key").symlink_to("tls.crt")

    def start(self, container: Container, ordinal: int) -> Forked:
        with (self._path / f"{ordinal}.log").open("ab+") as log:
            process = Forked(*self.local(container, ordinal), (log.fileno(),) * 3, daemon=True)
        self._stack.callback(process.wait, EVENT_TIMEOUT_S)
        self._stack.callback(process.send_signal, 9)
        return process

    def run(self, container: Container, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        """Run the container's own command, or else `arguments` as `kubectl exec` would."""
        own, environment = self.local(container, JOB_POD_ORDINAL)
        return run_forked(arguments or own, environment, b"", EVENT_TIMEOUT_S)

    def http_address(self, ordinal: int) -> str:
        return f"127.0.0.1:{self._ports[str(ordinal), '7500']}"

    def passes(self, pod: Any, ordinal: int, probe: str) -> bool:
        container = pod["spec"]["containers"][0]
        get = container[probe]["httpGet"]
        (port,) = [one["containerPort"] for one in container["ports"] if one["name"] == get["port"]]
        assert admin_address("pod:7500") == f"pod:{port}"
        url = f"{get['scheme'].lower()}://{admin_address(self.http_address(ordinal))}{get['path']}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=5, context=self._authority.context()):
            return True
        return False

    def local(self, container: Container, ordinal: int) -> tuple[list[str], dict[str, str]]:
        """The container's arguments and environment, with addresses and paths of this machine."""

        def local(text: str) -> str:
            text = text.replace("[::]:", f"quorate-{ordinal}.quorate:")
            text = re.sub(r"quorate-(\d)\.quorate(?:\.shop\.svc)?:(\d+)", address, text)
            return text.replace("/var/lib/quorate", f"{self._path}/{ordinal}").replace("/tls/", f"{self._path}/tls/")

        def address(match: re.Match[str]) -> str:
            return f"127.0.0.1:{self._ports[match[1], match[2]]}"

        inherited = {name: value for name, value in ENVIRONMENT.items() if not name.startswith("AWS_")}
        own = {name: local(value) for name, value in container.environment.items()}
        arguments = container.with_settings_in(self._path / f"{ordinal}.toml")
        return list(map(local, arguments)), inherited | own
