"""Replica groups take over the `conflicts=none` keys of a migrated cluster, and lose no write."""

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.interface.store import KeysRequest
from quorate.values.step_types import Apply, Commit
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.unit.compat.old_cluster import (
    boot_migrated,
    ledger_of,
    migrate_members,
    ring_at_level,
    stop_all,
    stop_at,
    store_ledger,
    undecided_at,
)

KEYS = [b"k%d" % number for number in range(10)]


def write_all(cluster, value):
    assert all(isinstance(cluster.put(1, key, value), PutResult) for key in KEYS)


def stopped_old_cluster(level=9, size=3):
    cluster = TransactionCluster(size)
    write_all(cluster, b"old")
    stop_at(cluster, level)
    return cluster


def values_after_overwrites(cluster):
    write_all(cluster, b"new")
    cluster.apply_tails()
    return {value for node in cluster.running() for key in KEYS for value in cluster.values(node, key)}


@pytest.mark.parametrize(("level", "size"), [(1, 3), (2, 3), (9, 1), (9, 3), (9, 5)])
def test_a_write_after_the_migration_replaces_the_value_from_before_it(level, size):
    cluster = stopped_old_cluster(level, size)
    migrate_members(cluster)
    assert values_after_overwrites(cluster) == {b"new"}


def test_the_tests_catch_a_migration_that_does_not_raise_the_ring_version():
    cluster = stopped_old_cluster()
    for number in cluster.nodes:
        state = ledger_of(cluster, number)
        store_ledger(cluster, number, replace(state, ring=ring_at_level(state.ring, FEATURE_LEVEL_MIN)))
    migrate_members(cluster)
    assert values_after_overwrites(cluster) == {b"old"}


def test_a_migrated_bucket_is_unavailable_until_a_majority_of_members_is_running():
    cluster = stopped_old_cluster(size=5)
    first, second, third = cluster.preference_list(KEYS[0])[0]
    boot_migrated(cluster, first, second)
    cluster.world.run(6_000)
    listing = cluster.call(lambda reply: cluster.nodes[first].keys(KeysRequest(b"b"), reply))
    for result in (cluster.put(first, KEYS[0], b"early"), cluster.get(first, KEYS[0]), listing):
        assert isinstance(result, Failure) and result.kind == "unavailable"
    assert "migration" in cluster.nodes[first].admin.readiness.unready_reason()
    migrate_members(cluster, third)
    assert cluster.values(first, KEYS[0]) == [b"old"]


@pytest.mark.parametrize("after_ms", range(94, 108))
def test_a_migration_resumes_after_its_node_is_killed(after_ms):
    """The members propose the new ring 100 ms after their start."""
    cluster = stopped_old_cluster()
    boot_migrated(cluster, 1, 2, 3)
    cluster.world.run(after_ms)
    stop_all(cluster)
    migrate_members(cluster, 1, 2)
    assert values_after_overwrites(cluster) == {b"new"}
    cluster.kill(1)
    migrate_members(cluster, 3)
    assert all(cluster.values(3, key) == [b"new"] for key in KEYS)


def test_a_lock_has_one_holder_across_the_migration():
    def acquire(node):
        return cluster.client(node).call("SET", "b:lock", node, "NX", "EX", 1_000)

    cluster = TransactionCluster()
    assert acquire(1) == b"OK"
    stop_at(cluster, 9)
    migrate_members(cluster)
    assert acquire(2) is None
    assert cluster.client(1).call("DEL", "b:lock") == 1 and acquire(2) == b"OK"
    cluster.apply_tails()
    cluster.kill(1)
    assert acquire(3) is None and cluster.client(3).call("GET", "b:lock") == b"2"


@pytest.mark.parametrize("holder", [1, 2, 3])
def test_an_undecided_proposal_does_not_replace_a_write_after_the_migration(holder):
    cluster, others = TransactionCluster(), [number for number in (1, 2, 3) if number != holder]
    cluster.client(1).call("SET", "b:x", 1)
    with undecided_at(cluster, holder):
        cluster.client(1).call("SET", "b:x", 100)
    migrate_members(cluster, *others)
    assert cluster.client(others[0]).call("INCR", "b:x") == 2
    cluster.apply_tails()
    cluster.kill(others[0])
    migrate_members(cluster, holder)
    assert cluster.client(holder).call("INCR", "b:x") == 3


@pytest.mark.parametrize(("step", "values"), [(Commit, [None, None]), (Apply, [b"1", b"1"])])
def test_a_transaction_interrupted_by_the_migration_stays_atomic(step, values):
    cluster = TransactionCluster()
    kept = cluster.stop_before(1, step)
    cluster.client(1).send_multi([("INCR", "b:x"), ("INCR", "b:y")])
    cluster.run_until(lambda: bool(kept))
    assert cluster.pending()
    stop_at(cluster, 9)
    migrate_members(cluster)
    cluster.world.run(5_000)
    assert cluster.client(2).call("MGET", "b:x", "b:y") == values


def test_the_migration_deletes_the_paxos_promises_of_single_keys():
    cluster, place = stopped_old_cluster(), (Space.META, b"promise key")
    cluster.engines[1].data[place] = b"ballot"
    migrate_members(cluster)
    assert place not in cluster.engines[1].data


def test_a_migration_sets_the_safer_defaults():
    cluster = TransactionCluster(undo=False)
    stop_at(cluster, 9)
    migrate_members(cluster)
    assert cluster.nodes[1].view.metadata.buckets.defaults.undo == 3600
