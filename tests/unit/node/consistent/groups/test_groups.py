"""One scenario for each invariant of replica groups. Each passes, and fails if a bug that breaks its invariant is
planted."""

import hashlib
from functools import partial

import msgspec
import pytest
from hiredis import ReplyError

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.base.keyspace import storage_key
from quorate.base.options import NodeOptions
from quorate.base.read_only import Cause
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave
from quorate.replica.consensus.messages import Accept, Accepted, LoadAsk, Prepare, Promise
from quorate.values.consensus.read_leases import GRANT_MS
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import Interceptor
from tests.support.clusters.transaction_cluster import TRANSFER
from tests.support.scenarios.bucket_commands import records_of, restore
from tests.support.scenarios.planted_bugs import caught
from tests.unit.compat.old_cluster import migrate_members, stop_at, undecided_at
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster, leaders_of, read_both_keys


def test_a_transaction_commits_in_one_round_trip():
    cluster = group_cluster()
    assert cluster.client(1).multi(TRANSFER) == [-3, 3]
    assert (cluster.count_sent(Accept), cluster.count_sent(Accepted), len(cluster.sent)) == (1, 1, 2)


def test_transactions_commit_in_a_bucket_that_was_deleted_before():
    cluster = group_cluster()
    assert not isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.delete_buckets([b"b"], reply, 0)), Failure)
    client = cluster.client(2)
    assert client.multi([("GET", "b:read"), ("SET", "b:x", 1)]) == [None, b"OK"]
    assert client.multi(TRANSFER) == [-2, 3]


def test_transactions_that_wait_for_the_same_key_share_a_commit():
    cluster = group_cluster(durability="fsync")
    cluster.run_here(2)
    clients = [cluster.client(2) for _ in range(9)]
    for number, client in enumerate(clients):
        client.send_multi([("SET", f"b:own{number}", 1), ("INCR", "b:x")])
    assert [client.reply()[1] for client in clients] == list(range(1, 10))
    assert cluster.count_sent(Accept) == 2


def test_an_idle_group_sends_nothing_and_keeps_no_entries():
    cluster = group_cluster()
    cluster.world.run(2_000)
    assert not cluster.count_sent(Accept)
    assert not any(node.storage.tails.busy for node in cluster.nodes.values())


def test_a_follower_relays_requests_to_the_leader_and_does_not_compete_with_it():
    cluster = group_cluster()
    assert [cluster.client(node).call("INCR", "b:x") for node in (2, 3, 1, 3)] == [1, 2, 3, 4]
    assert leaders_of(cluster) == [1] and not cluster.count_sent(Prepare) and not cluster.count_sent(LoadAsk)


def test_a_cut_link_to_the_leader_causes_no_takeover():
    cluster = group_cluster()
    cluster.cut(1, 2)
    assert [cluster.client(node).call("INCR", "b:x") for node in (2, 1, 2, 1)] == [1, 2, 3, 4]
    assert leaders_of(cluster) == [1] and not cluster.count_sent(Prepare)


def with_an_entry_at_node_2(leader):
    """Return a cluster in which node 2 has accepted a write, but has not learned that the write is committed."""
    cluster = group_cluster()
    cluster.nodes[leader].consensus.groups.groups[GROUP].take_over()
    cluster.world.run(200)
    cluster.drops = lambda sender, target, message: isinstance(message, Accept) and target != 2
    assert cluster.client(leader).call("SET", "b:new", 1) == b"OK"
    cluster.drops = lambda sender, target, message: False
    assert cluster.nodes[2].storage.tails.of(GROUP).recent
    return cluster


@pytest.mark.parametrize("former", [1, 3], ids=["knows the leader", "has missed the takeover"])
def test_a_listing_does_not_wait_for_a_leader_behind_a_cut_link(former):
    cluster = with_an_entry_at_node_2(former)
    cluster.cut(1, 2)
    cluster.nodes[1].consensus.groups.groups[GROUP].take_over()
    cluster.world.run(3)
    began_ms = cluster.world.now_ms
    assert cluster.client(2).call("KEYS", "b:new*") == [b"b:new"]
    assert cluster.world.now_ms - began_ms < 100
    assert leaders_of(cluster) == [3]


