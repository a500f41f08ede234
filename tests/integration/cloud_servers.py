"""Servers on loopback for s3://, gs:// and az://, with dummy credentials.

The emulators of Google Cloud Storage lack the uploads of its XML API. That API follows S3's, so SeaweedFS serves it.
"""

import base64
import hmac
import json
import os
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Protocol

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.foreign.installing import install_packages
from tests.integration.s3_server import BUCKET, S3Server
from tests.support.processes.cluster import ENVIRONMENT
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

_AZURITE = "azurite@3.38.0"
_AZURE_ACCOUNT, _AZURE_KEY = "dummy", base64.b64encode(b"dummy-secret-key").decode()


class CloudServer(Protocol):
    """Has the bucket `BUCKET`, and keeps its objects over restarts."""

    environment: dict[str, str]

    def start(self) -> None: ...

    def kill(self) -> None: ...


class GoogleServer(S3Server):
    """Accepts any credentials. The library signs its own token with the account's key, so it asks no other server."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, checks_credentials=False)
        key = rsa.generate_private_key(65_537, 2_048).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        endpoint = self.environment["AWS_ENDPOINT_URL"]
        account = {"type": "service_account", "client_email": "dummy@example.invalid", "private_key_id": "dummy"}
        account |= {"private_key": key.decode(), "gcs_base_url": endpoint}
        (path / "account.json").write_text(json.dumps(account))
        self.environment = {"GOOGLE_BASE_URL": endpoint, "GOOGLE_APPLICATION_CREDENTIALS": str(path / "account.json")}


class AzureServer:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._program = install_packages(_AZURITE, for_node=True) / "node_modules" / ".bin" / "azurite-blob"
        (self._port,) = free_ports(1)
        self._endpoint = f"http://127.0.0.1:{self._port}/{_AZURE_ACCOUNT}"
        self.environment = {
            "AZURE_STORAGE_ENDPOINT": self._endpoint,
            "AZURE_STORAGE_ACCOUNT_NAME": _AZURE_ACCOUNT,
            "AZURE_STORAGE_ACCOUNT_KEY": _AZURE_KEY,
        }

    def start(self) -> None:
        command = [self._program, "--blobHost=127.0.0.1", f"--blobPort={self._port}", "--silent", "--disableTelemetry"]
        environment = {**ENVIRONMENT, "AZURITE_ACCOUNTS": f"{_AZURE_ACCOUNT}:{_AZURE_KEY}"}
        self._process = subprocess.Popen([*command, "--skipApiVersionCheck"], cwd=self._path, env=environment)
        eventually("Azurite has a container", self._create_container)

    def kill(self) -> None:
        self._process.terminate()  # After SIGKILL, Azurite would lack its last objects.
        self._process.wait()

    def _create_container(self) -> bool:
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
        signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items())
        signed += f"/{_AZURE_ACCOUNT}/{_AZURE_ACCOUNT}/{BUCKET}\nrestype:container"
        signature = base64.b64encode(hmac.digest(base64.b64decode(_AZURE_KEY), signed.encode(), "sha256")).decode()
        headers["Authorization"] = f"SharedKey {_AZURE_ACCOUNT}:{signature}"
        request = urllib.request.Request(f"{self._endpoint}/{BUCKET}?restype=container", headers=headers, method="PUT")
        try:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10).close()
        except urllib.error.HTTPError as error:
            assert error.code == 409, error
        except OSError:
            return False
        return True


@contextmanager
def only_server(server: CloudServer) -> Iterator[None]:
    """Run `server`. This process, and the nodes and commands that start in this block, know no other."""
    with pytest.MonkeyPatch.context() as patch:
        for variables in (ENVIRONMENT, os.environ):
            for name in [name for name in variables if name.startswith(("AWS_", "GOOGLE_", "AZURE_"))]:
                patch.delitem(variables, name)
            for name, value in {"AWS_EC2_METADATA_DISABLED": "true", **server.environment}.items():
                patch.setitem(variables, name, value)
        try:
            server.start()
            yield
        finally:
            server.kill()
