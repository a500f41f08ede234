"""join, leave, replace, weight, abort, force, transfers, members, ring: against nodes that answer from a script."""

import io
import json
from typing import Any
from unittest.mock import MagicMock

import pytest

from quorate.base.errors import Unavailable, with_code
from quorate.base.reply_codes import word_of
from quorate.cli.common import options
from quorate.cli.connections import cluster_link
from quorate.cli.connections.link import Link
from quorate.cli.main import run
from quorate.cli.membership import changes
from quorate.interface.calls.members import ListMembers, PlanChange
from quorate.interface.membership import ChangeRequest
from quorate.interface.reports.documents import MembersDocument
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes.free_ports import held_port
from tests.support.protocols.partial_replies import filled, typed
from tests.unit.cli.scripted_cluster import (
    CLUSTER_ID,
    JOIN_CHANGE,
    ScriptedCluster,
    encode_json_reply,
    report_with_plan,
    report_without_plan,
    run_command,
)


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A fake terminal that gives the answers in the list."""
    answers: list[str] = []
    monkeypatch.setattr(options, "check_can_confirm", lambda yes, as_json: None)
    monkeypatch.setattr(changes, "check_can_confirm", lambda yes, as_json: None)
    monkeypatch.setattr("quorate.cli.membership.force.check_can_confirm", lambda yes, as_json: None)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda prompt: answers.pop(0))
    return answers


@pytest.mark.parametrize(("layout", "exit_code"), [("new", 0), ("old", 1)])
def test_align_tells_an_aborted_plan_from_databases_that_have_grown_since(
    cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch, layout: str, exit_code: int
) -> None:
    plan = {"id": "p1", "ring_version": 1, "copies": 64, "layout_after": "new"}
    layouts = iter(["old", layout])
    monkeypatch.setattr(cluster, "plan", lambda _: encode_json_reply(plan | {"layout_before": next(layouts)}))
    cluster.after_commit = [report_without_plan(4)]
    assert run_command(cluster, "align", "--yes", "--json") == exit_code


def test_plan_only_shows_the_plan_and_changes_nothing(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run_command(cluster, "join", "n4", "--plan-only") == 0
    out = capfd.readouterr().out
    rows = [line.split() for line in out.splitlines()]
    assert ["n1", "1", "64", "48", "42.9%"] in rows
    assert ["n1", "n4", "16"] in rows
    assert "plan p1: n4 joins (made for ring version 1)" in out
    assert (
        "16 of 64 partitions get a new owner (the minimum is 15); 48 copies of partitions are made, about 5.0 MiB"
        in out
    )
    assert "warning: mind this" in out
    assert [json.loads(change) for _, change in cluster.sent(b"KV.PLAN")] == [JOIN_CHANGE]
    assert not cluster.commits
    assert run_command(cluster, "join", "n4", "--plan-only", "--json") == 0
    assert json.loads(capfd.readouterr().out)["id"] == "p1"


@pytest.mark.parametrize("option", ["--plan-only", "--yes"])
def test_a_change_escapes_control_characters_in_names(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], option: str
) -> None:
    running = report_with_plan(2, "p1") | {"blocked": ["n4\a: not answering"]}
    cluster.after_commit = [running, report_without_plan(4)]
    run_command(cluster, "join", "n4\a", option)
    shown = "".join(capfd.readouterr())
    assert "plan p1: n4\\x07 joins" in shown and "\a" not in shown


def test_a_plan_that_cannot_finish_is_not_started(cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]) -> None:
    cluster.blocked = ["n1: not answering, and this change needs data from it. Start it first"]
    assert run_command(cluster, "replace", "n1", "--by", "n9", "--yes") == 1
    assert f"nothing was changed. {cluster.blocked[0]}" in capfd.readouterr().err
    assert cluster.commits == []
    assert run_command(cluster, "replace", "n1", "--by", "n9", "--plan-only") == 0
    assert f"warning: {cluster.blocked[0]}" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "change"),
    [
        (["leave", "n1", "--stopped"], {"kind": "leave", "node": "n1", "stopped": True}),
        (["leave", "n1"], {"kind": "leave", "node": "n1"}),
        (["replace", "n1", "--by", "n9"], {"kind": "replace", "node": "n1", "by": "n9"}),
        (["weight", "n1", "3"], {"kind": "weight", "node": "n1", "weight": 3}),
        (["relocate", "n1", "--zone", "b"], {"kind": "relocate", "node": "n1", "zone": "b"}),
        (["join", "--region", "us"], {"kind": "join", "region": "us"}),
        (["leave", "--region", "us"], {"kind": "leave", "region": "us"}),
    ],
)
def test_each_membership_command_requests_the_matching_change(
    cluster: ScriptedCluster, arguments: list[str], change: dict[str, Any]
) -> None:
    assert run_command(cluster, *arguments, "--plan-only") == 0
    ((_, body),) = cluster.sent(b"KV.PLAN")
    assert json.loads(body) == change


def test_a_membership_command_starts_a_plan_and_follows_it_to_its_end(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [
        report_with_plan(2, "p1"),
        report_with_plan(2, "p1", left=0),
        report_with_plan(3, "p1", "read new"),
        report_without_plan(4),
    ]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert cluster.commits == [b"p1"]
    assert "done: n4 joins (ring version 4)" in capfd.readouterr().out


def test_with_json_only_the_final_document_is_printed(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(4)]
    assert run_command(cluster, "join", "n4", "--yes", "--json") == 0
    assert json.loads(capfd.readouterr().out) == report_without_plan(4)


@pytest.mark.parametrize("arguments", [["join", "n4"], ["force", "--lost", "n2"], ["join", "n4", "--json"]])
def test_a_missing_terminal_for_the_prompt_is_a_usage_error_and_nothing_is_sent(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert run_command(cluster, *arguments) == 2
    assert "--yes" in capfd.readouterr().err
    assert not any(node.commands for node in cluster.nodes)


def test_no_membership_plan_starts_without_the_users_confirmation(
    cluster: ScriptedCluster, terminal: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    terminal.append("n")
    assert run_command(cluster, "join", "n4") == 1
    assert "nothing was changed" in capfd.readouterr().err
    assert not cluster.commits
    cluster.after_commit = [report_without_plan(2)]
    terminal.append("y")
    assert run_command(cluster, "join", "n4") == 0
    assert cluster.commits == [b"p1"]


def test_an_aborted_plan_is_distinguished_from_a_completed_one(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(3)]
    cluster.names_after = ["n1", "n2", "n3"]
    assert run_command(cluster, "join", "n4", "--yes") == 1
    assert "plan p1 was aborted" in capfd.readouterr().err


def test_join_waits_for_another_change_in_progress(cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]) -> None:
    cluster.transfers = [report_with_plan(2, "other"), report_with_plan(3, "other", "read new"), report_without_plan(4)]
    cluster.version = 4
    cluster.after_commit = [report_with_plan(5, "p4"), report_without_plan(7)]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    out, err = capfd.readouterr()
    assert "plan other is in progress: n4 joins (ring version 2); waiting for it to finish" in err
    assert "ring version 7" in out
    assert cluster.commits == [b"p4"]


def test_the_plan_is_made_again_if_the_ring_changes_before_the_commit(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.after_commit = [report_with_plan(4, "p2"), report_without_plan(6)]
    plan = cluster.plan

    def overtaken(command: list[bytes]) -> bytes:
        reply = plan(command)
        cluster.version = 2
        cluster.transfers = [report_without_plan(2)]
        return reply

    cluster.plan = overtaken  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert cluster.commits == [b"p1", b"p2"]
    assert "planning again" in capfd.readouterr().err


def test_join_plans_again_after_learning_late_of_a_competing_change(cluster: ScriptedCluster) -> None:
    """Two operators act at once. The second waits for the first, and then plans again."""
    cluster.after_commit = [report_with_plan(4, "p3"), report_without_plan(6)]
    cluster.transfers = [
        report_without_plan(1),
        report_without_plan(1),
        report_with_plan(2, "other"),
        report_with_plan(2, "other"),
        report_without_plan(3),
    ]
    begin = cluster.commit

    def refuse_once(command: list[bytes]) -> bytes:
        if not cluster.commits:
            cluster.version = 3
        return begin(command)

    cluster.commit = refuse_once  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert cluster.commits == [b"p1", b"p3"]


def test_a_permanently_refused_commit_ends_the_command(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "CHANGE_SEEN_WITHIN_S", 0.0)
    cluster.commit = lambda command: b"-ERR no candidate 'n4' any more\r\n"  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 1
    assert "no candidate" in capfd.readouterr().err


def test_join_follows_its_plan_if_the_commit_reports_that_it_has_already_begun(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    begin = cluster.commit
    cluster.after_commit = [report_with_plan(2, "p1"), report_with_plan(2, "p1"), report_without_plan(4)]
    cluster.commit = lambda command: begin(command) and b"-ERR plan p1 has begun already\r\n"  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert "ring version 4" in capfd.readouterr().out
    assert cluster.commits == [b"p1"]


def test_a_refused_membership_change_is_not_retried(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.plan = lambda command: b"-ERR 'n4' was removed from this cluster\r\n"  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 1
    assert "'n4' was removed" in capfd.readouterr().err
    assert len(cluster.sent(b"KV.PLAN")) == 1


def test_an_outdated_progress_report_from_another_member_is_ignored(cluster: ScriptedCluster) -> None:
    cluster.after_commit = [
        report_with_plan(2, "p1"),
        report_without_plan(1),
        report_without_plan(1),
        report_with_plan(3, "p1", "read new"),
        report_without_plan(2),
        report_without_plan(4),
    ]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    assert len(cluster.transfers) == 1, "steady before the plan had begun does not end it"


def test_join_looks_up_the_result_of_a_commit_with_an_unknown_outcome(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    begin = cluster.commit
    cluster.after_commit = [report_with_plan(2, "p1"), report_without_plan(4)]
    cluster.commit = lambda command: begin(command) and b"-UNKNOWN no majority in time\r\n"  # type: ignore[method-assign]
    assert run_command(cluster, "join", "n4", "--yes") == 0
    cluster.commit = lambda command: b"-UNKNOWN no majority in time\r\n"  # type: ignore[method-assign]
    cluster.transfers = [report_without_plan(1)]
    assert run_command(cluster, "join", "n4", "--yes") == 6
    assert "no majority in time" in capfd.readouterr().err


def test_the_plan_continues_after_the_command_is_interrupted(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.after_commit = [report_with_plan(2, "p1")]

    def interrupt(seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("time.sleep", interrupt)
    assert run_command(cluster, "join", "n4", "--yes") == 130
    assert "plan p1 continues in the background" in capfd.readouterr().err
    assert not cluster.sent(b"KV.ABORT")


def test_the_transfers_command_shows_bootstrapping_nodes_and_what_the_plan_waits_for(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.transfers = [report_with_plan(3, "p1")]
    assert run_command(cluster, "transfers") == 0
    out = capfd.readouterr().out
    rows = [line.split() for line in out.splitlines()]
    assert "plan p1 is in progress: n4 joins (ring version 3)" in out
    assert "stage 1 of 2" in out
    row = [
        "n4",
        "not",
        "yet",
        "100",
        "of",
        "200",
        "about",
        "1.5",
        "min",
        "1.0",
        "MiB/s",
        "12",
        "records,",
        "3.0",
        "MiB",
    ]
    assert [*row, "2"] in rows
    assert "waiting: n4 to be filled" in out
    assert "n4: partitions 0-3 7 from n1: it is overloaded" in out
    silent = report_with_plan(3, "p1")
    silent["members"][0]["confirmed"] = None
    silent["members"][0]["waits_for"] = [{"partitions": "", "members": ["n1"], "reason": "it does not answer"}]
    cluster.transfers = [silent]
    assert run_command(cluster, "transfers") == 0
    out = capfd.readouterr().out
    assert "n1: it does not answer" in out
    assert "None" not in out
    cluster.transfers = [report_without_plan(9)]
    assert run_command(cluster, "transfers", "--watch") == 0
    assert "no change in progress (ring version 9)" in capfd.readouterr().out


def test_the_watch_option_exits_when_the_plan_ends(cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]) -> None:
    cluster.transfers = [report_with_plan(2, "p1"), report_with_plan(2, "p1"), report_with_plan(3, "p2")]
    assert run_command(cluster, "transfers", "--watch", "--json") == 0
    assert json.loads(capfd.readouterr().out)["plan"] == "p2", "another plan is the end of this one"


def test_the_abort_command_undoes_a_membership_plan(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.transfers = [report_with_plan(2, "p1"), report_without_plan(3)]
    assert run_command(cluster, "abort") == 0
    assert "plan p1 was aborted" in capfd.readouterr().out
    assert len(cluster.sent(b"KV.ABORT")) == 1


def test_the_members_command_lists_members_and_joining_nodes(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run_command(cluster, "members") == 0
    out = capfd.readouterr().out
    assert [line.split()[0] for line in out.splitlines() if " up " in line] == ["n1", "n2", "n3"]
    assert "waiting for `quorate join NODE`:" in out
    assert any(line.split()[:4] == ["n9", "h9", "z9", "2"] for line in out.splitlines())
    assert "members that have left: 1;" in out
    assert run_command(cluster, "members", "--json") == 0
    assert len(json.loads(capfd.readouterr().out)["members"]) == 3


@pytest.mark.parametrize(
    ("typed", "code"), [("lost", 0), (CLUSTER_ID[:6], 0), (CLUSTER_ID, 0), ("yes", 1), ("", 1), (CLUSTER_ID[:5], 1)]
)
def test_force_requires_typing_a_specific_confirmation_word(
    cluster: ScriptedCluster, terminal: list[str], capfd: pytest.CaptureFixture[str], typed: str, code: int
) -> None:
    terminal.append(typed)
    cluster.transfers = [{**report_without_plan(1 << 20), "forced": 1}]
    assert run_command(cluster, "force", "--lost", "n2", "--lost", "n3") == code
    out, err = capfd.readouterr()
    assert "THIS CAN LOSE ACKNOWLEDGED WRITES" in err
    assert "The cluster continues without n2, n3, on n1." in err
    assert "bucket 'b' is lost" in err
    assert cluster.sent(b"KV.FORCE")[1:] == ([] if code else [[b"KV.FORCE", b'["n2","n3"]']])
    assert ("forced" in out) == (code == 0)


def test_the_force_command_does_not_prompt_if_it_would_be_refused(
    cluster: ScriptedCluster, terminal: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.blocked = ["transactions could remain half-applied"]
    cluster.options = {"options": ["delete_buckets", "accept_partial_transactions"], "delete_buckets": ["a b"]}
    assert run_command(cluster, "force", "--lost", "n2") == 1
    err = capfd.readouterr().err
    assert "--delete-bucket='a b'" in err and "--accept-partial-transactions" in err
    assert "half-applied" in err and "THIS CAN LOSE" not in err
    assert cluster.sent(b"KV.FORCE") == [[b"KV.FORCE", b'["n2"]', b"PREVIEW"]]


def test_force_and_leave_send_their_delete_bucket_and_partial_transaction_options_to_the_node(
    cluster: ScriptedCluster,
) -> None:
    options = ("--delete-bucket=b", "--delete-bucket", "c", "--accept-partial-transactions")
    remedy = {"delete_buckets": ["b", "c"], "accept_partial_transactions": True}
    assert run_command(cluster, "force", "--yes", "--lost", "n2", *options) == 0
    assert json.loads(cluster.sent(b"KV.FORCE")[0][-1]) == remedy
    assert run_command(cluster, "leave", "n2", "--stopped", "--plan-only", *options) == 0
    assert json.loads(cluster.sent(b"KV.PLAN")[0][-1])["remedy"] == remedy


@pytest.mark.parametrize("lost", [["n8"], ["n1", "n2", "n3"]])
def test_force_needs_valid_member_names_and_one_survivor(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], lost: list[str]
) -> None:
    arguments = [part for name in lost for part in ("--lost", name)]
    assert run_command(cluster, "force", "--yes", *arguments) == 1
    assert not cluster.sent(b"KV.FORCE")


def test_a_membership_command_fails_if_its_first_node_does_not_answer(capfd: pytest.CaptureFixture[str]) -> None:
    with held_port() as port:
        assert run(["transfers", "--node", f"127.0.0.1:{port}"]) == 5
    assert "no node answers" in capfd.readouterr().err


def test_the_ring_command_shows_the_old_and_new_owners_during_a_plan(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    def member(number: int, weight: int) -> dict[str, Any]:
        return {"name": f"n{number}", "number": number, "host": "h", "zone": "", "weight": weight, "id": "f"}

    before = {"members": [member(1, 1), member(2, 1)], "owners": [1, 1, 2, 2]}
    after = {"members": [member(1, 2), member(3, 2)], "owners": [1, 3, 3, 1]}
    both = [member(1, 2), member(2, 1), member(3, 2)]
    transition = {"plan": "p1", "stage": 1, "before": before, "after": after}
    ring = {"cluster_id": "c", "version": 2, "members": both, "owners": before["owners"], "transition": transition}
    cluster.ring = lambda command: encode_json_reply(ring)  # type: ignore[method-assign]
    assert run_command(cluster, "ring") == 0
    out = capfd.readouterr().out
    rows = {line.split()[0]: line.split() for line in out.splitlines() if line.strip().startswith("n")}
    assert rows["n1"][1:-4] == ["2", "50.0%", "100.0%", "1", "→", "2"]
    assert rows["n2"][1:-4] == ["2", "→", "0", "0.0%", "–", "1", "→", "–"]
    assert rows["n3"][1:-4] == ["0", "→", "2", "50.0%", "100.0%", "–", "→", "2"]
    assert "plan p1 is in progress: writes go to the old and new replicas" in out


def test_the_cli_retries_the_given_address_between_attempts_at_unreachable_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Behind port forwarding, each unreachable member may cost seconds."""
    tried: list[str] = []

    def connect_to(link: Link, address: str) -> None:
        tried.append(address)
        if address != "forwarded:1":
            raise Unavailable("no connection")
        link._connection = MagicMock()

    def ask(*_: object) -> str:
        version = 2 if len(tried) > 1 else 1
        members = [{"client_address": f"10.0.0.{n}:1"} for n in range(30)]
        return json.dumps(filled(MembersDocument, {"ring_version": version, "members": members}))

    monkeypatch.setattr(Link, "_connect_to", connect_to)
    monkeypatch.setattr(Link, "_ask", ask)
    with cluster_link.ClusterLink("forwarded:1", None) as link:
        link.learn_members()
        link.until(lambda _: True, ListMembers(), 2)
    assert tried == ["forwarded:1", "10.0.0.0:1", "forwarded:1"]


@pytest.mark.extended
def test_a_change_during_a_cut_between_regions_fails_at_the_first_member(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SmallCluster(6, regions=("eu", "us"))
    cluster.isolate(2, 4, 6)
    refusal = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "5"}, reply))
    members = typed(MembersDocument, {"members": [{"client_address": "other:1"}]})
    error = with_code(Unavailable(refusal.message), word_of(refusal.code))
    document = MagicMock(side_effect=[members, error, {}])
    monkeypatch.setattr(Link, "_connect_to", MagicMock())
    monkeypatch.setattr(Link, "call", document)
    with cluster_link.ClusterLink("first:1", None) as link:
        link.learn_members()
        with pytest.raises(Unavailable):
            link.ask_any_member(PlanChange(ChangeRequest("align")))