def test_a_read_fails_promptly_at_a_voter_that_reaches_no_other_voter():
    cluster, outcomes = with_an_entry_at_node_2(1), []
    cluster.isolate(2)
    cluster.nodes[2].storage.tails.when_applied(b"b", outcomes.append)
    cluster.world.run(100)
    assert outcomes == [False]


@pytest.mark.parametrize("after_ms", range(9))
@pytest.mark.parametrize("commands", [TRANSFER, [("INCRBY", "c:y", 3)]], ids=["two keys", "one key"])
@pytest.mark.parametrize("read_lease", [False, True])
def test_the_death_of_the_leader_causes_no_error(after_ms, commands, read_lease):
    cluster = group_cluster(read_lease=read_lease)
    client, began_ms = cluster.client(2), cluster.world.now_ms
    client.send_multi(commands)
    cluster.world.run(after_ms)
    cluster.kill(1)
    assert client.reply()[-1] == 3
    assert cluster.world.now_ms - began_ms < 100 + (GRANT_MS if read_lease else 0)
    assert cluster.client(3).call("GET", "c:y") == b"3"


def test_a_paused_leader_is_replaced_within_the_time_limit():
    cluster = group_cluster()
    cluster.muted.add(1)
    assert cluster.client(2).multi(TRANSFER) == [-3, 3]


def test_the_preferred_leader_takes_over_again_when_it_returns():
    cluster = group_cluster()
    cluster.kill(1)
    assert cluster.client(2).call("INCR", "b:x") == 1
    cluster.come_back(1)
    for expected in range(2, 30):
        assert cluster.client(1).call("INCR", "b:x") == expected
        cluster.world.run(500)
    assert leaders_of(cluster) == [1]


def test_status_names_the_leaders():
    report = group_cluster().nodes[1].admin.inspection.report().document
    assert report["groups"] == {"leading": ["n1 n2 n3"], "tail_bytes": 0}
    assert report["counters"]["group_takeovers"] == 1


def fill_disks(cluster, *numbers):
    for number in numbers:
        cluster.nodes[number].ports.tasks["disk-space"].stop()
        cluster.nodes[number].read_only_mode.enter(Cause.RESERVE_USED, "the disk is full")


def test_a_voter_that_has_lost_power_regains_its_vote_without_any_client_traffic():
    cluster = group_cluster()
    cluster.kill(2)
    cluster.engines[2].lose_power()
    cluster.come_back(2)
    cluster.world.run(15_000)
    cluster.kill(1)
    assert cluster.client(2).call("INCR", "b:x") == 1


def test_an_idle_voter_regains_its_vote_after_missing_a_takeover():
    cluster = group_cluster()
    cluster.kill(2)
    cluster.engines[2].lose_power()
    cluster.nodes[3].consensus.groups.groups[GROUP].take_over()
    cluster.world.run(1_000)
    cluster.come_back(2)
    cluster.world.run(15_000)
    cluster.kill(1)
    assert cluster.client(2).call("INCR", "b:x") == 1


def test_a_group_with_full_disks_serves_the_last_writes_and_refuses_new_ones():
    cluster = group_cluster()
    assert cluster.client(1).call("SET", "b:new", 1) == b"OK"
    fill_disks(cluster, 2, 3)
    cluster.world.run(300)
    assert str(cluster.client(1).call("SET", "b:other", 1)).startswith("UNAVAILABLE")
    fill_disks(cluster, 1)
    cluster.world.run(2_000)
    assert cluster.client(2).call("GET", "b:new") == b"1" and b"b:new" in cluster.client(2).call("KEYS", "b:*")


def test_a_node_can_join_while_most_voters_of_a_group_have_full_disks():
    cluster = group_cluster()
    fill_disks(cluster, 1, 2)
    cluster.begin(1, Join(cluster.wait_to_join(4).name))
    cluster.run_until(cluster.steady, 40_000)
    assert read_both_keys(cluster, 4) == [b"0", b"0"]


