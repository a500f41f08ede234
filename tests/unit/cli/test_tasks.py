"""`quorate tasks` and `quorate status`, on the reports of a cluster in which a task fails."""

import json
from contextlib import closing

import pytest

from quorate.base.errors import StorageError
from quorate.cli.inspection.problems import problems_of
from quorate.cli.main import run
from quorate.interface.reports.documents import ClusterDocument
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_cluster import encode_json_reply, report_without_plan
from tests.unit.cli.scripted_node import ScriptedNode


@pytest.fixture(scope="module")
def status():
    """Return the status of a cluster in which n2 cannot read its store, and n4 is
    down."""

    def scan(*_):
        raise StorageError("bad \x1b[2J block")

    cluster = SmallCluster(size=4, partitions=8)
    cluster.kill(4)
    cluster.nodes[2].ports.engine.scan = scan
    cluster.nodes[2].storage.trees.rebuild(0)
    jobs = cluster.nodes[2].ports.tasks.jobs
    jobs.update("restore", 0, 9_100, subject="\x1b[2J")
    cluster.world.run(1_000)  # A shorter measurement predicts no end.
    jobs.update("restore", 1_000, 9_100, subject="\x1b[2J")
    return cluster.call(cluster.nodes[1].admin.inspection.status).document


@pytest.fixture
def address(status):
    body = json.dumps(status).encode()
    node = ScriptedNode(lambda command: b"$%d\r\n%b\r\n" % (len(body), body))
    yield node.address
    node.close()


def test_json_output_lists_the_failing_task_and_the_nodes_without_a_report(address, capfd):
    assert run(["tasks", "--json", "--node", address]) == 1
    found = json.loads(capfd.readouterr().out)
    failing = [(node, one["name"]) for node, tasks in found["nodes"].items() for one in tasks if one["errors"]]
    assert failing == [("n2", "merkle-trees")]
    assert list(found["missing"]) == ["n4"]


@pytest.mark.parametrize("flags", [[], ["--all"]])
def test_text_output_escapes_errors_and_shows_idle_tasks_on_request(address, capfd, flags):
    assert run(["tasks", *flags, "--node", address]) == 1
    text = capfd.readouterr().out
    assert "[2J block" in text and "\x1b[2J" not in text
    assert ("index-build" in text) == bool(flags)


def test_status_lists_a_failing_task_as_a_problem(status):
    assert any("merkle-trees" in line and "n2" in line for line in problems_of(typed(ClusterDocument, status)))


@pytest.mark.parametrize("command", ["tasks", "transfers", "status"])
def test_commands_list_long_jobs(status, capfd, command):
    replies = {
        b"KV.TRANSFERS": report_without_plan(1),
        b"KV.UNDO": {"undo": [], "loads": []},
        b"KV.STALENESS": {"n": 3, "r": 2, "w": 2, "ready": False, "reason": "too early"},
    }
    with closing(ScriptedNode(lambda sent: encode_json_reply(replies.get(sent[0], status)))) as node:
        run([command, "--node", node.address])
    (row,) = [line for line in capfd.readouterr().out.splitlines() if "1,000 of 9,100" in line]
    assert "n2" in row and "/s" in row and "8 s" in row and "\x1b" not in row
