"""The Helm chart: Helm accepts it, and real nodes run with its commands and settings, on loopback."""

from __future__ import annotations

import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.certificates import Authority
from tests.conftest import ENVIRONMENT, EVENT_TIMEOUT_S
from tests.forked import Forked, run_forked
from tests.free_ports import free_ports
from tests.integration.s3_server import S3Server
from tests.settled import eventually
from tests.unit.repository.manifests import ALL_FEATURES, CHART, SECRETS, Container, Manifests, helm
from tools import kubernetes

pytestmark = [pytest.mark.integration, pytest.mark.needs("helm")]
PODS = 5


def rendered(secrets: Any = SECRETS, **values: Any) -> Manifests:
    done = helm("template", "quorate", **values)
    assert done.returncode == 0, done.stderr
    return Manifests(done.stdout, secrets)


@pytest.mark.parametrize("values", [{}, ALL_FEATURES], ids=["defaults", "all features"])
def test_helm_finds_no_fault(values: dict[str, Any]) -> None:
    done = helm("lint", "--strict", **values)
    assert done.returncode == 0, done.stdout


def test_the_plain_manifests_are_those_of_the_chart() -> None:
    assert (CHART.parent / "kubernetes.yaml").read_text() == kubernetes.manifests(), "run python -m tools.kubernetes"


@pytest.mark.parametrize("values", [{"replicas": 2}, {"backup": {"url": "/backups"}}, {"users": [{"name": "ann"}]}])
def test_values_that_cannot_work_are_refused(values: dict[str, Any]) -> None:
    assert next(iter(values)).rstrip("s") in helm("template", "quorate", **values).stderr


def test_as_redis_becomes_the_flag() -> None:
    assert ["--as-redis" in helm("template", "quorate", asRedis=on).stdout for on in (True, False)] == [True, False]


def test_scaling_restarts_no_pod_and_clients_reach_only_ready_nodes() -> None:
    three, five = rendered(**ALL_FEATURES), rendered(**ALL_FEATURES, replicas=5)
    assert three.node_template == five.node_template
    service = three.objects["Service", "quorate-client"]["spec"]
    assert service["selector"] == three.node_template["metadata"]["labels"]
    assert not service.get("publishNotReadyAddresses")


class Pods:
    """Runs containers as processes. Each pod's name becomes 127.0.0.1, with ports of its own."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self._path, self._stack = path, stack
        ports = iter(free_ports(3 * PODS))
        self._ports = {(str(pod), port): next(ports) for pod in range(PODS) for port in ("7401", "7501", "7601")}
        (path / "tls").mkdir()
        self._authority = Authority(path / "tls" / "ca.crt")
        self._authority.issue(path / "tls" / "tls.crt", "127.0.0.1")
        (path / "tls" / "tls.key").symlink_to("tls.crt")

    def start(self, manifests: Manifests, ordinal: int) -> Forked:
        with (self._path / f"{ordinal}.log").open("ab+") as log:
            process = Forked(*self._local(manifests.node(ordinal), ordinal), (log.fileno(),) * 3, daemon=True)
        self._stack.callback(process.wait, EVENT_TIMEOUT_S)
        self._stack.callback(process.send_signal, 9)
        return process

    def run(self, container: Container, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        """Run the container's own command, or else `arguments` as `kubectl exec` would."""
        own, environment = self._local(container, 0)
        return run_forked(arguments or own, environment, b"", EVENT_TIMEOUT_S)

    def passes(self, manifests: Manifests, ordinal: int, probe: str) -> bool:
        get = manifests.node_template["spec"]["containers"][0][probe]["httpGet"]
        url = f"{get['scheme'].lower()}://127.0.0.1:{self._ports[str(ordinal), '7501']}{get['path']}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=5, context=self._authority.context()):
            return True
        return False

    def _local(self, container: Container, ordinal: int) -> tuple[list[str], dict[str, str]]:
        def local(text: str) -> str:
            text = text.replace("0.0.0.0:", f"quorate-{ordinal}.quorate:")
            text = re.sub(r"quorate-(\d)\.quorate(?:\.shop\.svc)?:(\d+)", address, text)
            return text.replace("/var/lib/quorate", f"{self._path}/{ordinal}").replace("/tls/", f"{self._path}/tls/")

        def address(match: re.Match[str]) -> str:
            return f"127.0.0.1:{self._ports[match[1], match[2]]}"

        inherited = {name: value for name, value in ENVIRONMENT.items() if not name.startswith("AWS_")}
        own = {name: local(value) for name, value in container.environment.items()}
        return list(map(local, container.arguments)), inherited | own


@pytest.fixture
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    server = S3Server(tmp_path_factory.mktemp("s3"))
    try:
        server.start()
        yield server
    finally:
        server.kill()


@pytest.mark.needs("weed")
def test_a_cluster_with_all_features_starts_backs_up_and_scales(s3: S3Server, tmp_path: Path) -> None:
    secrets = {**SECRETS, "s3": s3.environment, "shop": {"password": "shop's " * 4}, "ann": {"password": "ann's " * 4}}
    three, five = rendered(secrets, **ALL_FEATURES), rendered(secrets, **ALL_FEATURES, replicas=PODS)
    with ExitStack() as stack:
        pods = Pods(tmp_path, stack)

        def output(container: Container, *arguments: str) -> bytes:
            done = pods.run(container, *arguments)
            assert done.returncode == 0, (done.stdout, done.stderr)
            return done.stdout

        def wait_for(probe: str, *ordinals: int) -> None:
            eventually(f"pods {ordinals} pass {probe}", lambda: all(pods.passes(five, one, probe) for one in ordinals))

        shell = three.node(0)
        for ordinal in range(3):
            pods.start(three, ordinal)
        wait_for("readinessProbe", 0, 1, 2)
        for name in ("quorate-user-0", "quorate-user-1", "quorate-user-0"):  # Each upgrade runs the jobs again.
            output(three.job("Job", name))
        shop = ("--user", "shop", "--password", secrets["shop"]["password"])
        output(shell, "put", "carts", "alice", "milk", *shop)
        assert pods.run(shell, "put", "prices", "milk", "1", *shop).returncode != 0
        output(three.job("CronJob", "quorate-backup"))
        output(shell, "backup", "verify", ALL_FEATURES["backup"]["url"])

        added = [pods.start(five, ordinal) for ordinal in (3, 4)]
        wait_for("startupProbe", 3, 4)
        assert not pods.passes(five, 3, "readinessProbe")
        eventually("both are waiting", lambda: all(b"quorate-%d" % one in output(shell, "members") for one in (3, 4)))
        output(shell, "join", "quorate-3", "quorate-4", "--yes")
        wait_for("readinessProbe", 3, 4)
        members = json.loads(output(shell, "ring", "--json"))["members"]
        assert {one["name"]: one["zone"] for one in members} == {f"quorate-{i}": f"zone-{i % 3}" for i in range(PODS)}
        output(shell, "leave", "quorate-3", "quorate-4", "--yes")
        assert [process.wait(EVENT_TIMEOUT_S) for process in added] == [0, 0]
        assert output(shell, "get", "carts", "alice") == b"milk"