@pytest.mark.parametrize(
    ("is_upgraded", "bucket", "waits"), [(False, "c", False), (False, "synced", True), (True, "dynamodb.orders", False)]
)
def test_which_transactions_of_one_entry_wait_for_a_sync(is_upgraded, bucket, waits):
    """The cluster's default is `durability=os`."""
    cluster = group_cluster(is_upgraded=is_upgraded)
    client = cluster.client(2)
    client.call("KV.BUCKET", "synced", "durability=fsync")
    assert client.call("MSET", "b:x", 1, f"{bucket}:y", 1) == b"OK"
    cluster.world.run(500)
    for engine in cluster.engines.values():
        engine.held_syncs = []
    client.send(["MSET", "b:x", 2, f"{bucket}:y", 2])
    cluster.world.run(50)
    assert not client.has_reply() if waits else client.has_reply() and client.reply() == b"OK"


def test_a_slow_sync_delays_only_the_keys_of_its_transaction():
    cluster = group_cluster()
    cluster.client(1).call("KV.BUCKET", "c", "durability=fsync")
    assert cluster.client(1).call("SET", "d:other", 1) == b"OK"  # The new ring's first entry is synced.
    cluster.world.run(500)
    for engine in cluster.engines.values():
        engine.held_syncs = []
    waiting = [cluster.client(1), cluster.client(2)]
    waiting[0].send_multi(TRANSFER)
    cluster.world.run(20)
    waiting[1].send(["GET", "c:y"])
    assert cluster.client(1).call("SET", "d:other", 2) == b"OK" and cluster.client(2).call("GET", "d:other") == b"2"
    assert not any(client.has_reply() for client in waiting)


def test_requests_that_wait_for_a_takeover_count_towards_the_admission_limit():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, Prepare)
    cluster.kill(1)
    cluster.kill(3)
    cluster.come_back(1)
    for number in range(20):
        cluster.nodes[1].put(PutRequest(b"b", b"k%d" % number, b"v"), lambda result: None)
    assert cluster.nodes[1].load.in_flight == 20
    cluster.world.run(2_000)
    assert cluster.nodes[1].load.in_flight == 0


@pytest.mark.parametrize("heals", [False, True])
def test_a_leader_serves_restored_data_even_if_it_was_cut_off_during_the_restore(heals):
    cluster = group_cluster()
    backed_up = group_cluster()
    backed_up.client(1).call("SET", "b:n", 100)
    backed_up.world.run(500)
    cluster.cut(1, 2)
    cluster.world.run(15_000)
    assert cluster.client(1).call("SET", "b:x", 1) == b"OK"
    records = [record for record in records_of(backed_up) if record[1] == b"n"]
    assert restore(cluster, records, 2).document["restored"] == 1
    if heals:
        cluster.heal()
        cluster.world.run(5)
    assert cluster.client(1).call("INCR", "b:n") == 101


@pytest.mark.parametrize("missed", [0, 1], ids=["the leader", "its successor"])
def test_a_restore_is_visible_at_a_voter_that_missed_it(missed):
    cluster, backed_up = group_cluster(4), group_cluster()
    backed_up.client(1).call("SET", "b:n", 100)
    backed_up.world.run(500)
    voters, (outsider,) = cluster.preference_list(b"n")
    assert cluster.client(voters[0]).call("EXPIRE", "b:n", 5) == 0
    cluster.cut(outsider, voters[missed])
    cluster.nodes[voters[missed]].bootstrap.wake()
    key = storage_key(cluster.nodes[1].router.place(cluster.bucket_view(), b"b", b"n")[0], b"b", b"n")
    loads = cluster.nodes[voters[missed]].consensus.groups.loads
    cluster.run_until(lambda: loads.is_complete(key, cluster.bucket_view().scheme), 120_000)
    cluster.drops = lambda sender, target, message: type(message).__name__ == "TreeRoots"
    records = [record for record in records_of(backed_up) if record[1] == b"n"]
    assert restore(cluster, records, outsider).document["restored"] == 1
    if missed:
        cluster.kill(voters[0])
    assert cluster.client(voters[missed]).call("INCR", "b:n") == 101


