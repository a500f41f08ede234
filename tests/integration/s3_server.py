"""SeaweedFS as an S3 server on loopback, with dummy credentials."""

import json
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

BUCKET = "backups"
KEY_ID, SECRET_KEY = "dummy-key-id", "dummy-secret-key"
_SERVICES = ("master", "volume", "filer", "s3")


class S3Server:
    """A local S3 server. Call `start`, and `kill` at the end. It keeps its objects in `path` over restarts."""

    def __init__(self, path: Path, checks_credentials: bool = True) -> None:
        self._path = path
        self._checks_credentials = checks_credentials
        self._ports = free_ports(2 * len(_SERVICES))
        endpoint = f"http://127.0.0.1:{self._ports[-2]}"
        self.environment = {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self.client: Any = boto3.client(
            "s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id=KEY_ID, aws_secret_access_key=SECRET_KEY,
            config=Config(proxies={}, retries={"total_max_attempts": 1}),
        )  # fmt: skip

    def start(self) -> None:
        user = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET_KEY}], "actions": ["Admin"]}
        (self._path / "users.json").write_text(json.dumps({"identities": [user]}))
        self._sockets = tempfile.TemporaryDirectory()  # The path of a socket must be short.
        names = [f"{service}.port{kind}" for service in _SERVICES for kind in ("", ".grpc")]
        command = [
            *("weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
            "-s3.config=users.json" if self._checks_credentials else "-s3.iam=false",
            *("-s3", "-s3.port.iceberg=0", "-volume.max=100", "-volume.minFreeSpace=100MiB"),
            *(f"-{service}.localSocket={self._sockets.name}/{service}" for service in ("filer", "s3")),
            *(f"-{name}={port}" for name, port in zip(names, self._ports, strict=True)),
        ]
        with (self._path / "server.log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self._path, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        eventually("the S3 server stores objects", self._is_serving)

    def _is_serving(self) -> bool:
        assert self._process.poll() is None, (self._path / "server.log").read_text()
        try:
            with suppress(self.client.exceptions.BucketAlreadyExists, self.client.exceptions.BucketAlreadyOwnedByYou):
                self.client.create_bucket(Bucket=BUCKET)
            self.client.put_object(Bucket=BUCKET, Key="ready", Body=bytes(10_000))
        except BotoCoreError, ClientError:
            return False
        return True

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._sockets.cleanup()
