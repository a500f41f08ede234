"""What the cluster decides about a silent host, and what `status` says about it."""

import pytest
from msgspec.structs import asdict, replace

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.limits import MIB
from quorate.dynamo.ring.transition import side_of
from quorate.interface.reports.documents import MemberStatus
from quorate.interface.reports.node_report import AutoReplaceReport, NodeReport
from quorate.metadata.auto_replace import Attempt, AutoReplace
from quorate.metadata.contents import quorums
from quorate.metadata.placement.stages import begin_plan
from quorate.node.admin.replacement.absence import TICK_MS, Absences
from quorate.node.admin.replacement.decision import DAY_MS, Blocked, decide
from quorate.node.admin.replacement.document import advise, describe
from quorate.node.admin.replacement.spares import WaitingHost
from quorate.node.admin.replacement.takeover import Situation
from quorate_testing.sim.base.founding import new_metadata
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_member, make_members

NOW_MS = 100 * DAY_MS
DELAY_MS = 60_000
FIVE = (2, 1, 1, 1, 1)
LEAVE = "quorate leave host1 --stopped"


def spare(name="s", zone="zone0", region="", room_bytes=None, host="", is_spare=True):
    worker = replace(make_member(0, region), id=name, name=name, host=host or name, zone=zone)
    return WaitingHost(name, [worker], is_spare, room_bytes)


def missed(silent_ms):
    return AutoReplaceReport({"host1.1": silent_ms, "host1.2": silent_ms})


def situation(workers=(2, 2, 2), spares=None, dead=(1, 2), reports=(), bucket=None, attempts=(), **layout):
    """By default, host1 has been dead for the whole delay. `reports` changes the reports of some members."""
    members = make_members(sum(workers), Layout(workers=workers, **layout))
    metadata = new_metadata(CLUSTER_ID, members, 16)
    buckets = metadata.buckets.changed(b"b", bucket) if bucket else metadata.buckets
    metadata = replace(metadata, buckets=buckets, used_auto_replace=AutoReplace(DELAY_MS // 1000, [], list(attempts)))
    up = NodeReport(state="up", data_bytes=100 * MIB, auto_replace=missed(DELAY_MS))
    changes = dict(reports) | {number: {"state": "unreachable"} for number in dead}
    statuses = [
        MemberStatus(**asdict(one), tokens=1, report=replace(up, **changes.get(one.number, {}))) for one in members
    ]
    return Situation(metadata, quorums(metadata), statuses, [spare()] if spares is None else spares, NOW_MS)


def earlier(count, spare_id="", age_ms=0, last_number=6):
    return [Attempt(f"old{index}", spare_id, NOW_MS - age_ms, last_number) for index in range(count)]


@pytest.mark.parametrize(
    ("given", "by"),
    [
        ({}, "s"),
        ({"workers": FIVE}, "s"),
        ({"workers": FIVE, "spares": []}, None),
        ({"workers": FIVE, "spares": [spare(room_bytes=MIB)]}, None),
        ({"workers": FIVE, "zones": 2, "spares": [spare(), spare("t", "zone1")]}, "t"),
        ({"zones": 3, "spares": [spare(), spare("t", "new zone")]}, "t"),
        ({"workers": (*FIVE, 1), "regions": (3, 3), "spares": [spare(region="us"), spare("t", region="eu")]}, "t"),
        ({"spares": [spare(), spare("t")], "attempts": earlier(1, "s")}, "t"),
        ({"attempts": earlier(3, "x", DAY_MS)}, "s"),
        ({"workers": FIVE, "spares": [], "attempts": earlier(2, last_number=5)}, None),
    ],
)
def test_the_best_fitting_spare_or_else_the_other_hosts_take_over(given, by):
    takeover, due_in_ms = decide(situation(**given))
    assert due_in_ms == 0
    assert takeover.command == (f"quorate replace host1 --by {by} --stopped" if by else LEAVE)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"workers": FIVE, "dead": (1, 2, 3)}, "several hosts"),
        ({"dead": (1,)}, "other workers"),
        ({"reports": {6: {"connected_to": ["host1.2"]}}}, "connected to host3.2"),
        ({"reports": {6: {"auto_replace": AutoReplaceReport(living=["host1.2"])}}}, "still runs"),
        ({"reports": {6: {"version": "9"}}}, "upgrade"),
        ({"reports": {6: {"feature_level_max": FEATURE_LEVEL_MAX + 1}}}, "upgrade"),
        ({"reports": {6: {"state": "fenced"}}}, "host3.2 cannot store"),
        ({"reports": {6: {"partitions_being_filled": 1}}}, "last copy"),
        ({"bucket": {"w": "1"}}, "acknowledged writes in bucket 'b'"),
        ({"bucket": {"n": "1"}}, "acknowledged writes in bucket 'b'"),
        ({"bucket": {"r": "1", "w": "3", "strict": "true"}}, "r=1"),
        ({"workers": (2, 5)}, "no majority"),
        ({"workers": (2, 1, 1, 1), "regions": (1, 3), "spares": [spare(region="eu")]}, "cut between"),
        ({"spares": []}, "n=3 needs 3 hosts"),
        ({"spares": [spare(is_spare=False)]}, "n=3 needs 3 hosts"),
        ({"spares": [spare(host="host2")]}, "with s, n=3 needs 3 hosts"),
        ({"workers": FIVE, "spares": [], "bucket": {"n": "5"}}, "n=5"),
        ({"zones": 3}, "zone1 would be given up"),
        ({"zones": 3, "spares": [spare(zone="")]}, "zone1 would be given up"),
        ({"spares": [spare(room_bytes=300 * MIB)]}, "s needs about 401 MiB"),
        ({"workers": FIVE, "spares": [], "reports": {4: {"writable_bytes": MIB}}}, "n4 needs about"),
        ({"attempts": earlier(2, "s")}, "Start a new spare"),
        ({"attempts": earlier(3, "x")}, "within a day"),
        ({"workers": FIVE, "spares": [], "attempts": earlier(2, age_ms=9 * DAY_MS)}, "shrunk"),
    ],
)
def test_nothing_happens_if_it_could_make_things_worse(given, reason):
    assert isinstance(decide(situation(**given)), Blocked)
    assert reason in describe(situation(**given), []).text


