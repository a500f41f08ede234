"""Commands use the cluster's time, so a wrong clock on the operator's machine changes no answer."""

import json
import time

import pytest

from quorate.cli.connections.link import Link
from quorate.cli.main import run
from tests.integration.restoring import next_second

pytestmark = pytest.mark.integration
DAY_S = 86_400


@pytest.mark.parametrize("offset_s", [DAY_S, pytest.param(-DAY_S, marks=pytest.mark.slow)], ids=["fast", "slow"])
def test_a_wrong_clock_of_the_command_changes_no_backup_restore_or_warning(make_cluster, tmp_path, capfd, offset_s):
    cluster, folder, right_time = make_cluster(1, patient=True), str(tmp_path / "backups"), time.time

    def run_with_wrong_clock(*arguments):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time", lambda: right_time() + offset_s)
            assert run([*arguments, "--json", "--node", cluster.address()]) == 0
        return json.loads(capfd.readouterr().out)

    with Link(cluster.address()) as link:
        link.command("SET", "carts:alice", "good", "EX", 3_600)
        first = run_with_wrong_clock("backup", folder, "--history", "--keep", "1h")
        assert abs(time.mktime(time.strptime(first["id"], "%Y%m%dT%H%M%SZ")) - time.mktime(time.gmtime())) < DAY_S / 2
        start = str(next_second())
        link.command("SET", "carts:alice", "bad")
        next_second()

        window = ("--bucket", "carts", "--written-between", start, "now")
        assert run_with_wrong_clock("delete", "carts", *window[2:], "--dry-run")["selected"] == 1
        restored = run_with_wrong_clock("restore", folder, *window, "--key", "alice", "--yes")
        assert link.command("GET", "carts:alice") == b"good" and 0 < link.command("TTL", "carts:alice") <= 3_600
        cluster.output(*restored["undo"].split()[1:])
        assert link.command("GET", "carts:alice") == b"bad"

        plan = run_with_wrong_clock("restore", folder, "--to", start, "--replace", "--dry-run")
        assert [(one["keys"], one["expired"]) for one in plan["buckets"]] == [(1, 0)]

        # Without --yes, a warning would end the command with another exit code.
        cluster.output("bucket", "delete", "carts", "--yes")
        run_with_wrong_clock("bucket", "set", "carts", "undo=30m")