@pytest.mark.sources
def test_a_voter_that_cannot_store_an_entry_does_not_count_as_having_applied_it(monkeypatch):
    def fail(key, body, tail):
        raise StorageError("input/output error")

    cluster = group_cluster()
    cluster.kill(3)
    monkeypatch.setattr(cluster.nodes[1].storage.consensus_records, "apply", fail)
    assert cluster.client(1).call("SET", "b:new", 1) == b"OK"
    cluster.world.run(1_000)
    cluster.kill(2)
    monkeypatch.undo()
    cluster.come_back(3)
    assert cluster.client(3).call("GET", "b:new") == b"1"


def test_a_voter_that_lacks_its_log_tail_does_not_count_towards_a_read_quorum():
    cluster = group_cluster()
    cluster.cut(2, 3)
    cluster.drops = lambda sender, target, message: target == 3 and isinstance(message, Accept)
    assert cluster.client(1).call("SET", "b:x", 7) == b"OK"
    cluster.wipe(1)
    cluster.drops = lambda sender, target, message: sender == 2 and isinstance(message, Promise | Prepare)
    cluster.world.run(1_030)
    cluster.come_back(1)
    for _ in range(3):
        cluster.world.run(4_000)
        assert cluster.client(3).call("GET", "b:x") != b"0"


def test_a_cut_off_leader_of_a_replaced_group_acknowledges_no_write():
    cluster = group_cluster(4, options=NodeOptions(request_timeout_ms=5_000))
    voters, view = (2, 3, 4), cluster.nodes[1].view
    keys = [b"k%d" % number for number in range(200)]
    places = {key: cluster.nodes[1].router.place(view.bucket(b"b"), b"b", key)[1] for key in keys}
    key = b"b:" + next(key for key, place in places.items() if tuple(sorted(place.read_replicas)) == voters)
    cluster.begin(1, Leave("n4"))
    cluster.run_until(lambda: cluster.stage(2) == Stage.READ_OLD)
    assert cluster.client(2).call("SET", key, "old") == b"OK"
    leader = cluster.nodes[2].consensus.groups.known_leader(voters)
    cluster.drops = lambda *route: leader in route[:2] and getattr(route[2], "voters", None) == voters
    client = cluster.client(leader)
    client.send(["SET", key, "new"])
    cluster.run_until(lambda: cluster.stage(1) == Stage.READ_NEW)
    cluster.isolate(leader)
    cluster.run_until(lambda: cluster.stage(1) is None)
    cluster.heal()
    assert isinstance(client.reply(), ReplyError)


@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize("leads_again", [False, True])
def test_a_write_at_a_deposed_leader_gets_its_reply_and_is_applied_once(is_sent, leads_again):
    cluster = group_cluster(options=NodeOptions(request_timeout_ms=5_000))
    cluster.drops = lambda sender, target, message: target == 1 or (sender == 1 and not is_sent)
    client = cluster.client(1)
    client.send(["INCR", "b:x"])
    cluster.world.run(20)
    cluster.drops = lambda sender, target, message: 1 in (sender, target)
    for _ in range(3):
        assert cluster.client(2).call("SET", "c:y", 1) == b"OK"
    cluster.world.run(300)
    cluster.drops = lambda sender, target, message: False
    if leads_again:
        group = cluster.nodes[1].consensus.groups.groups[GROUP]
        group.on_term(cluster.nodes[2].storage.tails.of(GROUP).promised)
        assert group.take_over()
    assert client.reply() == 1 and read_both_keys(cluster, 2) == [b"1", b"1"]


def test_a_write_that_races_with_a_bucket_delete_is_acknowledged_only_if_it_survives():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: target == 1
    cluster.nodes[2].admin.delete_buckets([b"b"], lambda reply: None, 0)
    cluster.run_until(lambda: cluster.nodes[2].view.version > cluster.nodes[1].view.version)
    client = cluster.client(1)
    client.send(["SET", "b:late", 1])
    cluster.world.run(5)
    cluster.drops = lambda sender, target, message: False
    assert (client.reply() == b"OK") == (cluster.client(2).call("GET", "b:late") == b"1")


