"""The later change of a TTL wins, and a change of a TTL never undoes a write."""

from functools import partial
from itertools import product
from typing import Any

import pytest

from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.types import counters
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.node.upkeep.tombstones.rules import after_collection
from quorate.values.expiry.strings import with_own_expiry
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import live_siblings
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, send, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import server_of
from tests.support.scenarios.commands import each_always_writable_kind, each_bucket_kind
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import record_at

pytestmark = pytest.mark.cheap_cases

# --- A change of the TTL makes no new version of the value.


HOUR_MS = 3_600_000
RACE_DELAYS_MS = range(8)
"""Delays that cover every step of a TTL change, which takes 4 ms here, including 2 ms for its read."""


def change_expiry(cluster: SmallCluster, node: int, expiry_ms: int) -> ExpiryResult:
    request = ExpiryRequest(b"b", b"k", expiry_ms)
    result = cluster.call(lambda reply: cluster.nodes[node].change_expiry(request, reply))
    assert isinstance(result, ExpiryResult), result
    return result


def values_and_expiries(cluster: SmallCluster, node: int) -> list[tuple[bytes, int]]:
    """Return the (value, expiry) pairs that a reader sees."""
    result = cluster.get(node, b"k")
    assert isinstance(result, GetResult), result
    return [(sibling.value, sibling.expiry_ms) for sibling in result.siblings]


def in_an_hour(cluster: SmallCluster) -> int:
    return cluster.ports[1].wall_ms() + HOUR_MS


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("expiring", ["the coordinator", "another replica", "a node without a replica"])
def test_a_ttl_change_never_undoes_a_concurrent_put(conflicts: str, expiring: str) -> None:
    for moment_ms in RACE_DELAYS_MS:
        cluster = SmallCluster(5, defaults=BucketProperties(n=3, r=2, w=2, conflicts=conflicts))
        write_replicas, others = cluster.preference_list(b"k")
        through = {"the coordinator": write_replicas[0], "another replica": write_replicas[1]}.get(expiring, others[0])
        cluster.put(write_replicas[0], b"k", b"old")
        old = cluster.get(write_replicas[0], b"k")
        replies: list[Any] = []
        cluster.nodes[through].change_expiry(ExpiryRequest(b"b", b"k", in_an_hour(cluster)), replies.append)
        cluster.world.run(moment_ms)
        assert isinstance(cluster.put(write_replicas[0], b"k", b"new", old.context), PutResult)
        cluster.world.run(100)
        assert isinstance(replies[0], ExpiryResult)
        assert cluster.values(write_replicas[0], b"k", r=3) == [b"new"], (
            f"undone by a change that began {moment_ms} ms before"
        )


def test_the_later_ttl_change_applies_on_all_replicas() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    first, second = in_an_hour(cluster), in_an_hour(cluster) - HOUR_MS // 2
    assert [sibling.expiry_ms for sibling in change_expiry(cluster, 1, first).siblings] == [0]
    assert [sibling.expiry_ms for sibling in change_expiry(cluster, 2, second).siblings] == [first]
    cluster.world.run(100)
    assert len(set(cluster.bodies(b"k"))) == 1
    assert values_and_expiries(cluster, 3) == [(b"v", second)]
    change_expiry(cluster, 3, 0)
    assert values_and_expiries(cluster, 1) == [(b"v", 0)]


def test_a_ttl_change_expires_both_stored_attempts_of_a_retried_write() -> None:
    """The retried write is stored as two versions, and both must expire at the same time."""
    cluster = SmallCluster()
    for node in (1, 2):
        cluster.cut(1, 2)
        request = PutRequest(b"b", b"k", b"v", operation=7, w=1)
        cluster.call(lambda reply, node=node, request=request: cluster.nodes[node].put(request, reply))
    cluster.heal()
    cluster.world.run(5_000)
    change_expiry(cluster, 1, in_an_hour(cluster))
    cluster.wait(hours=2)
    assert values_and_expiries(cluster, 1) == values_and_expiries(cluster, 3) == []


def test_setting_a_ttl_on_a_missing_or_deleted_key_changes_nothing() -> None:
    cluster = SmallCluster()
    assert change_expiry(cluster, 1, in_an_hour(cluster)).siblings == []
    put = cluster.put(1, b"k", b"v")
    assert isinstance(put, PutResult)
    cluster.delete(1, b"k", put.context)
    before = cluster.bodies(b"k")
    assert change_expiry(cluster, 2, in_an_hour(cluster)).siblings == []
    cluster.world.run(100)
    assert cluster.bodies(b"k") == before


