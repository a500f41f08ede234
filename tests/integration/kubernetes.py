"""A Kubernetes cluster of one machine on loopback: the real API server, controllers and scheduler.

`Kubelet` replaces the one part that needs a container engine. It runs each pod as a process, and reports its state.
"""

import base64
import json
import signal
import ssl
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from tests.integration.pods import JOB_POD_ORDINAL, POD_COUNT, Pods
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.processes.forked import Forked
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually
from tests.unit.repository.manifests import NAMESPACE, Manifests

PROGRAMS: Final = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm")
IN_NAMESPACE: Final = f"/api/v1/namespaces/{NAMESPACE}"
_CONTROLLERS: Final = "statefulset,job,disruption,garbagecollector,serviceaccount,persistentvolume-binder"
_POLL_S: Final = 0.5


class Kubernetes:
    """Starts a Kubernetes control plane, which runs until `stack` closes."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self.path, self._stack = path, stack
        clients, peers, self.port = free_ports(3)
        self.authority = Authority(path / "ca.crt")
        self.authority.issue(path / "server.pem", "127.0.0.1")
        self._tls_context: ssl.SSLContext = self.authority.context()
        (path / "tokens").write_text("token,admin,admin,system:masters\n")
        self.config = self._write_config()
        """The path of the kubeconfig file."""
        store, peer = f"http://127.0.0.1:{clients}", f"http://127.0.0.1:{peers}"
        self._start(
            f"etcd --data-dir=etcd --listen-client-urls={store} --advertise-client-urls={store} "
            f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        )
        self._start(
            f"kube-apiserver --etcd-servers={store} --bind-address=127.0.0.1 --secure-port={self.port} "
            "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 "
            "--tls-cert-file=server.pem --tls-private-key-file=server.pem --token-auth-file=tokens "
            "--service-account-key-file=server.pem --service-account-signing-key-file=server.pem "
            "--service-account-issuer=https://localhost --authorization-mode=RBAC "
            "--disable-admission-plugins=TaintNodesByCondition,StorageObjectInUseProtection"
        )
        eventually("the API server is ready", lambda: not self.kubectl("get", "--raw=/readyz").returncode)
        labels = {"pod-security.kubernetes.io/enforce": "restricted", "pod-security.kubernetes.io/warn": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def start_controllers(self) -> None:
        """Start the controllers and the scheduler, and register a machine with one free core and volumes for the
        pods."""
        shared = f"--kubeconfig={self.config} --secure-port=0 --leader-elect=false"
        self._start(f"kube-controller-manager {shared} --controllers={_CONTROLLERS}")
        self._start(f"kube-scheduler {shared}")
        room = {"cpu": "1", "memory": "2Gi", "pods": "100"}
        name = {"name": "machine", "labels": {"kubernetes.io/hostname": "machine"}}
        self.call("POST", "/api/v1/nodes", {"metadata": name, "status": {"capacity": room, "allocatable": room}})
        expandable = {"metadata": {"name": "disks"}, "provisioner": "example.com/none", "allowVolumeExpansion": True}
        self.call("POST", "/apis/storage.k8s.io/v1/storageclasses", expandable)
        for number in range(POD_COUNT):
            volume = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/none"}}
            body = {"metadata": {"name": f"disk-{number}"}, "spec": volume | {"storageClassName": "disks"}}
            self.call("POST", "/api/v1/persistentvolumes", body)

    def kubectl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        access = [f"--kubeconfig={self.config}", f"--cache-dir={self.path / 'cache'}", f"--namespace={NAMESPACE}"]
        return subprocess.run(["kubectl", *access, *arguments], capture_output=True, text=True, check=False)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer token", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://127.0.0.1:{self.port}{path}", data, headers, method=method)
        with urllib.request.urlopen(request, timeout=EVENT_TIMEOUT_S, context=self._tls_context) as reply:
            return json.load(reply)

    def _write_config(self) -> Path:
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.authority.path)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": "token"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        (self.path / "config").write_text(json.dumps(config))
        (self.path / "config").chmod(0o600)
        return self.path / "config"

    def _start(self, command: str) -> None:
        with (self.path / f"{command.split(maxsplit=1)[0]}.log").open("w") as log:
            process = subprocess.Popen(command.split(), cwd=self.path, stdout=log, stderr=log)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)


class Kubelet:
    """Runs the scheduled pods in a thread, until `stack` closes."""

    def __init__(self, kubernetes: Kubernetes, stack: ExitStack) -> None:
        self._kubernetes, self._stack = kubernetes, stack
        self.pods = Pods(kubernetes.path, stack)
        self.frozen: set[str] = set()
        """The pods of a machine that has failed: they are not ready, and do not end when they are deleted."""
        self.stops: list[tuple[str, list[str]]] = []
        """One entry for each deletion of a Quorate pod: its name, and the other pods that were not ready at that
        time."""
        self.ready: set[str] = set()
        """The names of the pods that pass their readiness probe."""
        self._process_by_pod_uid: dict[str, Forked | subprocess.Popen[bytes]] = {}
        self._stopping: set[str] = set()
        closing = threading.Event()
        thread = threading.Thread(target=self._run, args=(closing,))
        thread.start()
        stack.callback(lambda: [process.send_signal(signal.SIGKILL) for process in self._process_by_pod_uid.values()])
        stack.callback(thread.join)
        stack.callback(closing.set)

    def manifests(self) -> Manifests:
        """The ConfigMaps and Secrets that containers can refer to."""
        maps, secrets = (self._list(kind) for kind in ("configmaps", "secrets"))
        decoded = {
            one["metadata"]["name"]: {key: base64.b64decode(text).decode() for key, text in one["data"].items()}
            for one in secrets
        }
        return Manifests("\n---\n".join(json.dumps(one | {"kind": "ConfigMap"}) for one in maps), decoded)

    def job_log(self) -> str:
        log = self._kubernetes.path / "jobs.log"
        return log.read_text() if log.exists() else ""

    def _list(self, kind: str) -> list[Any]:
        return self._kubernetes.call("GET", f"{IN_NAMESPACE}/{kind}")["items"]

    def _run(self, closing: threading.Event) -> None:
        while not closing.wait(_POLL_S):
            pods = [pod for pod in self._list("pods") if "nodeName" in pod["spec"]]
            nodes = {pod["metadata"]["name"] for pod in pods if pod["spec"]["restartPolicy"] == "Always"}
            for pod in pods:
                with suppress(urllib.error.HTTPError):  # The pod has changed since it was listed.
                    self._update(pod, nodes)

    def _update(self, pod: Any, nodes: set[str]) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        is_deleted = "deletionTimestamp" in pod["metadata"]
        if uid not in self._process_by_pod_uid:
            self._process_by_pod_uid[uid] = self._start(pod, name in nodes)
        process = self._process_by_pod_uid[uid]
        if is_deleted and uid not in self._stopping and name not in self.frozen:
            self._stopping.add(uid)
            if name in nodes:
                self.stops.append((name, sorted(nodes - self.ready - {name})))
            process.send_signal(signal.SIGTERM)
        code = process.poll()
        may_be_ready = name in nodes and code is None and not is_deleted and name not in self.frozen
        is_ready = may_be_ready and self.pods.passes(pod, _pod_ordinal(pod), "readinessProbe")
        self.ready = self.ready | {name} if is_ready else self.ready - {name}
        self._report(pod, code, is_ready, ends=is_deleted or name not in nodes)
        if is_deleted and code is not None:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
            self._kubernetes.call("DELETE", f"{IN_NAMESPACE}/pods/{name}", options)

    def _report(self, pod: Any, code: int | None, is_ready: bool, ends: bool) -> None:
        phase = "Running" if code is None or not ends else "Failed" if code else "Succeeded"
        state = {"running": {}} if code is None else {"terminated": {"exitCode": code}}
        container = {"name": "quorate", "image": "quorate", "imageID": "", "restartCount": 0, "ready": is_ready}
        was = [(one["ready"], *one["state"]) for one in pod["status"].get("containerStatuses", [])]
        if was != [(is_ready, *state)] or pod["status"]["phase"] != phase:
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
            status = {"phase": phase, "conditions": conditions, "containerStatuses": [container | {"state": state}]}
            change = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}
            self._kubernetes.call("PATCH", f"{IN_NAMESPACE}/pods/{pod['metadata']['name']}/status", change)

    def _start(self, pod: Any, is_node: bool) -> Forked | subprocess.Popen[bytes]:
        container = self.manifests().container(pod, pod["metadata"]["name"], "")
        if is_node:
            return self.pods.start(container, _pod_ordinal(pod))
        arguments, environment = self.pods.local(container, JOB_POD_ORDINAL)
        command = pod["spec"]["containers"][0].get("command", ["quorate"])
        account = str(self._service_account_folder(pod))
        command = [word.replace("/var/run/secrets/kubernetes.io/serviceaccount", account) for word in command]
        environment |= {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self._kubernetes.port),
            "PATH": f"{Path(sys.executable).parent}:{environment['PATH']}",
        }
        with (self._kubernetes.path / "jobs.log").open("ab") as log:
            return subprocess.Popen([*command, *arguments], env=environment, stdout=log, stderr=log)

    def _service_account_folder(self, pod: Any) -> Path:
        """A folder with the token of the pod's service account, so that the pod has only the rights of its Role."""
        folder = self._kubernetes.path / pod["metadata"]["uid"]
        folder.mkdir(exist_ok=True)
        if pod["spec"]["automountServiceAccountToken"]:
            path = f"{IN_NAMESPACE}/serviceaccounts/{pod['spec']['serviceAccountName']}/token"
            (folder / "token").write_text(self._kubernetes.call("POST", path, {"spec": {}})["status"]["token"])
            (folder / "ca.crt").write_bytes(self._kubernetes.authority.path.read_bytes())
        return folder


def _pod_ordinal(pod: Any) -> int:
    return int(pod["metadata"]["name"].rpartition("-")[2])
