"""With `echo_aws`, OpenTofu manages tables that ask for encryption and recovery, and finds no drift.

It needs conda-forge's `opentofu` and `terraform-provider-aws` in one prefix, with that prefix's `tofu` on the PATH.
"""

import os
import subprocess
from functools import partial
from pathlib import Path

import pytest

from quorate.cli.main import run
from tests.support.processes.local_clusters import three_nodes
from tests.support.project.programs import find_program, stop_for_missing

pytestmark = [pytest.mark.integration, pytest.mark.foreign, pytest.mark.needs("tofu")]


def run_tofu(folder: Path, endpoint: str, *arguments: str) -> str:
    # Pass on none of the user's AWS settings, and send the requests for all services to the cluster.
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": endpoint,
        "GOGC": "400",
        "TF_VAR_endpoint": endpoint,
    }
    command = ["tofu", *arguments, "-no-color", "-input=false"]
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=400, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.timeout(1_200)  # Each `apply` starts the provider several times, for half a minute of processor time.
def test_opentofu_applies_twice_without_drift(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    plugins = Path(str(find_program("tofu"))).resolve().parents[1] / "plugins"
    if not (provider := next(plugins.glob("*/hashicorp/aws"), None)):
        stop_for_missing("terraform-provider-aws is not installed beside tofu")
    code = Path(__file__).with_name("tables.tf").read_text()
    (tmp_path / "tables.tf").write_text(code.replace("hashicorp/aws", str(provider.relative_to(plugins))))
    with three_nodes() as cluster:
        tofu = partial(run_tofu, tmp_path, cluster.dynamodb_endpoint)
        node = f"--node={cluster.nodes['n1'].address}"
        tofu("init", f"-plugin-dir={plugins}")
        assert run(["bucket", "set", "--defaults", "echo_aws=true", node]) == 0
        assert "2 added" in tofu("apply", "-auto-approve")
        assert "No changes" in tofu("apply", "-auto-approve")
        run(["status", "--wide", node])
        assert capfd.readouterr().out.count("orders, payments") == 2
        assert "0 added, 1 changed, 0 destroyed" in tofu("apply", "-auto-approve", "-var=enabled=false")
        run(["status", "--wide", node])
        assert "orders" not in capfd.readouterr().out