def test_an_expired_value_does_not_return_through_another_attempt_of_the_same_write() -> None:
    """A write was retried through another coordinator, and got a TTL while its first version was in flight. Readers use
    the second version, and neither may outlive the TTL."""
    late = Sibling(1, 1, 1 << 16, b"v", operation=7)
    given = with_own_expiry(Sibling(2, 1, 2 << 16, b"v", operation=7), 1_000, now_ms=0)
    record = Record({1: 1, 2: 1}, [late, given])
    assert live_siblings(record, 999) == [given]
    assert live_siblings(record, 1_000) == []
    assert after_collection(record, 1_000) is record
    assert after_collection(record, 1_001) is None


# --- One side changes a string's TTL and replaces the string, while the other side edits it.


def encoded_record_at(cluster: RedisCluster, node: int) -> bytes:
    record = record_at(cluster, node, b"k")
    assert record is not None
    return encode_record(record)


def merge_record_at(cluster: RedisCluster, body: bytes, node: int, conflicts: str) -> None:
    records = cluster.nodes[node].storage.records
    records.merge(stored_key(cluster, b"k"), body, conflicts == "lww", False, lambda argument, durable: None, None)


def edit_survives(conflicts: str, created: str, earlier: str, replacement: str) -> RedisCluster:
    """Edit the string on one side of a partition, and change its TTL and replace it on the other. One record then
    crosses in each direction, so that `first` has the edit together with the earlier TTL change."""
    cluster = RedisCluster(f"conflicts={conflicts}", "w=1", "r=1")
    editor, replica = cluster.first, cluster.second
    cluster.call(editor, created)
    cluster.part(editor)
    cluster.world.run(10_000)
    edit = "SET b:k 12 KEEPTTL" if conflicts == "lww" else "APPEND b:k 2"
    edits_first = earlier.startswith("APPEND")
    if edits_first:
        assert cluster.call(editor, edit) == 2
    cluster.call(replica, f"{earlier}; wait 50; PING")
    changed = encoded_record_at(cluster, replica)
    assert not isinstance(cluster.call(replica, replacement), Exception)
    cluster.world.run(100)
    assert edits_first or cluster.call(editor, edit) in (b"OK", 2)
    edited = encoded_record_at(cluster, editor)
    merge_record_at(cluster, changed, editor, conflicts)
    for node in set(cluster.nodes) - {editor, cluster.fallback}:
        merge_record_at(cluster, edited, node, conflicts)
    return cluster


def final_ttl(cluster: RedisCluster) -> int:
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.call(cluster.first, "GET b:k").startswith(b"12")
    assert len({encoded_record_at(cluster, node) for node in set(cluster.nodes) - {cluster.fallback}}) == 1
    ttl_s: int = cluster.call(cluster.first, "TTL b:k")
    return round(ttl_s, -2) if ttl_s > 0 else ttl_s


def race_ttl_changes(
    conflicts: str,
    created: str,
    earlier: str,
    replacement: str,
    later: str,
    at_replica: bool = True,
) -> int:
    """Return the edited value's final TTL. The replicas restart before the later change."""
    cluster = edit_survives(conflicts, created, earlier, replacement)
    cluster.world.run(100)
    for node in sorted(set(cluster.nodes) - {cluster.first}):
        cluster.kill(node)
        cluster.join(node)
    cluster.part(cluster.first)
    cluster.world.run(10_000)
    assert not isinstance(cluster.call(cluster.second if at_replica else cluster.fallback, later), Exception)
    return final_ttl(cluster)


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("replacement", ["SET b:k new PX 60", "SET b:k x; SET b:k y", "DEL b:k", "GETDEL b:k"])
def test_the_later_ttl_change_wins_whichever_command_replaced_the_value(conflicts: str, replacement: str) -> None:
    assert race_ttl_changes(conflicts, "SET b:k 1 EX 300", "PERSIST b:k", replacement, "EXPIRE b:k 600") == 600


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_merge_that_restores_a_discarded_ttl() -> None:
    with caught("a-dropped-lifetime-beats-a-later-one"):
        test_the_later_ttl_change_wins_whichever_command_replaced_the_value("siblings", "DEL b:k")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("created", "earlier", "later", "at_replica", "ttl_s"),
    [
        ("SET b:k 1", "EXPIRE b:k 7200", "GETEX b:k EX 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "EXPIRE b:k 600", False, 600),
        ("SET b:k 1", "INCR b:k; EXPIRE b:k 7200", "EXPIRE b:k 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "INCRBY b:k 0; EXPIRE b:k 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "APPEND b:k 3; EXPIRE b:k 600", True, 600),
        ("SET b:k 1", "EXPIRE b:k 7200", "EXPIRE b:k 600; APPEND b:k 3", True, 600),
        ("SET b:k 1", "APPEND b:k 0; EXPIRE b:k 7200", "EXPIRE b:k 600", True, 600),
        ("INCR b:k", "EXPIRE b:k 7200", "EXPIRE b:k 600", True, 600),
        ("SET b:k 1; EXPIRE b:k 900; PERSIST b:k", "EXPIRE b:k 300", "PERSIST b:k", True, -1),
    ],
)
def test_the_later_of_two_ttl_changes_wins_whichever_command_makes_it(
    created: str, earlier: str, later: str, at_replica: bool, ttl_s: int
) -> None:
    assert race_ttl_changes("siblings", created, earlier, "DEL b:k", later, at_replica) == ttl_s


