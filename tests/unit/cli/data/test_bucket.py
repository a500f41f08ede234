"""`quorate bucket`: property changes that apply immediately, and those that must move data first."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from quorate.base.reply_codes import ReplyCode
from quorate.cli.connections import cluster_link
from quorate.cli.main import run
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.reports.buckets import show_properties
from tests.unit.cli.scripted_cluster import ScriptedCluster, encode_json_reply, report_with_plan, report_without_plan

ONE_REPLICA = BucketProperties(n=1, r=1, w=1)
THREE_REPLICAS = BucketProperties()
QUORUM_CHANGE = {"bucket": "carts", "before": {"n": 1, "r": 1, "w": 1}, "after": {"n": 3, "r": 2, "w": 2}}


class ScriptedBuckets(ScriptedCluster):
    """Answers queries and changes of one bucket with `property_replies` in order, and repeats the last."""

    def __init__(self) -> None:
        super().__init__()
        self.property_replies: list[dict[str, Any] | str] = [show_properties(THREE_REPLICAS, THREE_REPLICAS).document]
        self.reports: list[dict[str, int]] = []
        """The member's reports in KV.STATUS, in order. The last one is repeated."""

    def answer(self, index: int, command: list[bytes]) -> bytes:
        if command[0] == b"KV.STATUS":
            report = self.reports.pop(0) if len(self.reports) > 1 else self.reports[0]
            return encode_json_reply({"ring_version": 4, "members": [{"name": "n3", "report": report}]})
        if command[0] in (b"KV.BUCKET", b"KV.DEFAULTS"):
            has_changed = any(b"=" in sent[-1] for node in self.nodes for sent in [*node.commands, command])
            found = (
                self.property_replies.pop(0)
                if has_changed and len(self.property_replies) > 1
                else self.property_replies[0]
            )
            return b"-ERR %b\r\n" % found.encode() if isinstance(found, str) else encode_json_reply(found)
        if command[0] == b"INFO":
            return b"$25\r\nquorate_default_grace:600\r\n"
        if command[0] == b"KV.BUCKETS":
            return encode_json_reply({})
        if command[0] == b"KV.SIZES":
            buckets = [] if b"empty" in command else [{"bucket": "carts", "keys": 10, "bytes": 100_000}]
            return encode_json_reply({"buckets": buckets, "cursor": None, "complete": True})
        return super().answer(index, command)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedBuckets]:
    monkeypatch.setattr(cluster_link, "POLL_INTERVAL_S", 0.0)
    found = ScriptedBuckets()
    yield found
    for node in found.nodes:
        node.close()


def run_bucket_command(cluster: ScriptedBuckets, *arguments: str) -> int:
    return run(["bucket", *arguments, "--node", cluster.nodes[0].address])


def test_an_applied_bucket_change_is_shown(cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]) -> None:
    assert run_bucket_command(cluster, "set", "carts", "ttl=9", "durability=os", "--yes") == 0
    assert cluster.nodes[0].commands[-1] == [b"KV.BUCKET", b"carts", b"ttl=9", b"durability=os"]
    assert capfd.readouterr().out.splitlines()[:3] == ["n=3", "r=2", "w=2"]


@pytest.mark.parametrize("options", [[], ["--yes"], ["--drop-siblings"]])
def test_only_its_own_option_lets_a_change_drop_siblings(options: list[str], cluster: ScriptedBuckets) -> None:
    assert run_bucket_command(cluster, "set", "carts", "conflicts=lww", *options) == 0
    assert (b"drop_siblings=true" in cluster.nodes[0].commands[-1]) == ("--drop-siblings" in options)


@pytest.mark.parametrize(
    ("arguments", "answers", "changes"),
    [
        (["carts", "ttl=60"], ["y"], True),
        (["carts", "ttl=60", "--yes"], [], True),
        (["empty", "ttl=60"], [], True),
        (["carts", "ttl=60"], ["n"], False),
        (["--defaults", "ttl=60"], ["n"], False),
        (["carts", "max_size=200B", "when_full=evict"], ["n"], False),
        (["carts", "max_size=105KB", "when_full=evict"], ["n"], False),
        (["carts", "max_size=105KB"], [], True),
    ],
)
def test_bucket_set_asks_for_confirmation_before_a_change_that_destroys_data(
    arguments: list[str], answers: list[str], changes: bool, cluster: ScriptedBuckets, monkeypatch: pytest.MonkeyPatch
) -> None:
    left = answers.copy()
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda prompt: left.pop())
    assert (run_bucket_command(cluster, "set", *arguments) == 0) == changes
    assert any(b"=" in command[-1] for command in cluster.nodes[0].commands) == changes
    assert not left


