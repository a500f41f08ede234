"""The job that Helm runs around each change of a release. Usage: rollout.py before|after RELEASE REPLICAS

Before a change, it refuses to remove pods that are still members. Afterwards, it joins new pods and workers, and
restarts outdated pods one at a time. Kubernetes's own rolling update would stop a pod while a lower one is down.

It runs in the nodes' image, of any version, so it uses only the standard library and the command line.
"""

# ruff: noqa: T201 - the output is the job's log

import json
import os
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
POLL_S = 2
TIMEOUT_S = 30
Document = dict[str, Any]


def call(method: str, path: str, body: Document | None = None) -> Any:
    """Send a request to the Kubernetes API. In `path`, {} stands for the release's namespace. Raises `OSError`."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text().strip()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    url = server + path.format(f"namespaces/{os.environ['NAMESPACE']}")
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # The CAs of MicroK8s and older EKS clusters fail strict checks.
    tls = urllib.request.HTTPSHandler(context=context)
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=TIMEOUT_S) as reply:
        return json.load(reply)


def pods_listed_as(kind: str) -> set[str]:
    """The pods that are `members` or `candidates` of the cluster. Raises `OSError` if no node answers."""
    done = subprocess.run(["quorate", "members", "--json"], capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"cannot list the members: {done.stderr.strip()}")
    return {node["host"] for node in json.loads(done.stdout)[kind]}


def before(release: str, replicas: int) -> None:
    path = f"/apis/apps/v1/{{}}/statefulsets/{release}"
    try:
        spec = call("GET", path)["spec"]
    except urllib.error.HTTPError as error:
        if error.code == 404:  # It was deleted to grow the volumes.
            return
        raise
    removed = {f"{release}-{ordinal}" for ordinal in range(replicas, spec["replicas"])}
    if removed and (members := " ".join(sorted(removed & pods_listed_as("members")))):
        sys.exit(f"replicas={replicas} would stop members of the cluster. First run: quorate leave {members}")
    if "rollingUpdate" in spec["updateStrategy"]:
        # Kubernetes has filled in this default. It conflicts with OnDelete, and Helm removes only its own fields.
        call("PATCH", path, {"spec": {"updateStrategy": {"rollingUpdate": None}}})


def is_ready(pod: Document) -> bool:
    conditions = {one["type"]: one["status"] for one in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def is_running(pod: Document) -> bool:
    return any("running" in container["state"] for container in pod["status"].get("containerStatuses", []))


def stop(pod: Document) -> None:
    """Evict a running pod, which the disruption budget also checks. Delete any other: the budget would keep it."""
    name, options = pod["metadata"]["name"], {"preconditions": {"uid": pod["metadata"]["uid"]}}
    if is_running(pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}, "deleteOptions": options}
        call("POST", f"/api/v1/{{}}/pods/{name}/eviction", eviction)
    else:
        call("DELETE", f"/api/v1/{{}}/pods/{name}", options)


def step(release: str) -> str:
    """Do the next thing that the release needs. Returns what it did or waits for, or "" when the release is done."""
    nodes = call("GET", f"/apis/apps/v1/{{}}/statefulsets/{release}")
    status, names = nodes["status"], [f"{release}-{ordinal}" for ordinal in range(nodes["spec"]["replicas"])]
    if status.get("observedGeneration", 0) < nodes["metadata"]["generation"]:
        return "waiting for Kubernetes to process the change"
    listed = call("GET", f"/api/v1/{{}}/pods?labelSelector=app.kubernetes.io/name%3D{release}")["items"]
    pods = {pod["metadata"]["name"]: pod for pod in listed if pod["metadata"]["name"] in names}
    down = [name for name in names if name not in pods or not is_ready(pods[name])]
    available = status.get("availableReplicas", 0)  # These have been ready for minReadySeconds.
    outdated = [
        name
        for name, pod in reversed(pods.items())
        if pod["metadata"]["labels"]["controller-revision-hash"] != status["updateRevision"]
        and "deletionTimestamp" not in pod["metadata"]
    ]
    for name in outdated:
        others_are_up = down in ([], [name]) and available >= len(names) - len(down)
        if others_are_up or not is_running(pods[name]):
            stop(pods[name])
            return f"restarting {name}"
    if not down and (outdated or available < len(names)):
        return "waiting for all pods to stay ready"
    # A new pod is down until it has joined. A pod with added workers is ready, and joins them after all restarts.
    if len(down) < len(names) and (new := sorted(pods_listed_as("candidates").intersection(down or names))):
        failed = subprocess.run(["quorate", "join", "--yes", *new], check=False).returncode
        return f"{'could not join' if failed else 'joined'} {', '.join(new)}"
    if not down:
        return ""
    return f"waiting for {', '.join(down)} to be ready. `kubectl describe pod {down[0]}` and its log show the cause"


def after(release: str) -> None:
    """Repeat the steps until the release is done. The job's deadline limits the time."""
    shown = ""
    while True:
        try:
            state = step(release)
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError) and error.code in (401, 403):
                sys.exit(f"Kubernetes refuses this job ({error}), perhaps because Helm has given up. Run Helm again")
            state = f"retrying: {error}"
        if not state:
            print("all pods are ready and up to date")
            return
        if state != shown:
            print(shown := state, flush=True)
        time.sleep(POLL_S)


if __name__ == "__main__":
    if sys.argv[1] == "before":
        try:
            before(sys.argv[2], int(sys.argv[3]))
        except OSError as failure:
            sys.exit(f"nothing was changed: {failure}")
    else:
        after(sys.argv[2])
