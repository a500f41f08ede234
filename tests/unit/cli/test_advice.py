"""The commands that messages about lost nodes suggest must work, so these tests run them."""

import re
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.cli.access.secret import _wait_for_acceptance
from quorate.cli.main import run
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.transition import Stage
from quorate.interface.calls.access import Rotation
from quorate.interface.membership import Join, Leave, MembershipChange, Region, Replace
from quorate.interface.store import Admin
from quorate.metadata.plans.removal_advice import removal
from quorate.node.admin.reports.inspection import POSSIBLY_LOST_MS
from quorate.node.common.ring.obstacles import removal_command
from quorate.server.cluster.joining import advice_for_silent_host
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, member
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.collecting import GRACE_HOURS, QUIET_MS, collect_tombstones, put_and_delete

pytestmark = pytest.mark.cheap_cases

ANY_COMMAND_PATTERN = "force|replace|leave"


def cluster_with_dead_nodes(size: int, *dead: int) -> MembershipCluster:
    cluster = MembershipCluster(size, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    cluster.stock()
    for index in range(10):
        put_and_delete(cluster, b"deleted%d" % index)
    for number in dead:
        cluster.kill(number)
    cluster.world.run(1_000)
    return cluster


def follow_advice(cluster: MembershipCluster, advice: str, kinds: str = ANY_COMMAND_PATTERN) -> None:
    """Run the commands that `advice` suggests, in order. Stop after the first whose name matches the pattern
    `kinds`."""
    for command in re.findall(r"`quorate ([^`]+)`", advice):
        kind, *arguments = command.split()
        if kind == "abort":
            assert isinstance(cluster.abort(1), Admin)
            cluster.run_until(lambda: cluster.stage(1) is None, "it is taken back")
        elif re.fullmatch(kinds, kind):
            if kind == "force":
                names = [name for name in arguments if name != "--lost"]
                forced = cluster.call(lambda reply, names=names: cluster.nodes[1].admin.plans.force(names, reply))
                assert isinstance(forced, Admin), forced
            else:
                assert arguments[-1] == "--stopped"
                if arguments[0] == "--region":
                    cluster.begin(1, Leave(Region(arguments[1]), stopped=True))
                    break
                if kind == "replace":
                    cluster.wait_to_join(9)
                cluster.begin(
                    1,
                    Replace(arguments[0], by="n9", stopped=True)
                    if kind == "replace"
                    else Leave(arguments[0], stopped=True),
                )  # type: ignore[arg-type]
            break
    else:
        raise AssertionError(f"no such command in: {advice}")
    cluster.until_steady()
    cluster.check_data(KEYS, lambda key: b"v-" + key)


def plan_refusal(cluster: MembershipCluster, change: MembershipChange) -> str:
    refused = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(change, reply))
    assert isinstance(refused, Failure) and refused.kind == "caller"
    return refused.message


def wait_for_blocked_message(cluster: MembershipCluster) -> str:
    cluster.world.run(70_000)
    (text,) = cluster.call(cluster.nodes[1].admin.progress.transfers).document["blocked"]
    return str(text)


def awaited_nodes_report(cluster: MembershipCluster) -> dict[str, Any]:
    found = cluster.call(cluster.nodes[1].admin.inspection.status).document["awaited"]
    assert isinstance(found, dict)
    return found


@pytest.mark.sample(2)
@pytest.mark.parametrize("stopped", [True, False])
@pytest.mark.parametrize("kind", ["replace", "force"])
def test_the_commands_suggested_after_a_refused_leave_succeed(kind: str, stopped: bool) -> None:
    cluster = cluster_with_dead_nodes(3, 3)
    text = plan_refusal(cluster, Leave("n3", stopped=stopped))
    assert "n=3 needs 3 nodes, and only 2 would remain" in text
    assert ("lower n" in text) == (not stopped), "that would wait for the dead node"
    follow_advice(cluster, text, kind)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["replace", "force"])