@each_always_writable_kind
@pytest.mark.parametrize("concurrent", ["EXPIRE b:k 3600", "EXPIRE b:k 3600; SET b:k 123 KEEPTTL"])
@pytest.mark.parametrize("later", ["EXPIRE b:k 600", "EXPIRE b:k 600; SET b:k 124 KEEPTTL"])
def test_the_longer_ttl_wins_between_an_edit_and_a_concurrent_ttl_change(
    conflicts: str, concurrent: str, later: str
) -> None:
    cluster = edit_survives(conflicts, "SET b:k 1", "EXPIRE b:k 300", "DEL b:k")
    cluster.call(cluster.first, concurrent)
    cluster.call(cluster.second, later)
    assert final_ttl(cluster) == 3600


def test_an_edit_that_survives_a_delete_gets_the_longest_concurrent_ttl() -> None:
    cluster = RedisCluster("w=1", "r=1")
    editor, replica = cluster.first, cluster.second
    cluster.call(editor, "SET b:k 1")
    cluster.part(editor)
    cluster.world.run(10_000)
    cluster.call(replica, "EXPIRE b:k 3600")
    changed = encoded_record_at(cluster, replica)
    cluster.call(replica, "DEL b:k")
    cluster.call(editor, "APPEND b:k 2; EXPIRE b:k 300")
    merge_record_at(cluster, encoded_record_at(cluster, editor), replica, "siblings")
    cluster.call(editor, "EXPIRE b:k 600")
    merge_record_at(cluster, changed, editor, "siblings")
    assert final_ttl(cluster) == 3600


def test_a_longer_ttl_beats_a_concurrent_append_with_a_shorter_ttl() -> None:
    cluster = RedisCluster("w=1", "r=1")
    cluster.call(cluster.first, "SET b:k 1")
    cluster.on_both_sides("EXPIRE b:k 3600", "APPEND b:k 2; EXPIRE b:k 600")
    assert final_ttl(cluster) == 3600


# --- A command's reply is about the value whose TTL it has changed.


def reply_when_interrupted(cluster: RedisCluster, command: str, between: str, key: int = 0) -> tuple[Any, int]:
    """Run `between` between the read and the write of `command`. Returns the reply to `command`, and the key's TTL
    rounded to 100 seconds."""
    coordinator, held = cluster.nodes[cluster.second].router, []
    put = coordinator.route_put
    coordinator.route_put = lambda *arguments, limit: held.append((*arguments, limit))
    session = send(cluster, cluster.second, on_numbered_key(key, command))
    cluster.world.run(10)
    coordinator.route_put = put
    assert not isinstance(cluster.call(cluster.first, on_numbered_key(key, between)), Exception)
    put(*held.pop())
    cluster.world.run(100)
    (reply,) = session.replies()
    ttl_s = cluster.call(cluster.first, on_numbered_key(key, "TTL @"))
    return reply, round(ttl_s, -2) if ttl_s > 0 else ttl_s


# Each case: how the key is created, a command, a write between its read and its write, its reply, and the final TTL.
INTERRUPTED_TTL_CHANGES = [
    ("INCRBY @ 5", "GETEX @ EX 100", "SET @ new", b"new", 100),
    ("INCRBY @ 5", "GETEX @ EX 100", "INCR @", b"6", 100),
    ("INCRBY @ 5", "GETEX @ EX 100", "DEL @", None, -2),
    ("INCRBY @ 5; PEXPIRE @ 300", "GETEX @ EX 100", "wait 400; INCR @", b"1", 100),
    ("SET @ 4; INCR @", "GETEX @ PERSIST", "SET @ new EX 100", b"new", -1),
    ("INCRBY @ 5", "PERSIST @", "SET @ new EX 100", 1, -1),
    ("SADD @ m", "PERSIST @", "EXPIRE @ 100", 1, -1),
    ("SADD @ m; EXPIRE @ 100", "PERSIST @", "PERSIST @", 0, -1),
    ("SADD @ m; EXPIRE @ 100", "PERSIST @", "DEL @; HSET @ f v", 0, -1),
    ("SADD @ m", "EXPIRE @ 100", "SET @ new", 1, 100),
    ("SADD @ m", "EXPIRE @ 100", "DEL @", 0, -2),
]