def test_a_voter_can_rejoin_a_group_that_it_had_abandoned():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, Accept)
    for number in range(3):
        cluster.client(1).send(["SET", f"b:undecided{number}", 1])
        cluster.world.run(5)
    group = cluster.nodes[1].consensus.groups.groups[GROUP]
    group.step_down()
    group.abandon()
    cluster.isolate(1)
    cluster.drops = lambda sender, target, message: False
    assert cluster.client(2).call("INCR", "b:x") == 1
    cluster.heal()
    cluster.kill(3)
    cluster.world.run(300)
    assert cluster.client(2).call("INCR", "b:x") == 2


def a_deposed_leader_decides_nothing():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: 1 in (sender, target)
    assert cluster.client(2).call("INCR", "b:x") == 1
    cluster.drops = lambda sender, target, message: target == 1 and not isinstance(message, Accepted)
    reply = cluster.client(1).call("INCR", "b:x")
    assert reply == 2 or isinstance(reply, ReplyError)


def a_promise_survives_a_restart():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: 1 in (sender, target) or isinstance(message, Accept)
    cluster.nodes[2].consensus.groups.groups[GROUP].take_over()
    cluster.world.run(20)
    cluster.kill(3)
    cluster.drops = lambda sender, target, message: 2 in (sender, target)
    cluster.come_back(3)
    cluster.sent.clear()
    cluster.client(1).send(["INCR", "b:x"])
    cluster.run_until(lambda: cluster.count_sent(Accepted))
    assert next(message for _, _, message in cluster.sent if isinstance(message, Accepted)).is_refusal


def a_takeover_finds_the_latest_tail():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: (sender, target) == (1, 2)
    assert cluster.client(1).call("INCR", "b:x") == 1
    cluster.kill(1)
    assert cluster.client(3).call("INCR", "b:x") == 2


def a_wiped_voter_hides_no_entry():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: (sender, target) == (1, 3) and isinstance(message, Accept)
    assert cluster.client(1).call("INCR", "b:x") == 1
    cluster.drops = lambda sender, target, message: 1 in (sender, target) and hasattr(message, "voters")
    cluster.nodes[1].consensus.groups.groups[GROUP].step_down()  # The leader has not applied the entry yet.
    cluster.wipe(2)
    cluster.come_back(2)
    cluster.world.run(10_000)
    reply = cluster.client(3).call("INCR", "b:x")
    assert reply == 2 or isinstance(reply, ReplyError)
    cluster.drops = lambda sender, target, message: False
    cluster.world.run(2_000)
    assert int(cluster.client(3).call("GET", "b:x")) >= 1
    assert not cluster.nodes[2].storage.tails.forgot


def an_isolated_leader_shows_nothing_stale():
    cluster = group_cluster()
    client = cluster.client(1)
    cluster.drops = lambda sender, target, message: 1 in (sender, target)
    assert cluster.client(2).call("INCR", "b:x") == 1
    assert isinstance(client.call("SET", "b:x", 7, "NX"), ReplyError)
    assert isinstance(client.multi(TRANSFER), ReplyError)


def a_transaction_is_synced_before_its_reply():
    cluster = group_cluster(durability="fsync")
    assert cluster.client(1).multi(TRANSFER) == [-3, 3]
    tails = [node.storage.tails.of(GROUP) for node in cluster.nodes.values()]
    assert sum(tail.synced == tails[0].last for tail in tails) >= 2


def an_undecided_write_stays_out_of_storage():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, Accept)
    cluster.client(1).send(["SET", "b:new", 1])
    cluster.world.run(900)
    assert cluster.bodies(b"new") == [None] * 3


def an_entry_stays_until_a_majority_has_applied_it():
    cluster = group_cluster(durability="fsync")
    cluster.drops = lambda sender, target, message: target == 3 and isinstance(message, Accept)
    assert cluster.client(1).call("MSET", "b:new", 1, "c:y", 1) == b"OK"
    cluster.drops = lambda sender, target, message: isinstance(message, Accept)
    cluster.world.run(500)
    assert cluster.nodes[1].storage.tails.of(GROUP).entries or sum(map(bool, cluster.bodies(b"new"))) >= 2