def test_the_suggested_commands_succeed_if_lowering_n_waits_for_a_dead_node(kind: str) -> None:
    cluster = cluster_with_dead_nodes(3)
    cluster.nodes[1].admin.set_bucket(DEFAULTS, {"n": "2"}, lambda _: None)
    cluster.kill(3)
    follow_advice(cluster, wait_for_blocked_message(cluster), kind)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["replace", "force"])
def test_the_suggested_commands_succeed_if_lowering_n_is_refused_for_a_dead_node(kind: str) -> None:
    cluster = cluster_with_dead_nodes(3, 3)
    refused = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(DEFAULTS, {"n": "2"}, reply))
    assert isinstance(refused, Failure)
    follow_advice(cluster, refused.message, kind)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["leave", "force"])
def test_the_suggested_commands_succeed_if_only_one_of_two_dead_nodes_is_removed(how: str) -> None:
    cluster = cluster_with_dead_nodes(5, 4, 5)
    if how == "leave":
        cluster.begin(1, Leave("n4", stopped=True))
    else:
        assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n4"], reply)), Admin)
    follow_advice(cluster, wait_for_blocked_message(cluster))


@pytest.mark.extended
def test_the_suggested_commands_succeed_if_a_plan_would_wait_for_two_dead_nodes() -> None:
    cluster = cluster_with_dead_nodes(5, 4, 5)
    (warning,) = cluster.plan(1, Leave("n4"))["warnings"]
    follow_advice(cluster, warning)


@pytest.mark.slow
def test_the_suggested_commands_succeed_if_a_plan_can_no_longer_be_aborted() -> None:
    cluster = MembershipCluster(6, partitions=64)
    cluster.stock()
    cluster.reports_plan_progress = False
    cluster.begin(1, Leave("n3"))
    cluster.until_stage(Stage.READ_NEW)
    for number in (3, 5):
        cluster.kill(number)
    advice = wait_for_blocked_message(cluster)
    assert "majority" not in advice and "`quorate abort`" not in advice
    follow_advice(cluster, advice)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("size", "dead", "kind"),
    [(3, [3], "replace"), (4, [4], "leave"), (5, [4, 5], ANY_COMMAND_PATTERN)],
)
def test_the_commands_that_status_suggests_succeed_if_tombstones_wait_for_dead_nodes(
    size: int, dead: list[int], kind: str
) -> None:
    cluster = cluster_with_dead_nodes(size, *dead)
    cluster.wait(hours=GRACE_HOURS)
    collect_tombstones(cluster, *cluster.running())
    found = awaited_nodes_report(cluster)
    assert found["members"] == [f"n{number}" for number in dead]
    follow_advice(cluster, found["remedy"], kind)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("size", "kind"), [(3, "force"), (5, "leave")])
def test_status_suggests_working_commands_if_a_dead_node_blocks_a_refill(size: int, kind: str) -> None:
    cluster = MembershipCluster(size, anti_entropy=True)
    cluster.stock()
    cluster.kill(3)
    cluster.wipe(2)
    cluster.join(2)
    cluster.world.run(60_000)
    found = awaited_nodes_report(cluster)
    assert found["members"] == ["n3"]
    follow_advice(cluster, found["remedy"], kind)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("size", "dead", "kind"),
    [(3, [3], "replace"), (4, [4], "leave"), (4, [3, 4], "force"), (5, [4, 5], ANY_COMMAND_PATTERN)],
)
def test_the_commands_that_status_suggests_succeed_if_nodes_stay_down(size: int, dead: list[int], kind: str) -> None:
    cluster = cluster_with_dead_nodes(size, *dead)
    document = cluster.call(cluster.nodes[1].admin.inspection.status).document
    assert document["awaited"] is None, "they may just be restarting"
    cluster.world.run(POSSIBLY_LOST_MS)
    found = awaited_nodes_report(cluster)
    assert found["members"] == [f"n{number}" for number in dead]
    follow_advice(cluster, found["remedy"], kind)


@pytest.mark.extended
def test_status_suggests_no_command_for_a_node_that_other_nodes_can_reach() -> None:
    cluster = MembershipCluster(3)
    cluster.cut(1, 3)
    cluster.world.run(2 * POSSIBLY_LOST_MS)
    status = cluster.call(cluster.nodes[1].admin.inspection.status).document
    assert status["members"][2]["report"]["state"] == "unreachable"
    assert status["awaited"] is None


