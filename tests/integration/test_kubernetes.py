"""The Helm chart and deploy/kubernetes.yaml on a real control plane, in a namespace with the strictest rules for pods.

`.ci/install-programs FOLDER kubernetes` installs the programs.
"""

import http.client
import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.integration.kubernetes import IN_NAMESPACE, PROGRAMS, Kubelet, Kubernetes
from tests.support.processes.settled import eventually
from tests.unit.repository.manifests import ALL_FEATURES, CHART_FOLDER, NAMESPACE, SECRETS, run_helm

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs(*PROGRAMS), pytest.mark.timeout(900)]
VALUES = {"singleMachine": True, "storage": {"className": "disks"}}
NODE_SETTINGS = {"partitions": 16, "request_timeout_ms": 10_000}


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as found:
        yield found


@pytest.fixture
def kubernetes(tmp_path: Path, stack: ExitStack) -> Kubernetes:
    return Kubernetes(tmp_path, stack)


class Release:
    """Installs, upgrades and inspects the Helm release `quorate`, as an operator would."""

    def __init__(self, kubernetes: Kubernetes, stack: ExitStack) -> None:
        self.kubernetes = kubernetes
        kubernetes.start_controllers()
        secret = {"metadata": {"name": "quorate"}, "stringData": SECRETS["quorate"]}
        kubernetes.call("POST", f"{IN_NAMESPACE}/secrets", secret)
        self.kubelet = Kubelet(kubernetes, stack)
        self._chart_values: dict[str, Any] = {**VALUES, "settings": NODE_SETTINGS}

    def attempt(self, **changes: Any) -> subprocess.CompletedProcess[str]:
        options = ("--install", "--wait", "--timeout=5m", f"--kubeconfig={self.kubernetes.config}")
        return run_helm("upgrade", "quorate", *options, **(self._chart_values | changes))

    def apply(self, **changes: Any) -> None:
        done = self.attempt(**changes)
        assert done.returncode == 0, (done.stderr, self.kubelet.job_log())
        self._chart_values |= changes

    def exec(self, *arguments: str) -> bytes:
        pod = self.kubernetes.call("GET", f"{IN_NAMESPACE}/pods/quorate-0")
        done = self.kubelet.pods.run(self.kubelet.manifests().container(pod, "quorate-0", ""), *arguments)
        assert done.returncode == 0, (done.stdout, done.stderr)
        return done.stdout

    def members(self) -> list[str]:
        return [one["name"] for one in json.loads(self.exec("members", "--json"))["members"]]


@pytest.fixture
def release(kubernetes: Kubernetes, stack: ExitStack) -> Release:
    return Release(kubernetes, stack)


def test_kubernetes_accepts_the_manifests_and_the_chart_with_all_features(kubernetes: Kubernetes) -> None:
    """The PodMonitor is left out, because only the Prometheus Operator defines that kind."""
    everything = kubernetes.path / "all.yaml"
    everything.write_text(run_helm("template", "quorate", **{**ALL_FEATURES, "podMonitor": {}}).stdout)
    for file, objects in ((CHART_FOLDER.parent / "kubernetes.yaml", 5), (everything, 16)):
        applied = kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", f"--filename={file}")
        assert (applied.returncode, applied.stderr, len(applied.stdout.splitlines())) == (0, "", objects)


def test_a_helm_release_on_one_machine_grows_and_shrinks_without_restarts(release: Release) -> None:
    release.apply()
    assert len(release.kubelet.ready) == 3
    release.exec("put", "carts", "alice", "milk")
    for host, status in (("quorate-client", 401), (f"quorate-client.{NAMESPACE}.svc:7501", 401), ("other", 421)):
        with closing(http.client.HTTPConnection(release.kubelet.pods.http_address(0))) as connection:
            connection.request("GET", "/ui/", headers={"Host": host})
            assert connection.getresponse().status == status, "401 makes a browser ask for the password"

    release.apply(replicas=5)
    assert len(release.members()) == len(release.kubelet.ready) == 5
    assert release.attempt(replicas=3).returncode != 0
    assert "quorate leave quorate-3 quorate-4" in release.kubelet.job_log()

    claims = ("persistentvolumeclaims", "--selector=app.kubernetes.io/name=quorate")
    larger = ("--patch", '{"spec":{"resources":{"requests":{"storage":"50Gi"}}}}')
    names = release.kubernetes.kubectl("get", *claims, "--output=name").stdout.split()
    assert len(names) == 5 and release.kubernetes.kubectl("patch", *names, *larger).returncode == 0
    assert release.kubernetes.kubectl("delete", "statefulset", "quorate", "--cascade=orphan").returncode == 0
    release.apply(storage={"className": "disks", "size": "50Gi"})
    assert release.kubelet.stops == []

    release.exec("leave", "quorate-3", "quorate-4", "--yes")
    release.apply(replicas=3)
    assert len(release.members()) == 3 and release.exec("get", "carts", "alice") == b"milk"


def test_a_higher_number_of_workers_joins_them(release: Release) -> None:
    release.apply()
    release.exec("put", "carts", "alice", "milk")
    release.apply(settings=NODE_SETTINGS | {"workers": 2})
    assert sorted(release.members()) == [f"quorate-{pod}.{worker}" for pod in range(3) for worker in (1, 2)]
    assert release.exec("get", "carts", "alice") == b"milk"


def test_an_upgrade_stops_no_pod_while_another_is_down(release: Release) -> None:
    kubelet = release.kubelet
    release.apply()
    release.exec("put", "carts", "alice", "milk")
    with ThreadPoolExecutor(1) as pool:
        upgrade = pool.submit(release.apply, settings=NODE_SETTINGS | {"log_level": "warning"})
        eventually("the first pod restarts", lambda: kubelet.stops)
        kubelet.frozen = {"quorate-0"}
        eventually("only the failed pod is missing", lambda: "waiting for quorate-0 to" in kubelet.job_log())
        assert kubelet.stops == [("quorate-2", [])] and not upgrade.done()
        kubelet.frozen = set()
        upgrade.result()
    assert sorted(kubelet.stops) == [(f"quorate-{ordinal}", []) for ordinal in range(3)]
    assert release.exec("get", "carts", "alice") == b"milk"


def test_a_setting_that_crashes_the_node_stops_one_pod_and_can_be_rolled_back(release: Release) -> None:
    release.apply()
    options = ("--timeout=30s", f"--kubeconfig={release.kubernetes.config}")
    broken = NODE_SETTINGS | {"tls_client_ca": "/missing"}
    assert run_helm("upgrade", "quorate", *options, **VALUES, settings=broken).returncode != 0
    release.apply()
    assert release.kubelet.stops == [("quorate-2", [])] * 2 and len(release.kubelet.ready) == 3


def test_a_helm_upgrade_can_switch_between_the_upgrade_job_and_a_plain_rolling_update(release: Release) -> None:
    """Starts from a release without the job, as installed with `plainRollout` or by an older chart."""
    release.apply(plainRollout=True)
    release.apply(plainRollout=False, settings=NODE_SETTINGS | {"log_level": "warning"})
    assert release.kubelet.stops == [(f"quorate-{ordinal}", []) for ordinal in (2, 1, 0)]
    release.apply(plainRollout=True)
    strategy = release.kubernetes.kubectl("get", "statefulset", "quorate", "-o=jsonpath={.spec.updateStrategy.type}")
    assert strategy.stdout == "RollingUpdate"