def test_nothing_happens_while_it_is_off_or_during_another_plan():
    due = situation()
    assert decide(due._replace(metadata=replace(due.metadata, used_auto_replace=AutoReplace()))) is None
    ring = begin_plan(due.metadata.ring, "p", side_of(due.metadata.ring), [])
    assert "plan p" in decide(due._replace(metadata=replace(due.metadata, ring=ring))).reason


@pytest.mark.parametrize(
    ("workers", "silent_ms", "due_in_s"),
    [(FIVE, {3: 20_000}, 0), (FIVE, {3: 20_000, 4: 15_000}, 40), (FIVE, {3: 1_000}, 9), ((2, 1, 5), {3: 20_000}, 40)],
)
def test_a_majority_of_the_hosts_must_have_missed_it_for_the_delay_and_all_for_a_moment(workers, silent_ms, due_in_s):
    reports = {number: {"auto_replace": missed(ms)} for number, ms in silent_ms.items()}
    assert describe(situation(workers, reports=reports), []).due_in_s == due_in_s


def test_a_healthy_cluster_warns_of_what_would_prevent_a_replacement():
    assert describe(situation(dead=()), []).warnings == []
    quorum, hosts = describe(situation(dead=(), spares=[], bucket={"w": "1"}), []).warnings
    assert "bucket 'b'" in quorum
    assert "host1 or host2 or host3" in hosts


def test_an_operator_gets_the_one_command_that_fits():
    assert advise(situation(spares=[spare(is_spare=False)]), [1, 2]) == "run `quorate replace host1 --by s --stopped`"
    assert advise(situation(FIVE, spares=[]), [1, 2]) == f"run `{LEAVE}`"
    assert "--zone zone1 --spare`, and run `quorate replace host1 --by NEW" in advise(situation(zones=3), [1, 2])


@pytest.mark.parametrize(
    ("elapsed_ms", "disconnected", "ticks"),
    [(TICK_MS, {1: 0, 2: 0}, 2), (DAY_MS, {1: 0}, 1), (TICK_MS, {1: 0, 3: 0}, 1), (TICK_MS, {1: 700}, 0)],
    ids=["one host", "own stall", "several hosts", "brief contact"],
)
def test_silence_counts_only_while_the_observer_can_judge_it(elapsed_ms, disconnected, ticks):
    ring = situation().metadata.ring
    absences = Absences()
    absences.tick(0, ring, {1: 0})
    absences.tick(TICK_MS, ring, {1: 0})
    absences.tick(TICK_MS + elapsed_ms, ring, disconnected)
    assert absences.silent_ms[1] == ticks * TICK_MS


def test_the_advised_spare_has_workers_if_any_host_has():
    assert "--data DIR --workers auto --join" in advise(situation(spares=[]), [1, 2])
    assert "--data DIR --join" in advise(situation(workers=(1, 1, 1), spares=[], dead=(1,)), [1])