def test_an_existing_member_cannot_be_named_as_the_replacement_of_another() -> None:
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.kill(3)
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_steady()
    text = plan_refusal(cluster, Replace("n3", by="n4", stopped=True))
    assert text.startswith("n4 is already a member") and "--join" not in text
    follow_advice(cluster, text, "leave")
    assert "n4 is already a member" in plan_refusal(cluster, Join("n4"))


def test_advice_names_a_host_instead_of_each_of_its_workers() -> None:
    names = {1: ("n1", "a"), 2: ("n2", "b"), 3: ("n3.1", "c"), 4: ("n3.2", "c"), 5: ("n4", "d")}
    members = [replace(member(number), name=name, host=host) for number, (name, host) in names.items()]
    assert removal(members, [3, 4], [3]) == "`quorate replace n3 --by NEW --stopped` or `quorate leave n3 --stopped`"
    assert "leave n3.2 --stopped" in removal(members, [4], [3])
    assert removal(members, [2, 4], [3]) == "`quorate force --lost n2 --lost n3.2`"
    assert "leave" not in removal(members[:4], [3, 4], [3]), "two hosts would remain"


def test_the_help_explains_when_force_is_needed_despite_a_majority(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run(["force", "--help"]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "Too few hosts would remain for a bucket's n" in text and "Several hosts are lost" in text
    assert run(["leave", "--help"]) == 0
    assert "`quorate force` if you have no new node" in " ".join(capsys.readouterr().out.split())


@pytest.mark.slow
def test_the_suggested_commands_succeed_if_a_region_or_one_of_its_nodes_is_absent() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    cluster.stock()
    cluster.kill(5)
    cluster.world.run(POSSIBLY_LOST_MS + 1_000)
    start, replace = re.findall(r"`quorate ([^`]+)`", awaited_nodes_report(cluster)["remedy"])
    assert start.startswith("start ") and "--region us" in start
    assert replace.startswith("replace n5 "), "without it, us has too few nodes"
    refused = plan_refusal(cluster, Leave("n5", stopped=True))
    assert "only 2 would remain in us" in refused
    cluster.kill(2)
    cluster.kill(8)
    cluster.world.run(POSSIBLY_LOST_MS + 1_000)
    assert awaited_nodes_report(cluster)["remedy"] == "run `quorate leave --region us --stopped`"
    follow_advice(cluster, awaited_nodes_report(cluster)["remedy"])
    assert [member.region for member in cluster.ring_now().members] == ["eu", "ap"] * 3


@pytest.mark.parametrize(("size", "command"), [(2, "force --lost n2"), (3, "replace n2")])
def test_logs_advise_a_replacement_only_if_the_other_hosts_are_a_majority(size: int, command: str) -> None:
    view = SmallCluster(size).nodes[1].view
    for advice in (advice_for_silent_host(view.metadata, [2], "new", "h1:7401"), removal_command(view, [2])):
        assert re.findall(r"`quorate ([^`]+)`", advice)[0].startswith(command)


def test_a_write_that_only_one_host_can_store_says_that_it_needs_hosts() -> None:
    cluster = SmallCluster(6, names=[f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)])
    for number in (3, 4, 5, 6):
        cluster.kill(number)
    cluster.world.run(3_000)
    refusal = cluster.put(1, b"k", b"v")
    assert isinstance(refusal, Failure) and "needs 2 hosts" in refusal.message


def test_a_waiting_rotation_names_the_option_for_a_replaced_host(capsys: pytest.CaptureFixture[str]) -> None:
    link = SimpleNamespace(ask_any_member=lambda *words: Rotation(1, False))
    _wait_for_acceptance(link, Rotation(1, True, owes=True), 60)
    assert "secret rotate --now" in capsys.readouterr().err


def test_client_pause_is_refused_with_an_alternative() -> None:
    assert "read_only" in str(call(SmallCluster(1), "CLIENT", "pause", "100"))
