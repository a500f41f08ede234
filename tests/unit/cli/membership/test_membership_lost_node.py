"""join, leave and related commands survive the death of the contacted node. The nodes answer from a script."""

import pytest

from quorate.cli.connections import cluster_link
from quorate.cli.membership import changes
from tests.unit.cli.scripted_cluster import ScriptedCluster, report_with_plan, report_without_plan, run_command


def test_leave_keeps_following_its_plan_after_the_contacted_node_dies(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [
        report_with_plan(2, "p1"),
        report_with_plan(2, "p1", left=0),
        report_with_plan(3, "p1", "read new"),
        report_without_plan(4),
    ]
    begun = cluster.commit

    def commit(command: list[bytes]) -> bytes:
        cluster.dies_at = (0, b"KV.TRANSFERS")
        return begun(command)

    cluster.commit = commit  # type: ignore[method-assign]
    cluster.names = cluster.names_after = ["n1", "n2", "n3"]
    cluster.names_after = ["n2", "n3"]
    assert run_command(cluster, "leave", "n1", "--yes") == 0
    assert cluster.dead == {0}
    assert any(command[0] == b"KV.TRANSFERS" for node in cluster.nodes[1:] for command in node.commands)
    assert "done: n1 leaves" in capfd.readouterr().out


def test_join_continues_if_the_contacted_node_dies_before_the_plan_starts(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(4)]
    cluster.dies_at = (0, b"KV.PLAN")
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert cluster.dead == {0}
    assert "done: n4 joins" in capfd.readouterr().out


def test_join_continues_if_the_contacted_node_dies_during_the_prompt(
    cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No request reached the dead node, so the command starts the plan through another member."""
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(4)]
    gone = cluster.nodes[0]
    gone.last_words = b"KV.PLAN"

    def answer(prompt: str) -> str:
        gone.stop()
        return "y"

    monkeypatch.setattr(changes, "check_can_confirm", lambda yes, as_json: None)
    monkeypatch.setattr("click.termui.visible_prompt_func", answer)
    assert run_command(cluster, "join", "n4") == 0
    assert cluster.commits == [b"p1"]


@pytest.mark.parametrize(("begun", "others"), [(True, True), (False, True), (False, False)])
def test_join_reports_the_true_outcome_if_its_node_dies_during_the_commit(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], begun: bool, others: bool
) -> None:
    """The error must not advise starting a cluster, because the other nodes know the outcome."""
    cluster.dead = set() if others else {1, 2}
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(4)]
    commit = cluster.commit

    def last_words(command: list[bytes]) -> bytes:
        cluster.dead.add(0)
        if begun:
            commit(command)
        return b""

    cluster.commit = last_words  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == (0 if begun else 6)
    said = capfd.readouterr()
    assert "done: n4 joins" in said.out if begun else "the command may have taken effect" in said.err


def test_transfers_watch_exits_as_unavailable_if_no_node_is_left_to_ask(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_link, "RECONNECT_TIMEOUT_S", 0.0)
    cluster.transfers = [report_with_plan(2, "p1")]
    for index in range(3):
        cluster.dead.add(index)
    cluster.dead.remove(0)
    members = cluster.members

    def last_words(command: list[bytes]) -> bytes:
        cluster.dead.add(0)
        return members(command)

    cluster.members = last_words  # type: ignore[method-assign]
    assert run_command(cluster, "transfers", "--watch") == 5
