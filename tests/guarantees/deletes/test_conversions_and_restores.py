"""A change of `conflicts`, or a restore, neither revives a deleted or expired value nor drops a live one."""

from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.limits import PAGES_KEPT_MS, PAGES_STAGED_MS
from quorate.cli.recovery.restore_checks import MergeSources, loading_during_merge
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record, Sibling, decode_record, encode_record
from quorate.interface.backups.merged_records import merged_records
from quorate.interface.calls.restores import RestoredKeys, RestoreTarget
from quorate.interface.merged_backups import Source
from quorate.interface.store import Admin, ExpiryRequest, RestoredRecord
from quorate.replica.tombstones.messages import HoldsReply
from quorate.server.backups.parts import Backup, Part
from quorate.storage.element_types import Element
from quorate.values.consensus.records import CLOCK_ENTRIES_MAX
from quorate.values.elements.changes import IF_ABSENT
from quorate.values.elements.elements import COUNTER
from quorate.values.expiry.strings import with_own_expiry
from quorate.values.pages.layout import is_paged, roots_of
from quorate.values.pages.page_set import children_in
from quorate.values.requests import ChangeElements, DataWrite, PutRequest
from tests.support.clusters.conversion_cluster import add, convert_bucket, converted_cluster
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, tagged_cluster
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.support.protocols.partial_replies import typed
from tests.support.scenarios.commands import (
    add_members_command,
    agreed_reply,
    convert_bucket_and_wait,
    each_single_value_kind,
)
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import isolate
from tests.unit.compat.old_cluster import migrate_members, undecided_at

pytestmark = pytest.mark.cheap_cases

# --- Increments and members that have expired with a concurrent string stay expired when that string is dropped.


