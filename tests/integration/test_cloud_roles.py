"""S3 requests are signed with the credentials of the role that the environment names, and with no others."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.source_tree import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.needs("ip", "unshare")]
UNSHARE_COMMAND = ("unshare", "--map-root-user", "--net")
WEB_IDENTITY = "AWS_WEB_IDENTITY_TOKEN_FILE=TOKEN_FILE AWS_ROLE_ARN=arn:aws:iam::000000000000:role/backups"
CONTAINER_ROLE_VARIABLES = (
    "AWS_CONTAINER_CREDENTIALS_FULL_URI={url}/container AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=TOKEN_FILE"
)


@pytest.mark.parametrize(
    ("variables", "received"),
    [
        (WEB_IDENTITY, ["sts the-token", "s3 WEB"]),
        (CONTAINER_ROLE_VARIABLES, ["container the-token", "s3 CONTAINER"]),
        (f"{WEB_IDENTITY} AWS_ACCESS_KEY_ID=KEY AWS_SECRET_ACCESS_KEY=dummy", ["s3 KEY"]),
        ("", ["CallerError"]),
    ],
    ids=["web identity", "container", "a key comes first", "nothing"],
)
def test_only_the_configured_credential_source_is_used(variables: str, received: list[str], tmp_path: Path) -> None:
    if subprocess.run([*UNSHARE_COMMAND, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user may not create a network namespace")
    (tmp_path / "token").write_text("the-token")
    settings = [one.replace("TOKEN_FILE=TOKEN_FILE", f"TOKEN_FILE={tmp_path / 'token'}") for one in variables.split()]
    command = [*UNSHARE_COMMAND, sys.executable, "-m", "tests.integration.mock_cloud", str(tmp_path), *settings]
    done = subprocess.run(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, capture_output=True, check=False)
    assert json.loads(done.stdout or "null") == received, done.stderr
