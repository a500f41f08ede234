"""deploy/kubernetes.yaml is accepted by a real API server, also in a namespace with the strictest rules for pods.

Conda-forge has the programs in the packages kubernetes-server, kubernetes-client and etcd.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.free_ports import free_ports
from tests.unit.repository.manifests import ALL_FEATURES, helm

MANIFESTS: Final = Path(__file__).parents[2] / "deploy" / "kubernetes.yaml"
PROGRAMS: Final = ("etcd", "kube-apiserver", "kubectl", "openssl")
START_S: Final = 90

missing = [program for program in PROGRAMS if not shutil.which(program)]
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}"),
]

Kubectl = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def kubectl(tmp_path: Path) -> Iterator[Kubectl]:
    """Runs kubectl with a new API server that has no nodes."""
    clients, peers, api = (f"127.0.0.1:{port}" for port in free_ports(3))
    subprocess.run(["openssl", "genrsa", "-out", "key", "2048"], cwd=tmp_path, capture_output=True, check=True)
    (tmp_path / "tokens").write_text("token,admin,admin,system:masters\n")
    etcd = [
        *(
            "etcd",
            "--data-dir=etcd",
            f"--listen-client-urls=http://{clients}",
            f"--advertise-client-urls=http://{clients}",
        ),
        *(f"--listen-peer-urls=http://{peers}", f"--initial-advertise-peer-urls=http://{peers}"),
        f"--initial-cluster=default=http://{peers}",
    ]
    server = [
        *("kube-apiserver", f"--etcd-servers=http://{clients}", "--service-account-issuer=https://localhost"),
        *("--service-account-key-file=key", "--service-account-signing-key-file=key", "--token-auth-file=tokens"),
        *("--bind-address=127.0.0.1", f"--secure-port={api.partition(':')[2]}", "--cert-dir=certificates"),
        *("--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=ServiceAccount"),
    ]

    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        access = [f"--server=https://{api}", "--insecure-skip-tls-verify", "--token=token"]
        return subprocess.run(["kubectl", *access, *arguments], capture_output=True, text=True, check=False)

    with (tmp_path / "log").open("w") as log:
        started = [subprocess.Popen(command, cwd=tmp_path, stdout=log, stderr=log) for command in (etcd, server)]
        try:
            deadline = time.monotonic() + START_S
            while run("get", "--raw=/readyz").returncode:
                assert time.monotonic() < deadline, (tmp_path / "log").read_text()[-2000:]
                time.sleep(0.5)
            yield run
        finally:
            for process in reversed(started):
                process.kill()
                process.wait()


def test_kubernetes_accepts_the_manifests(kubectl: Kubectl) -> None:
    assert kubectl("create", "namespace", "shop").returncode == 0
    strict = "pod-security.kubernetes.io/warn=restricted"
    assert kubectl("label", "namespace", "shop", strict).returncode == 0
    applied = kubectl("apply", "--namespace=shop", "--dry-run=server", "--validate=strict", f"--filename={MANIFESTS}")
    assert (applied.returncode, applied.stderr) == (0, "")
    assert len(applied.stdout.splitlines()) == 5


@pytest.mark.needs("helm")
def test_kubernetes_accepts_the_chart_with_all_features(kubectl: Kubectl, tmp_path: Path) -> None:
    """Except the PodMonitor, whose kind only the Prometheus Operator defines."""
    (tmp_path / "all.yaml").write_text(helm("template", "quorate", **{**ALL_FEATURES, "podMonitor": {}}).stdout)
    assert kubectl("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted").returncode == 0
    applied = kubectl("apply", "--dry-run=server", "--validate=strict", f"--filename={tmp_path / 'all.yaml'}")
    assert (applied.returncode, applied.stderr) == (0, "")
    assert len(applied.stdout.splitlines()) == 8