def a_leader_that_has_missed_writes_reads_a_majority():
    cluster = group_cluster()
    cluster.kill(2)
    assert cluster.client(1).call("INCR", "b:x") == 1
    cluster.world.run(500)
    cluster.kill(1)
    cluster.come_back(2)
    assert cluster.client(3).call("INCR", "b:x") == 2


def _begin_join_that_moves_key(cluster):
    """Begin a join, and return a key that it moves."""
    joiner = cluster.wait_to_join(4)
    cluster.begin(1, Join(joiner.name))
    cluster.run_until(lambda: cluster.stage(1) == Stage.READ_OLD)
    cluster.world.run(20)
    node = cluster.nodes[1]
    keys = [b"k%d" % number for number in range(200)]
    sides = {key: node.router.place(node.view.bucket(b"b"), b"b", key)[1].sides for key in keys}
    return next(key for key in keys if sides[key] and 1 not in sides[key][1])


def a_write_during_a_plan_reaches_the_new_replicas():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: type(message).__name__ == "TreeRoots"
    key = _begin_join_that_moves_key(cluster)
    assert cluster.client(1).call("SET", b"b:" + key, 1) == b"OK"
    cluster.isolate(4)
    assert cluster.bodies(key)[3] is not None


def a_new_group_waits_for_the_former_one():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: type(message).__name__ == "TreeRoots"
    key = _begin_join_that_moves_key(cluster)
    cluster.drops = lambda sender, target, message: getattr(message, "voters", ()) == GROUP
    cluster.run_until(lambda: cluster.stage(1) == Stage.READ_NEW, 60_000)
    cluster.world.run(100)
    assert isinstance(cluster.client(2).call("INCR", b"b:" + key), ReplyError)
    assert cluster.ring_now().transition is not None
    cluster.drops = lambda sender, target, message: False
    cluster.run_until(cluster.steady, 60_000)
    assert cluster.client(2).call("INCR", b"b:" + key) == 1


def a_write_in_flight_survives_a_change_of_leader():
    cluster = group_cluster()
    client = cluster.client(1)
    cluster.drops = lambda sender, target, message: isinstance(message, Accepted)
    client.send(["INCR", "b:x"])
    cluster.world.run(30)
    cluster.drops = lambda sender, target, message: False
    cluster.nodes[2].consensus.groups.groups[GROUP].take_over()
    assert client.reply() == 1
    assert cluster.client(3).call("GET", "b:x") == b"1"


def a_repeated_commit_runs_once():
    cluster = group_cluster()
    client = cluster.client(2)
    cluster.drops = lambda sender, target, message: sender == 1 and isinstance(message, ForwardReply)
    client.send_multi(TRANSFER)
    cluster.world.run(20)
    cluster.kill(1)
    assert client.reply() == [-3, 3]
    assert read_both_keys(cluster, 3) == [b"-3", b"3"]


def a_proposal_from_before_the_upgrade_is_decided_before_it_shows():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: type(message).__name__ == "TreeRoots"
    first = cluster.preference_list(b"x")[0][0]
    with undecided_at(cluster, first):
        cluster.client(first).call("SET", "b:x", 5)
    migrate_members(cluster)
    cluster.nodes[first].consensus.groups.take_over(
        cluster.nodes[first].router.place(cluster.bucket_view(), b"b", b"x")[1]
    )
    cluster.world.run(20)
    assert cluster.client(first).call("SET", "b:x", 6, "NX", "GET") == b"5"
    cluster.kill(first)
    assert cluster.client(first % 3 + 1).call("GET", "b:x") == b"5"


def a_listing_has_every_acknowledged_write():
    cluster = group_cluster()
    assert cluster.client(1).call("MSET", "b:new", 1, "b:newer", 2) == b"OK"
    assert sorted(cluster.client(3).call("KEYS", "b:new*")) == [b"b:new", b"b:newer"]