def test_bucket_set_waits_for_a_change_that_moves_data(
    cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.property_replies = [
        show_properties(ONE_REPLICA, THREE_REPLICAS).document,
        show_properties(THREE_REPLICAS, THREE_REPLICAS).document,
    ]
    cluster.transfers = [
        report_with_plan(2, "p", buckets=[QUORUM_CHANGE]),
        report_with_plan(3, "p", "read new", left=0),
        report_without_plan(4),
    ]
    assert run_bucket_command(cluster, "set", "carts", "n=3") == 0
    assert capfd.readouterr().out.startswith("n=3\n")
    assert len(cluster.sent(b"KV.BUCKET")) == 2


@pytest.mark.parametrize(("last", "patience_s", "code"), [({"ring_version": 4}, 60.0, 0), ({}, 0.0, 6)])
def test_a_change_to_conflicts_none_succeeds_only_when_every_member_uses_it(
    last: dict[str, int], patience_s: float, code: int, cluster: ScriptedBuckets, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.cli.data.bucket.CONFIRMATION_S", patience_s)
    none = BucketProperties(conflicts="none", strict=True)
    cluster.property_replies = [show_properties(THREE_REPLICAS, none).document, show_properties(none, none).document]
    cluster.transfers = [report_with_plan(2, "p", buckets=[QUORUM_CHANGE]), report_without_plan(4)]
    cluster.reports = [{"ring_version": 2}, {}, last]
    assert run_bucket_command(cluster, "set", "carts", "conflicts=none", "--yes") == code
    assert code or len(cluster.sent(b"KV.STATUS")) == 3


def test_the_no_wait_option_prints_the_pending_properties(
    cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.property_replies = [show_properties(ONE_REPLICA, THREE_REPLICAS).document]
    assert run_bucket_command(cluster, "set", "--no-wait", "--defaults", "n=3") == 0
    assert cluster.nodes[0].commands == [[b"KV.DEFAULTS", b"n=3"]]
    said = capfd.readouterr()
    assert said.out.startswith("n=1\n") and "becomes n=3 r=2 w=2 once the data has moved" in said.err


def test_an_aborted_change_is_reported_as_a_failure(
    cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.property_replies = [
        show_properties(ONE_REPLICA, THREE_REPLICAS).document,
        show_properties(ONE_REPLICA, ONE_REPLICA).document,
    ]
    cluster.transfers = [report_with_plan(2, "p", buckets=[QUORUM_CHANGE]), report_without_plan(3)]
    assert run_bucket_command(cluster, "set", "carts", "n=3") == 1
    assert "was aborted" in capfd.readouterr().err


def test_bucket_set_waits_for_another_change_in_progress_but_fails_on_invalid_input(
    cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.property_replies = [
        f"plan p is under way; code={ReplyCode.PLAN_IN_PROGRESS}",
        show_properties(THREE_REPLICAS, THREE_REPLICAS).document,
    ]
    cluster.transfers = [report_with_plan(2, "p", joining=[], buckets=[QUORUM_CHANGE]), report_without_plan(3)]
    assert run_bucket_command(cluster, "set", "carts", "n=3") == 0
    assert "carts changes from n=1 r=1 w=1 to n=3 r=2 w=2" in capfd.readouterr().err
    cluster.property_replies, cluster.transfers = ["n must be a whole number"], [report_with_plan(2, "p")]
    assert run_bucket_command(cluster, "set", "carts", "n=many") == 1
    assert "n must be a whole number" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("code", "option"), [(ReplyCode.WRITES_AT_RISK, "--force"), (ReplyCode.STILL_RUNNING, "--even-if-running")]
)
def test_a_refusal_names_the_option_that_overrides_it(cluster, capfd, code, option) -> None:
    cluster.property_replies = [f"refused; code={code}"]
    assert run_bucket_command(cluster, "show", "carts") == 1
    assert option in capfd.readouterr().err


@pytest.mark.parametrize(
    "arguments", [["set", "carts"], ["set", "carts", "n"], ["show"], ["show", "carts", "--defaults"], ["set", "n=3"]]
)
def test_wrong_usage_is_refused_before_any_request(cluster: ScriptedBuckets, arguments: list[str]) -> None:
    assert run_bucket_command(cluster, *arguments) == 2
    assert cluster.nodes[0].commands == []


def test_the_bucket_command_shows_the_defaults(cluster: ScriptedBuckets, capfd: pytest.CaptureFixture[str]) -> None:
    assert run_bucket_command(cluster, "show", "--defaults", "--json") == 0
    assert json.loads(capfd.readouterr().out)["n"] == 3
    assert cluster.nodes[0].commands == [[b"KV.DEFAULTS"]]


@pytest.mark.parametrize(("own", "line"), [({}, "grace=600"), ({"grace": 60}, "grace=60")])
def test_bucket_show_prints_the_grace_that_applies(cluster, capfd, own, line) -> None:
    cluster.property_replies[0] |= own
    assert run_bucket_command(cluster, "show", "carts") == 0
    assert line in capfd.readouterr().out.split()


def test_bucket_set_prints_a_property_even_if_it_was_set_to_its_default_value(cluster, capfd) -> None:
    assert run_bucket_command(cluster, "set", "carts", "conflicts=siblings", "placement=spread") == 0
    out, err = capfd.readouterr()
    assert "placement=spread" in out.splitlines() and "lww" not in err