def cluster_after_partition(one_side: str, other_side: str) -> RedisCluster:
    cluster = tagged_cluster()
    cluster.part(cluster.first, cluster.fallback)
    assert not isinstance(cluster.call(cluster.second, on_numbered_key(0, one_side)), Exception)
    assert not isinstance(cluster.call(cluster.first, on_numbered_key(0, other_side)), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


@pytest.mark.extended
@each_single_value_kind
@pytest.mark.parametrize("addition", ["INCRBY @ 5", "SADD @ a", "HSET @ f 1"])
def test_a_bucket_conversion_does_not_revive_expired_elements_beside_a_later_tombstone(
    conflicts: str, addition: str
) -> None:
    cluster = cluster_after_partition("SET @ 100 EX 2; wait 50", f"INCR @; DEL @; {addition}")
    assert cluster.call(cluster.first, on_numbered_key(0, "EXISTS @")) == 0
    convert_bucket_and_wait(cluster, conflicts)
    assert [cluster.call(node, on_numbered_key(0, "EXISTS @")) for node in cluster.nodes] == [0] * 4
    assert cluster.call(cluster.first, on_numbered_key(0, "INCR @")) == 1


@each_single_value_kind
def test_a_value_written_after_an_expiry_survives_a_conversion(conflicts: str) -> None:
    cluster = cluster_after_partition("SET @ 100 EX 2; wait 50", "INCR @; DEL @; SADD @ a; wait 2500; SADD @ b")
    before = cluster.call(cluster.first, on_numbered_key(0, "SMEMBERS @"))
    convert_bucket_and_wait(cluster, conflicts)
    assert b"b" in before and cluster.call(cluster.first, on_numbered_key(0, "SMEMBERS @")) == before


def isolate_with_expiring_string(cluster: RedisCluster, ttl_ms: int) -> list[int]:
    """Isolate the three replicas from each other, and write a string to the first. Returns the replicas."""
    replicas = cluster.preference_list(b"{k}")[0]
    isolate(cluster, *replicas[:2])
    cluster.world.run(2_000)
    cluster.put(replicas[0], b"{k}0", b"100", w=1, ttl_ms=ttl_ms)
    return replicas


def with_later_string(early: str, late: str = "", cluster: RedisCluster | None = None) -> RedisCluster:
    """Write to three isolated replicas, then heal. The first gets a string that expires, and the second a later string.
    The third runs the commands `early` before that expiry, and `late` at the end."""
    cluster = cluster or tagged_cluster()
    _, other, third = isolate_with_expiring_string(cluster, 2_000)
    assert not isinstance(cluster.call(third, on_numbered_key(0, f"{early}; wait 2500")), Exception)
    cluster.put(other, b"{k}0", b"1000", w=1)
    if late:
        assert not isinstance(cluster.call(third, on_numbered_key(0, f"wait 10; {late}")), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


def backup_of(cluster: RedisCluster) -> list[RestoredRecord]:
    """Return a backup of the key `b:{k}0`: its pages, children first, and then its record."""
    node, body = cluster.nodes[cluster.first], cluster.bodies(b"{k}0")[cluster.first - 1]
    assert body is not None
    ids, found = roots_of(decode_record(body).elements), [body]
    for page in ids:
        found.append(node.storage.pages.encoded(node.pages(b"b", b"{k}0").key, page))
        ids += children_in(found[-1])
    return [(b"b", b"{k}0", one) for one in reversed(found)]


def restore(cluster: RedisCluster, node: int, backup: list[RestoredRecord], source: Source | None = None) -> None:
    answer = MembershipCluster.call(cluster, lambda reply: cluster.nodes[node].admin.restore(backup, reply, source))
    assert answer == RestoredKeys(1)
    cluster.world.run(1_000)


READS = {"SADD": "SMEMBERS @", "HSET": "HKEYS @", "ZADD": "ZRANGE @ 0 -1"}
COLLECTIONS = pytest.mark.parametrize(
    ("command", "expired", "live"), [("SADD", 3, 2), ("SADD", 200, 2), ("HSET", 2, 200), ("ZADD", 3_000, 2_000)]
)


def with_partly_expired_members(
    command: str, expired: int, live: int, cluster: RedisCluster | None = None
) -> tuple[RedisCluster, Any]:
    cluster = with_later_string(
        add_members_command(command, "old", expired), add_members_command(command, "new", live), cluster
    )
    before = agreed_reply(cluster, READS[command])
    assert sorted(before) == sorted([b"new%d" % number for number in range(live)])
    assert is_paged(decode_record(backup_of(cluster)[-1][2])) == (expired + live > 128)
    return cluster, before


@pytest.mark.extended
@each_single_value_kind
def test_a_bucket_conversion_does_not_revive_expired_increments_beside_a_later_string(conflicts: str) -> None:
    cluster = with_later_string("INCRBY @ 5")
    assert agreed_reply(cluster, "GET @") == b"1000"
    convert_bucket_and_wait(cluster, conflicts)
    assert agreed_reply(cluster, "GET @") == b"1000"


@pytest.mark.slow
@each_single_value_kind
@COLLECTIONS
def test_a_bucket_conversion_keeps_exactly_the_live_members_of_a_collection(
    conflicts: str, command: str, expired: int, live: int
) -> None:
    cluster, before = with_partly_expired_members(command, expired, live)
    convert_bucket_and_wait(cluster, conflicts)
    assert agreed_reply(cluster, READS[command]) == before
    assert cluster.call(cluster.first, on_numbered_key(0, add_members_command(command, "old", 1))) == 1
    cluster.world.run(3 * PAGES_KEPT_MS)
    assert sorted(agreed_reply(cluster, READS[command])) == sorted([*before, b"old0"])


def stall_conversion_scan(cluster: RedisCluster, node: int) -> None:
    """Stall the node's conversion scan: it reads the local records, but gets no answers from the other replicas."""
    cluster.drops = messages_to({node}, HoldsReply)


@pytest.mark.extended
@each_single_value_kind
@pytest.mark.parametrize(
    "addition", ["INCRBY @ 5", add_members_command("SADD", "old", 200)], ids=["counter", "large set"]
)
def test_a_put_after_the_conversion_scan_is_refused_and_revives_nothing(conflicts: str, addition: str) -> None:
    cluster = tagged_cluster()
    for number in range(20):
        cluster.call(cluster.first, f"SET b:other{number} 1")
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.second, on_numbered_key(0, "SET @ 100 EX 2"))
    cluster.call(cluster.first, on_numbered_key(0, addition))
    cluster.heal()
    cluster.world.run(5_000)
    assert agreed_reply(cluster, "EXISTS @") == 0
    stall_conversion_scan(cluster, cluster.fallback)
    cluster.call(cluster.first, f"KV.BUCKET b conflicts={conflicts}")
    view = cluster.nodes[cluster.first].view
    assert view.bucket(b"b").converting
    refusal = cluster.put(cluster.first, b"{k}0", b"1000", context=EMPTY_CONTEXT)
    cluster.drops = no_messages
    cluster.run_until(lambda: view.bucket(b"b").properties.conflicts == conflicts, "the change ends")
    cluster.world.run(1_000)
    assert agreed_reply(cluster, "EXISTS @") == 0
    assert refusal.kind == "overloaded"


@pytest.mark.slow
def test_a_stalled_bucket_conversion_finishes_after_its_pages_were_garbage_collected() -> None:
    cluster = tagged_cluster()
    _, before = with_partly_expired_members("SADD", 3_000, 200, cluster)
    stall_conversion_scan(cluster, cluster.second)
    cluster.call(cluster.first, "KV.BUCKET b conflicts=lww")
    cluster.world.run(PAGES_STAGED_MS + PAGES_KEPT_MS)
    cluster.call(
        cluster.first, on_numbered_key(0, f"{add_members_command('SADD', 'more', 3_000)}; wait {4 * PAGES_KEPT_MS}")
    )
    cluster.drops = no_messages
    view = cluster.nodes[cluster.first].view
    cluster.run_until(lambda: view.bucket(b"b").last_write_wins, "the change ends")
    assert agreed_reply(cluster, "SCARD @") == len(before) + 3_000


@pytest.mark.extended
@each_single_value_kind
@pytest.mark.parametrize("source", [None, Source.WRITABLE])
def test_a_restore_does_not_revive_expired_increments(conflicts: str, source: Source | None) -> None:
    backup, target = backup_of(with_later_string("INCRBY @ 5")), tagged_cluster(f"conflicts={conflicts}")
    target.world.run(15_000)
    for _ in range(2):
        restore(target, target.first, backup, source)
        assert agreed_reply(target, "GET @") == b"1000"


@pytest.mark.slow
@each_single_value_kind
@COLLECTIONS
def test_a_restored_collection_has_exactly_its_live_members(
    conflicts: str, command: str, expired: int, live: int
) -> None:
    cluster, before = with_partly_expired_members(command, expired, live)
    target = tagged_cluster(f"conflicts={conflicts}")
    target.world.run(15_000)
    for node, source in ((target.fallback, None), (target.first, Source.WRITABLE)):
        restore(target, node, backup_of(cluster), source)
        target.world.run(3 * PAGES_KEPT_MS)
        assert agreed_reply(target, READS[command]) == before


@each_single_value_kind
@pytest.mark.parametrize("expired", [3, 200])
def test_a_merging_restore_keeps_members_whose_ttl_changed_after_the_backup(conflicts: str, expired: int) -> None:
    cluster, _ = with_partly_expired_members("SADD", expired, 2)
    backup = backup_of(cluster)
    record = decode_record(backup[-1][2])
    persisted = replace(record, siblings=[with_own_expiry(one, 0, 0) for one in record.siblings])
    restore(cluster, cluster.first, [*backup[:-1], (b"b", b"{k}0", encode_record(persisted))], Source.WRITABLE)
    convert_bucket_and_wait(cluster, conflicts)
    assert agreed_reply(cluster, "SCARD @") == expired + 2
    restore(cluster, cluster.first, backup, Source.WRITABLE)
    assert agreed_reply(cluster, "SCARD @") == expired + 2


@pytest.mark.extended
def test_a_merging_restore_skips_expired_increments_of_another_cluster() -> None:
    backup, target = backup_of(with_later_string("INCRBY @ 5")), tagged_cluster("conflicts=lww")
    record = decode_record(backup[-1][2])
    elements = tuple(replace(element, actor=element.actor + 1) for element in record.elements)
    other = Record({element.actor: element.counter for element in elements}, [], elements)
    target.world.run(15_000)
    restore(target, target.first, [(b"b", b"{k}0", encode_record(other))])
    MembershipCluster.call(
        target, lambda reply: target.nodes[target.first].admin.restore(backup, reply, Source.WRITABLE)
    )
    assert agreed_reply(target, "GET @") == b"1005"


def backup_and_earlier_state(members: int) -> tuple[list[RestoredRecord], RedisCluster]:
    """Return a backup in which a set's old members have expired together with a concurrent string, and a cluster with
    an earlier state of that set, in which they expire within 12 s."""
    source, target = tagged_cluster(), tagged_cluster("conflicts=lww")
    one, other, third = isolate_with_expiring_string(source, 12_000)
    source.call(third, on_numbered_key(0, add_members_command("SADD", "old", members)))
    target.world.run(3_000)
    for source.first in (one, third):
        MembershipCluster.call(target, partial(target.nodes[target.first].admin.restore, backup_of(source)))
    source.world.run(12_500)
    source.put(other, b"{k}0", b"1000", w=1)
    source.call(third, on_numbered_key(0, "wait 10; SADD @ new"))
    source.heal()
    source.world.run(5_000)
    assert agreed_reply(source, "SMEMBERS @") == [b"new"]
    return backup_of(source), target


@pytest.mark.extended
@pytest.mark.parametrize("members", [3, 200])
def test_a_merging_restore_revives_no_expired_members(members: int) -> None:
    backup, target = backup_and_earlier_state(members)
    target.world.run(20_000)
    assert agreed_reply(target, "EXISTS @") == 0
    restore(target, target.first, backup, Source.WRITABLE)
    assert agreed_reply(target, "SMEMBERS @") == [b"new"]


@pytest.mark.extended
@pytest.mark.parametrize("members", [3, 200])
def test_a_merging_restore_waits_for_a_replica_that_may_have_a_longer_ttl(members: int) -> None:
    backup, target = backup_and_earlier_state(members)
    target.part(target.second, target.fallback)
    assert target.call(target.second, on_numbered_key(0, "PERSIST @")) == 1
    target.world.run(20_000)
    node = target.nodes[target.first]
    assert (
        MembershipCluster.call(target, lambda reply: node.admin.restore(backup, reply, Source.WRITABLE)).kind
        == "unavailable"
    )
    target.heal()
    target.world.run(5_000)
    restore(target, target.first, backup, Source.WRITABLE)
    assert agreed_reply(target, "SCARD @") == members + 1


# --- Increments and members that a concurrent string keeps alive beyond their own TTL survive when it is dropped.


HISTORIES = pytest.mark.parametrize(
    ("early", "late", "read", "expected"),
    [
        ("INCRBY @ 5; EXPIRE @ 1", "", "GET @", b"1005"),
        ("SADD @ a; EXPIRE @ 1", "SADD @ b", "SCARD @", 2),
        ("HSET @ a 1; EXPIRE @ 1; wait 1200; HSET @ b 1; EXPIRE @ 1", "HSET @ c 1", "HLEN @", 3),
        (f"{add_members_command('SADD', 'old', 200)}; EXPIRE @ 1", "SADD @ b", "SCARD @", 201),
    ],
    ids=["counter", "set", "three generations", "large set"],
)


def write_to_isolated_replicas(
    early: str, late: str = "", first_ttl_ms: int = 0, later_ttl_ms: int = 0
) -> RedisCluster:
    """Write to three isolated replicas, then heal. The first gets a string, and the second a later string. The third
    runs the commands `early` between those two writes, and `late` at the end."""
    cluster = tagged_cluster()
    one, other, third = cluster.preference_list(b"{k}")[0]
    isolate(cluster, one, other)
    cluster.world.run(2_000)
    cluster.put(one, b"{k}0", b"100", w=1, ttl_ms=first_ttl_ms)
    assert not isinstance(cluster.call(third, on_numbered_key(0, f"wait 10; {early}; wait 2500")), Exception)
    cluster.put(other, b"{k}0", b"1000", w=1, ttl_ms=later_ttl_ms)
    if late:
        assert not isinstance(cluster.call(third, on_numbered_key(0, f"wait 10; {late}")), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


@each_single_value_kind
@HISTORIES
def test_a_bucket_conversion_keeps_live_collection_elements(
    conflicts: str, early: str, late: str, read: str, expected: object
) -> None:
    cluster = write_to_isolated_replicas(early, late)
    assert agreed_reply(cluster, read) == expected
    convert_bucket_and_wait(cluster, conflicts)
    assert (agreed_reply(cluster, read), agreed_reply(cluster, "TTL @")) == (expected, -1)
    assert cluster.call(cluster.second, on_numbered_key(0, "EXPIRE @ 1; wait 1100; EXISTS @")) == 0


@pytest.mark.extended
@each_single_value_kind
@HISTORIES
def test_a_restore_keeps_live_collection_elements(
    conflicts: str, early: str, late: str, read: str, expected: object
) -> None:
    backup, target = backup_of(write_to_isolated_replicas(early, late)), tagged_cluster(f"conflicts={conflicts}")
    target.world.run(15_000)
    for source in (None, Source.WRITABLE):
        restore(target, target.first, backup, source)
        assert agreed_reply(target, read) == expected


@each_single_value_kind
@pytest.mark.parametrize("early", ["INCRBY @ 5", "INCRBY @ 5; EXPIRE @ 1", "INCRBY @ 5; EXPIRE @ 60"])
@pytest.mark.parametrize(("first_ttl_ms", "later_ttl_ms"), [(0, 40_000), (90_000, 40_000), (90_000, 0)])
def test_a_key_keeps_its_ttl_through_a_bucket_conversion(
    conflicts: str, early: str, first_ttl_ms: int, later_ttl_ms: int
) -> None:
    cluster = write_to_isolated_replicas(early, "", first_ttl_ms, later_ttl_ms)
    before = agreed_reply(cluster, "PEXPIRETIME @")
    convert_bucket_and_wait(cluster, conflicts)
    assert (agreed_reply(cluster, "GET @"), agreed_reply(cluster, "PEXPIRETIME @")) == (b"1005", before)
    assert cluster.call(cluster.second, on_numbered_key(0, "INCR @")) == 1006
    assert agreed_reply(cluster, "PEXPIRETIME @") == before


def after_isolated_writes(properties: list[str], steps: list[tuple[int, str]]) -> RedisCluster:
    """Run each (replica index, commands) step while the three replicas are isolated. Returns the healed cluster."""
    cluster = tagged_cluster(*properties, "w=1", "r=1")
    replicas = cluster.preference_list(b"{k}")[0]
    isolate(cluster, *replicas[:2])
    cluster.world.run(3_000)
    for place, lines in steps:
        assert not isinstance(cluster.call(replicas[place], on_numbered_key(0, f"{lines}; wait 20")), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    assert not isinstance(cluster.call(cluster.first, "KV.BUCKET b r=default w=default; wait 1000"), Exception)
    return cluster


@pytest.mark.extended
@each_single_value_kind
def test_an_overridden_ttl_does_not_return_after_a_bucket_conversion(conflicts: str) -> None:
    steps = [(0, "SET @ 1 EX 6000; INCR @"), (2, "SET @ 10 EX 80"), (1, "SET @ 100")]
    cluster = after_isolated_writes(["ttl=200"], steps)
    before = agreed_reply(cluster, "PEXPIRETIME @")
    convert_bucket_and_wait(cluster, conflicts)
    assert (agreed_reply(cluster, "GET @"), agreed_reply(cluster, "PEXPIRETIME @")) == (b"101", before)


@pytest.mark.extended
@each_single_value_kind
def test_a_key_made_permanent_ignores_a_later_bucket_ttl(conflicts: str) -> None:
    cluster = after_isolated_writes([], [(2, "SET @ 1 EX 100; PERSIST @"), (1, "INCR @"), (0, "SET @ 100")])
    convert_bucket_and_wait(cluster, conflicts)
    assert cluster.call(cluster.first, on_numbered_key(0, "KV.BUCKET b ttl=50; wait 1000; INCR @; TTL @")) == -1


# --- `restore --merge` revives nothing from a time when the bucket had a different `conflicts` setting.


ROUTES = [("lww",), ("siblings",), ("lww", "none"), ("siblings", "none", "lww")]


def back_up_record(cluster: MembershipCluster) -> bytes:
    [(_, body)] = merged_records([[(b"k", body)] for body in cluster.bodies(b"k") if body])
    return body


def merge_backup(cluster: MembershipCluster, body: bytes, source: Source, node: int = 1) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].admin.restore([(b"b", b"k", body)], reply, source))


def agreed_values(cluster: MembershipCluster) -> list[bytes]:
    cluster.world.run(100)
    first, *others = [cluster.values(node, b"k") for node in cluster.running()]
    assert all(other == first for other in others)
    return first


def with_lost_proposal(later: DataWrite) -> tuple[MembershipCluster, bytes]:
    """Return a cluster and its backup. The backup has an increment that only one replica accepted, and the other
    replicas have since decided `later` instead."""
    cluster = converted_cluster(3, "none")
    first, second, third = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", changes=add(1000))
    with undecided_at(cluster, first):
        cluster.put(first, b"k", changes=add(1))
    backup = back_up_record(cluster)
    migrate_members(cluster, second, third)
    assert isinstance(cluster.call(partial(cluster.nodes[second].put, later)), PutResult)
    cluster.come_back(first)
    cluster.world.run(100)
    return cluster, backup


def values_after_delete_and_merge(route: tuple[str, ...], source: Source) -> list[bytes]:
    cluster, backup = with_lost_proposal(PutRequest(b"b", b"k", delete=True))
    for conflicts in route:
        convert_bucket(cluster, conflicts)
    assert isinstance(merge_backup(cluster, backup, source), Admin)
    return agreed_values(cluster)


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("source", [Source.OWN_REGISTERS, Source.REGISTERS])
def test_an_unchosen_paxos_proposal_does_not_outlive_a_delete(route: tuple[str, ...], source: Source) -> None:
    assert values_after_delete_and_merge(route, source) == []


@pytest.mark.extended
@pytest.mark.sources
@pytest.mark.parametrize("route", ROUTES)
def test_the_tests_catch_a_merge_that_revives_an_unchosen_paxos_proposal(route: tuple[str, ...]) -> None:
    with caught("a-merge-revives-a-lost-proposal"):
        test_an_unchosen_paxos_proposal_does_not_outlive_a_delete(route, Source.OWN_REGISTERS)


def test_a_restored_unchosen_paxos_proposal_changes_no_key() -> None:
    cluster, backup = with_lost_proposal(PutRequest(b"b", b"k", condition=IF_ABSENT, operation=5, repeated=True))
    convert_bucket(cluster, "lww")
    assert isinstance(merge_backup(cluster, backup, Source.OWN_REGISTERS), Admin)
    assert agreed_values(cluster) == [b"1000"]


@pytest.mark.parametrize("conflicts", ["lww", "siblings", "none"])
def test_restoring_a_later_backup_of_another_cluster_replaces_an_earlier_restore(conflicts: str) -> None:
    old, backup = with_lost_proposal(ChangeElements(b"b", b"k", add(20)))
    decided = back_up_record(old)
    old.put(1, b"k", changes=add(300))
    new = converted_cluster(3, conflicts)
    for body, value in ((decided, b"1020"), (backup, b"1020"), (back_up_record(old), b"1320"), (decided, b"1320")):
        assert isinstance(merge_backup(new, body, Source.REGISTERS), Admin)
        assert agreed_values(new) == [value]


def test_a_shortened_version_vector_does_not_let_a_restore_revive_a_deleted_value() -> None:
    cluster = converted_cluster(3, "lww")
    actors = [make_actor(1, epoch) for epoch in range(1, CLOCK_ENTRIES_MAX + 2)]
    backup = encode_record(Record(dict.fromkeys(actors, 1), [], (Element(COUNTER, actors[0], 1, 1 << 16, 7),)))
    merge_backup(cluster, backup, Source.WRITABLE)
    assert agreed_values(cluster) == [b"7"]
    convert_bucket(cluster, "none")
    cluster.delete(1, b"k", None)
    convert_bucket(cluster, "lww")
    assert merge_backup(cluster, backup, Source.WRITABLE) == RestoredKeys(0, deleted_since=1)
    assert agreed_values(cluster) == []


def test_a_restored_record_with_a_long_version_vector_merges_with_a_new_write() -> None:
    cluster = converted_cluster(3, "siblings")
    actors = [make_actor(1 + epoch % 3, epoch) for epoch in range(1, CLOCK_ENTRIES_MAX)]
    backup = encode_record(Record(dict.fromkeys(actors, 1), [], (Element(COUNTER, actors[0], 1, 1 << 16, 7),)))
    cluster.put(1, b"k", changes=add(10))
    merge_backup(cluster, backup, Source.WRITABLE)
    assert agreed_values(cluster) == [b"17"]


@each_single_value_kind
@pytest.mark.parametrize("operation", [0, 7])
def test_a_restore_keeps_a_sibling_whose_ttl_was_removed_after_the_backup(conflicts: str, operation: int) -> None:
    """The sibling has expired in the backup, so a naive restore would keep the other one, which the conversion
    dropped."""
    cluster = converted_cluster()
    seen = cluster.put(1, b"k", b"0").context
    cluster.put(1, b"k", b"earlier", seen, operation=operation)
    cluster.put(1, b"k", b"later", seen, ttl_ms=5_000)
    cluster.world.run(10)
    backup = back_up_record(cluster)
    cluster.call(partial(cluster.nodes[1].change_expiry, ExpiryRequest(b"b", b"k")))
    convert_bucket(cluster, conflicts)
    cluster.world.run(6_000)
    assert isinstance(merge_backup(cluster, backup, Source.WRITABLE), Admin)
    assert agreed_values(cluster) == [b"later"]


def test_a_merging_restore_waits_for_the_replicas_that_may_have_a_later_write() -> None:
    cluster = converted_cluster(3, "lww")
    assert isinstance(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"w": "1"})), Admin)
    cluster.until_steady()
    cluster.kill(3)
    refused = merge_backup(cluster, encode_record(Record({1: 1}, [Sibling(1, 1, 1 << 16, b"v")])), Source.REGISTERS)
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert not any(cluster.bodies(b"k"))


def test_a_restore_determines_the_source_of_each_backed_up_bucket() -> None:
    metadata = converted_cluster(3, "none").nodes[1].view.metadata
    part = Part("id", "", "n1", 1, "", "", ["n1"], msgspec.msgpack.encode(metadata).hex(), [], False, 0, [])
    backup = Backup("id", Path(), {"n1": part}, {})
    state = typed(RestoreTarget, {"cluster_id": metadata.ring.cluster_id})
    own, foreign = MergeSources(backup, [state]), MergeSources(backup, [state.amended(cluster_id="another")])
    assert own.of(b"b", b"b") is Source.OWN_REGISTERS
    assert own.of(b"b", b"copy") is foreign.of(b"b", b"b") is Source.REGISTERS
    assert own.of(b"other", b"b") is Source.WRITABLE
    assert loading_during_merge({b"b": "lww", b"c": "lww", b"d": "none"}, own.had_consensus_keys) == [b"b", b"d"]