SCENARIOS = [
    a_deposed_leader_decides_nothing,
    a_promise_survives_a_restart,
    a_takeover_finds_the_latest_tail,
    a_wiped_voter_hides_no_entry,
    an_isolated_leader_shows_nothing_stale,
    a_transaction_is_synced_before_its_reply,
    an_undecided_write_stays_out_of_storage,
    an_entry_stays_until_a_majority_has_applied_it,
    a_leader_that_has_missed_writes_reads_a_majority,
    a_write_during_a_plan_reaches_the_new_replicas,
    a_new_group_waits_for_the_former_one,
    a_write_in_flight_survives_a_change_of_leader,
    a_repeated_commit_runs_once,
    a_proposal_from_before_the_upgrade_is_decided_before_it_shows,
    a_listing_has_every_acknowledged_write,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_each_group_scenario_passes_without_its_planted_bug(scenario):
    scenario()


@pytest.mark.extended
@pytest.mark.sources
def test_each_group_scenario_catches_its_planted_bug():
    with caught("a-voter-follows-a-deposed-leader"):
        a_deposed_leader_decides_nothing()
    with caught("promises-on-registers-are-forgotten-at-a-restart"):
        a_promise_survives_a_restart()
    with caught("rounds-outlive-their-ring"):
        a_write_during_a_plan_reaches_the_new_replicas()
    with caught("a-takeover-ignores-other-tails"):
        a_takeover_finds_the_latest_tail()
    with caught("a-forgetful-voter-counts-in-a-takeover"):
        a_wiped_voter_hides_no_entry()
    with caught("a-leader-replies-alone"):
        an_isolated_leader_shows_nothing_stale()
    with caught("a-commit-is-not-synced"):
        a_transaction_is_synced_before_its_reply()
    with caught("undecided-entries-are-applied"):
        an_undecided_write_stays_out_of_storage()
    with caught("the-floor-rises-too-early"):
        an_entry_stays_until_a_majority_has_applied_it()
    with caught("an-incomplete-leader-trusts-its-storage"):
        a_leader_that_has_missed_writes_reads_a_majority()
    with caught("a-group-copies-nothing-to-its-successors"):
        a_write_during_a_plan_reaches_the_new_replicas()
    with caught("a-group-does-not-wait-for-its-predecessor"):
        a_new_group_waits_for_the_former_one()
    with caught("an-orphan-always-runs-again"):
        a_write_in_flight_survives_a_change_of_leader()
    with caught("a-repeated-commit-runs-again"):
        a_repeated_commit_runs_once()
    with caught("old-proposals-are-taken-as-decided"):
        a_proposal_from_before_the_upgrade_is_decided_before_it_shows()
    with caught("readers-ignore-the-tails"):
        a_listing_has_every_acknowledged_write()


@pytest.mark.parametrize("after_ms", range(12))
def test_writes_in_flight_succeed_while_the_feature_level_is_raised(after_ms):
    cluster = group_cluster(level=FEATURE_LEVEL_MIN)
    cluster.nodes[1].admin.levels.raise_level(lambda reply: None)
    cluster.world.run(after_ms)
    clients = [cluster.client(node) for node in GROUP]
    for client in clients:
        client.send(["INCR", "b:x"])
    assert sorted(client.reply() for client in clients) == [1, 2, 3]
    cluster.world.run(100)
    assert cluster.nodes[2].level() == FEATURE_LEVEL_MAX and read_both_keys(cluster, 2) == [b"3", b"0"]


def slow_links() -> Interceptor:
    """Let each node send 10 MB a second, one message after the other."""
    busy_until_ms = {}

    def send_slowly(cluster, sender, target, message):
        now_ms = cluster.world.now_ms
        sent_ms = max(now_ms, busy_until_ms.get(sender, 0)) + len(msgspec.msgpack.encode(message)) // 10_000
        busy_until_ms[sender] = sent_ms
        cluster.world.at(sent_ms - now_ms, partial(cluster.send_on_link, sender, target, message))

    return send_slowly


@pytest.mark.extended
@pytest.mark.parametrize("node", GROUP)
def test_a_group_recovers_from_large_values_on_slow_links(node):
    cluster = group_cluster(interceptor=slow_links())
    cluster.client(node).send(*[("SET", f"b:large{number}", bytes(7_000_000)) for number in range(2)])
    cluster.world.run(1_000)
    for other in GROUP:
        cluster.client(other).call("INCR", "b:x")
    cluster.world.run(4_000)
    assert all(isinstance(cluster.client(other).call("INCR", "b:x"), int) for other in GROUP * 2)
    assert sum(len(msgspec.msgpack.encode(message)) for _, _, message in cluster.sent) < 16 * 7_000_000


def test_a_publish_is_not_sent_if_the_writes_of_its_transaction_fail():
    cluster = group_cluster()
    subscriber = cluster.client(1)
    subscriber.call("SUBSCRIBE", "news")
    assert cluster.client(1).multi([("SET", "b:x", 1), ("PUBLISH", "news", "done")]) == [b"OK", 1]
    assert subscriber.pushed() == [[b"message", b"news", b"done"]]
    cluster.kill(2)
    cluster.kill(3)
    cluster.world.run(100)
    for writes in ([("SET", "b:x", 2)], TRANSFER):
        assert str(cluster.client(1).multi([*writes, ("PUBLISH", "news", "done")])).startswith("UNAVAILABLE")
    assert len(subscriber.pushed()) == 1


def test_a_delayed_prepare_from_an_old_term_does_not_make_the_new_leader_miss_entries():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: target == 3
    assert cluster.client(1).call("SET", "b:x", 1) == b"OK"
    cluster.kill(1)
    cluster.drops = lambda sender, target, message: isinstance(message, Prepare)
    group, voter = cluster.nodes[3].consensus.groups.groups[GROUP], cluster.nodes[2].consensus.groups.groups[GROUP]
    group.take_over()
    late = Prepare(cluster.nodes[3].view.version, GROUP, group.leader.term, group.tail.last)
    group.step_down()
    group.take_over()
    voter.on_term(group.leader.term)
    cluster.drops = lambda sender, target, message: False
    cluster.transmit(3, 2, late)
    assert cluster.client(3).call("INCR", "b:x") == 2


@pytest.mark.parametrize("slow", [1, 3], ids=["the leader", "a follower"])
def test_one_slow_voter_does_not_stop_the_other_two(slow):
    cluster, sent = group_cluster(), []
    cluster.delay_ms[slow] = 400
    for _ in range(50):
        for node in GROUP:
            client = cluster.client(node)
            client.send(["INCR", "b:x"])
            sent += [client] if node != slow else []
        cluster.world.run(200)
    assert sum(not isinstance(client.reply(), int) for client in sent) == 0


@pytest.mark.extended
def test_records_rewritten_by_speculative_reads_do_not_pile_up_at_the_leader():
    cluster, keys = group_cluster(), [b"large%d" % number for number in range(3)]
    for key in keys:
        assert cluster.client(1).call("SET", b"b:" + key, bytes(6_000_000)) == b"OK"
    stop_at(cluster, 9)
    migrate_members(cluster)
    cluster.world.run(500)
    assert cluster.client(1).call("INCR", "b:x") == 1
    cluster.world.run(500)
    client = cluster.client(1)
    client.send_multi([("INCR", "b:x"), *[("STRLEN", b"b:" + key) for key in keys]])
    cluster.world.run(2)
    for _ in range(4):  # The transaction loses a race, and then locks and reads its keys.
        cluster.client(1).send(["INCR", "b:x"])
        cluster.world.run(2)
    client.reply()
    cluster.world.run(10_000)
    assert isinstance(cluster.client(1).call("INCR", "b:x"), int)


@pytest.mark.parametrize("last", [("PUBLISH", "news", 1), ("EXISTS", "c:absent")])
def test_a_transaction_can_call_the_script_that_it_loads(last):
    script = "return redis.call('INCR', KEYS[1])"
    digest = hashlib.sha1(script.encode()).hexdigest()
    commands = [("SCRIPT", "LOAD", script), ("EVALSHA", digest, 1, "b:x"), last]
    assert group_cluster().client(2).multi(commands) == [digest.encode(), 1, 0]
