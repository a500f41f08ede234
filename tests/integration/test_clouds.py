"""The same backups, histories and exports through s3:// and az://, with servers on loopback.

gs:// is missing, because the emulators of Google Cloud Storage lack the XML API that the library uses.
"""

from __future__ import annotations

import base64
import hmac
import random
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from pathlib import Path

import pytest

from quorate.base.limits import MIB
from quorate.cli.connections.link import Link
from tests.integration.s3_server import BUCKET, only_server
from tests.support.processes.cluster import ENVIRONMENT, Cluster, MakeCluster, run_cli
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.slow]
AZURE_ACCOUNT, AZURE_KEY = "dummy", base64.b64encode(b"dummy-secret-key").decode()
VALUES = {f"big:{number}": random.Random(number).randbytes(MIB) for number in range(10)}
"""Together, they need an upload in several parts."""


def create_container(endpoint: str) -> bool:
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items())
    signed += f"/{AZURE_ACCOUNT}/{AZURE_ACCOUNT}/{BUCKET}\nrestype:container"
    signature = base64.b64encode(hmac.digest(base64.b64decode(AZURE_KEY), signed.encode(), "sha256")).decode()
    headers["Authorization"] = f"SharedKey {AZURE_ACCOUNT}:{signature}"
    request = urllib.request.Request(f"{endpoint}/{BUCKET}?restype=container", headers=headers, method="PUT")
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10).close()
    except urllib.error.HTTPError:
        raise
    except OSError:
        return False
    return True


@contextmanager
def azure(path: Path) -> Iterator[dict[str, str]]:
    (port,) = free_ports(1)
    endpoint = f"http://127.0.0.1:{port}/{AZURE_ACCOUNT}"
    command = ["azurite-blob", "--blobHost=127.0.0.1", f"--blobPort={port}", "--silent", "--disableTelemetry"]
    environment = {**ENVIRONMENT, "AZURITE_ACCOUNTS": f"{AZURE_ACCOUNT}:{AZURE_KEY}"}
    with subprocess.Popen([*command, "--skipApiVersionCheck"], cwd=path, env=environment) as server:
        try:
            eventually("Azurite has a container", lambda: create_container(endpoint))
            yield {
                "AZURE_STORAGE_ENDPOINT": endpoint,
                "AZURE_STORAGE_ACCOUNT_NAME": AZURE_ACCOUNT,
                "AZURE_STORAGE_ACCOUNT_KEY": AZURE_KEY,
            }
        finally:
            server.kill()


@contextmanager
def amazon(path: Path) -> Iterator[dict[str, str]]:
    with only_server(path) as server:
        yield server.environment


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(("s3", amazon), id="s3", marks=pytest.mark.needs("weed")),
        pytest.param(
            ("az", azure),
            id="az",
            marks=pytest.mark.skipif(not shutil.which("azurite-blob"), reason="needs npm's azurite"),
        ),
    ],
)
def bucket_url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    scheme, serve = request.param
    with serve(tmp_path_factory.mktemp(scheme)) as variables, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in ENVIRONMENT if name.startswith(("GOOGLE_", "AZURE_"))]:
            patch.delitem(ENVIRONMENT, name)
        for name, value in variables.items():
            patch.setitem(ENVIRONMENT, name, value)
        yield f"{scheme}://{BUCKET}"


def store(cluster: Cluster, values: dict[str, bytes]) -> None:
    with Link(cluster.address()) as link:
        for name, value in values.items():
            link.command("SET", name, value)


def has_all(cluster: Cluster, values: dict[str, bytes]) -> bool:
    with Link(cluster.address()) as link:
        return all(link.command("GET", name) == value for name, value in values.items())


def test_a_lost_cluster_is_restored_from_encrypted_backups_and_their_history(
    bucket_url: str, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    url, cluster, key = f"{bucket_url}/a cluster", make_cluster(1, patient=True), ("--key-file", str(tmp_path / "key"))
    assert run_cli("backup", "new-key", key[1]).returncode == 0
    store(cluster, VALUES)
    first = cluster.document("backup", url, "--history", *key)
    second = cluster.document("backup", url, "--keep", "1", *key)
    assert second["removed"] == [first["id"]] and second["copied_bytes"] < second["size_bytes"] / 10
    assert second["history"]["works"] and "versions_retained" not in second
    store(cluster, {"big:0": b"after the backup"})
    assert cluster.node(1).terminate() == 0
    assert run_cli("backup", "verify", url, *key).returncode == 0

    fresh = make_cluster(1, patient=True)
    fresh.output("restore", url, "--to", "latest", *key)
    assert has_all(fresh, VALUES | {"big:0": b"after the backup"})
    fresh.output("restore", url, "--id", second["id"], "--key", "big:0", "--yes", *key)
    assert has_all(fresh, VALUES)
    assert b"another cluster" in fresh.output("backup", url, *key, code=1)


def test_an_export_is_imported_again(bucket_url: str, make_cluster: MakeCluster) -> None:
    url, cluster = f"{bucket_url}/exports/big.jsonl", make_cluster(1, patient=True)
    store(cluster, VALUES)
    cluster.output("export", "big", url)
    cluster.output("import", "copy", url)
    assert has_all(cluster, {name.replace("big:", "copy:"): value for name, value in VALUES.items()})
    cluster.output("import", "copy", f"{url}.missing", code=4)
    assert b"Create the" in cluster.cli("export", "big", f"{bucket_url}-missing/x").stderr