@pytest.mark.sources
@each_always_writable_kind
def test_the_reply_to_a_ttl_change_describes_the_value_that_got_the_ttl(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for key, (created, command, between, reply, ttl_s) in enumerate(INTERRUPTED_TTL_CHANGES):
        cluster.call(cluster.first, on_numbered_key(key, created))
        assert reply_when_interrupted(cluster, command, between, key) == (reply, ttl_s), (created, command, between)


@pytest.mark.sources
@pytest.mark.parametrize("members", [1, 300])
def test_getex_sets_no_ttl_if_its_key_changes_type_meanwhile(members: int) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, "INCRBY @ 5"))
    added = " ".join(map(str, range(members)))
    reply, ttl_s = reply_when_interrupted(cluster, "GETEX @ EX 100", f"DEL @; SADD @ {added}")
    assert str(reply).startswith("WRONGTYPE") and ttl_s == -1


@pytest.mark.sources
def test_persist_removes_the_bucket_ttl_from_a_key_recreated_while_it_runs() -> None:
    cluster = tagged_cluster("ttl=600")
    cluster.call(cluster.first, on_numbered_key(0, "INCR @; PERSIST @"))
    assert reply_when_interrupted(cluster, "PERSIST @", "DEL @; INCR @") == (1, -1)


@pytest.mark.sources
@each_bucket_kind
def test_the_ttl_of_an_increment_does_not_apply_to_a_later_put(conflicts: str) -> None:
    """The increment sets a TTL, as HTTP's `?ttl=` does, on a counter that began as a string."""
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, "SET @ 4"))
    node, held, totals = cluster.nodes[cluster.second], [], []
    put = node.put
    node.put = lambda request, reply, gave_up=None: put(request, lambda result: held.append(partial(reply, result)))
    session = Session(server_of(cluster, cluster.second).database)
    run_command(session, counters.add(session, (b"b", b"{k}0"), 1, session.now_ms() + 100_000), totals.append)
    cluster.world.run(100)
    assert cluster.call(cluster.first, on_numbered_key(0, "TTL @")) == 100
    cluster.call(cluster.first, on_numbered_key(0, "SET @ new"))
    held.pop()()
    cluster.world.run(100)
    assert (totals, cluster.call(cluster.first, on_numbered_key(0, "TTL @"))) == ([5], -1)


@pytest.mark.sources
@each_always_writable_kind
@pytest.mark.parametrize(("delay_ms", "reply", "members"), [(10, 1, [b"new", b"old"]), (400, 0, [b"new"])])
def test_persist_replies_1_only_if_it_has_removed_a_ttl(
    conflicts: str, delay_ms: int, reply: int, members: list[bytes]
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, "SADD b:k old; PEXPIRE b:k 300")
    coordinator = cluster.nodes[cluster.second].router
    put, held = coordinator.route_put, list[Any]()
    coordinator.route_put = lambda *arguments, limit: held.append((*arguments, limit))
    persist = send(cluster, cluster.second, "PERSIST b:k")
    cluster.world.run(delay_ms)
    cluster.call(cluster.first, "SADD b:k new")
    put(*held.pop())
    cluster.world.run(500)
    assert persist.replies() == [reply]
    assert sorted(cluster.call(cluster.first, "SMEMBERS b:k")) == members


# Each case: how the key is created, a change that the first replica misses, and the reply to DEL.
MISSED_CHANGES = [
    ("SET @ v PX 500", "PERSIST @", 1),
    ("SET @ v PX 500", "EXPIRE @ 100", 1),
    ("SET @ v; PEXPIRE @ 500", "GETEX @ PERSIST", 1),
    ("SET @ v", "PEXPIRE @ 200", 0),
    ("SET @ v EX 100", "PEXPIRE @ 200", 0),
    ("SET @ v; APPEND @ w; PEXPIRE @ 500", "PERSIST @", 1),
    ("SET @ 1; INCR @; PEXPIRE @ 500", "PERSIST @", 1),
]


@pytest.mark.extended
@each_always_writable_kind
def test_an_outdated_coordinator_replies_correctly_to_del(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    transmit, origins = cluster.transmit, (cluster.first, cluster.second, cluster.fallback)

    def hide(sender: int, target: int, message: object) -> None:
        if target != cluster.first or not isinstance(message, Write):
            transmit(sender, target, message)

    for key, (origin, (creation, missed, deleted)) in enumerate(product(origins, MISSED_CHANGES)):
        cluster.call(cluster.first, on_numbered_key(key, f"{creation}; wait 10; PING"))
        cluster.transmit = hide
        assert cluster.call(cluster.second, on_numbered_key(key, missed)) in (1, b"v")
        cluster.world.run(600)
        cluster.transmit = transmit
        assert cluster.call(origin, on_numbered_key(key, "DEL @")) == deleted, (origin, creation, missed)
        assert cluster.call(cluster.second, on_numbered_key(key, "EXISTS @")) == 0
