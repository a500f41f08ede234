"""Removing lost members never leaves half a transaction, unless the operator accepts that."""

import json
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.membership import NO_REMEDY, Leave, MembershipChange, Region, Remedy, Replace
from quorate.interface.store import Admin
from quorate.replica.consensus import traced_buckets
from quorate.values.consensus.records import pending_in
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.consensus_cluster import cut_off, kill_and_wait
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.transfers import (
    ACCEPT,
    EU,
    bank_cluster,
    buckets_named_in,
    execute,
    force_removal,
    read_balances,
    tear_transfer,
    transfer,
)

# --- `force` and `leave --stopped` name the buckets that could be affected.


@pytest.mark.extended
@pytest.mark.parametrize("arrives, left", [("b:x", [70, 100]), ("b:y", [100, 130])])
def test_force_refuses_to_keep_half_a_transaction_until_the_operator_accepts_it(arrives: str, left: list[int]) -> None:
    cluster = bank_cluster()
    tear_transfer(cluster, arrives=arrives)
    assert not any(pending_in(body or b"") for key in (b"x", b"y") for body in cluster.bodies(key))
    version = cluster.ring_now().version
    assert buckets_named_in(force_removal(cluster)) == ["b"]
    preview = cluster.call(lambda reply: cluster.nodes[2].admin.plans.preview_force(["n1", "n3", "n5"], reply))
    assert (preview.options, preview.delete_buckets) == (["delete_buckets", "accept_partial_transactions"], ["b"])
    assert cluster.ring_now().version == version
    assert isinstance(force_removal(cluster, remedy=ACCEPT), Admin)
    assert read_balances(cluster, "b:x", "b:y") == left


@pytest.mark.slow
def test_a_region_can_return_after_force_was_refused() -> None:
    cluster = bank_cluster()
    tear_transfer(cluster)
    assert buckets_named_in(force_removal(cluster)) == ["b"]
    cluster.come_back(*EU)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.slow
def test_force_can_delete_the_affected_bucket_and_a_backup_restores_it() -> None:
    cluster = bank_cluster()
    backup = [(b"b", key, cluster.bodies(key)[0] or b"") for key in (b"x", b"y")]
    tear_transfer(cluster)
    assert isinstance(force_removal(cluster, remedy=Remedy(("b",))), Admin)
    assert read_balances(cluster, "b:x", "b:y", "locks:a") == [None, None, 100]
    assert isinstance(cluster.call(lambda reply: cluster.nodes[2].admin.restore(backup, reply)), Admin)
    cluster.come_back(*EU)
    cluster.world.run(20_000)
    assert [execute(cluster, 2, "GET", key) for key in ("b:x", "b:y")] == [b"100", b"100"]


@pytest.mark.slow
@pytest.mark.parametrize("names", [("b", "carts"), ("b", ""), ("b", "a:b")])
def test_force_refuses_to_delete_a_bucket_that_cannot_have_transactions(names: tuple[str, ...]) -> None:
    cluster = bank_cluster()
    tear_transfer(cluster)
    version = cluster.ring_now().version
    assert force_removal(cluster, remedy=Remedy(names)).kind == "caller"
    assert cluster.ring_now().version == version


@pytest.mark.extended
def test_a_transaction_that_writes_only_one_key_does_not_block_force() -> None:
    cluster = bank_cluster()
    assert isinstance(session_of(cluster, 1).multi([("GET", "c:y"), ("INCRBY", "b:x", 1)]), list)
    cluster.world.run(2_000)
    kill_and_wait(cluster, EU)
    assert isinstance(force_removal(cluster), Admin)
    assert read_balances(cluster, "b:x") == [101]


@pytest.mark.slow
def test_force_names_a_surviving_bucket_that_shares_a_transaction_with_a_lost_one() -> None:
    cluster = bank_cluster()
    set_bucket(cluster, b"c", regions="us")
    set_bucket(cluster, b"b", regions="eu")
    cluster.until_steady()
    transfer(cluster, "c:y")
    kill_and_wait(cluster, EU)
    assert buckets_named_in(force_removal(cluster)) == ["c"]


@pytest.mark.slow
def test_force_is_refused_if_former_replicas_may_hold_half_of_a_transaction() -> None:
    """Former replicas drop their copies one by one after a move, so the credit could remain without the debit."""
    cluster = bank_cluster()
    set_bucket(cluster, b"b", regions="us")
    cluster.until_steady()
    transfer(cluster)
    set_bucket(cluster, b"b", regions="eu")
    cluster.run_until(lambda: cluster.ring_now().transition is None, "it has moved", step_ms=1)
    kill_and_wait(cluster, EU)
    assert buckets_named_in(force_removal(cluster)) == ["b"]
    assert isinstance(force_removal(cluster, remedy=Remedy(("b",))), Admin)
    assert read_balances(cluster, "b:x", "b:y") == [None, None]


@pytest.mark.slow
def test_force_ignores_transactions_in_a_bucket_that_loses_no_replica() -> None:
    cluster = bank_cluster()
    set_bucket(cluster, b"b", regions="us")
    cluster.until_steady()
    transfer(cluster)
    kill_and_wait(cluster, EU)
    assert isinstance(force_removal(cluster), Admin)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.extended
def test_force_requires_every_affected_bucket_to_be_deleted() -> None:
    cluster = bank_cluster()
    transfer(cluster, "c:y")
    kill_and_wait(cluster, EU)
    assert buckets_named_in(force_removal(cluster)) == ["b", "c"]
    assert buckets_named_in(force_removal(cluster, remedy=Remedy(("b",)))) == ["c"]
    assert cluster.nodes[2].view.bucket_epochs.changed == 0


@pytest.mark.extended
def test_force_is_refused_if_most_replicas_are_lost_and_accepted_if_only_a_minority_is() -> None:
    cluster = bank_cluster(3, ("",))
    tear_transfer(cluster, (1, 3))
    assert buckets_named_in(force_removal(cluster, (1, 3))) == ["b"]
    cluster.come_back(1)
    assert isinstance(force_removal(cluster, (3,)), Admin)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.extended
def test_a_member_with_a_new_disk_counts_as_lost_until_it_has_bootstrapped() -> None:
    cluster = bank_cluster(3, ("",), anti_entropy=True)
    transfer(cluster)
    cluster.kill(3)
    cluster.wipe(1)
    cluster.join(1)
    cluster.world.run(3_000)
    refusal = force_removal(cluster, (3,))
    assert buckets_named_in(refusal) == ["b"] and "n1: not filled" in refusal.message


@pytest.mark.slow
@pytest.mark.parametrize("remedy, left", [(ACCEPT, [70, 100]), (Remedy(("b",)), [None, None])])
def test_removing_a_stopped_region_is_refused_if_it_could_leave_half_a_transaction(
    remedy: Remedy, left: list[int | None]
) -> None:
    cluster, eu = bank_cluster(9, ("eu", "us", "ap")), (1, 4, 7)
    tear_transfer(cluster, eu)
    leave = Leave(Region("eu"), stopped=True)
    assert "'b'" in cluster.plan(2, leave)["blocked"][0]
    assert buckets_named_in(cluster.commit(2, leave)) == ["b"]
    leave = Leave(Region("eu"), stopped=True, remedy=remedy)
    assert not cluster.plan(2, leave)["blocked"]
    cluster.begin(2, leave)
    assert read_balances(cluster, "b:x", "b:y") == left


@pytest.mark.extended
def test_replacing_a_stopped_member_is_refused_if_it_could_split_a_transaction() -> None:
    cluster = bank_cluster(3, ("",))
    set_bucket(cluster, b"b", n="1")
    cluster.until_steady()
    assert execute(cluster, 1, "MSET", *[word for index in range(20) for word in (f"b:{index}", 1)]) == b"OK"
    kill_and_wait(cluster, (3,))
    cluster.wait_to_join(4)
    assert buckets_named_in(cluster.commit(2, Replace("n3", by="n4", stopped=True))) == ["b"]


@pytest.mark.parametrize("damaged", [False, True])
def test_force_still_refuses_a_bucket_with_past_transactions_after_deletes_and_a_restart(damaged: bool) -> None:
    cluster = bank_cluster(3, ("",))
    transfer(cluster)
    assert execute(cluster, 1, "DEL", "b:x") == execute(cluster, 1, "DEL", "b:y") == 1
    kill_and_wait(cluster, (1, 2, 3))
    if damaged:
        cluster.engines[2].data[Space.META, traced_buckets.TRACES_KEY] = b"damaged"
    cluster.come_back(2)
    assert buckets_named_in(force_removal(cluster, (1, 3))) == (["b", "c", "locks"] if damaged else ["b"])


@pytest.mark.extended
def test_past_transactions_do_not_block_force_once_their_bucket_is_deleted() -> None:
    cluster = bank_cluster()
    transfer(cluster)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.delete_buckets([b"b"], reply)), Admin)
    kill_and_wait(cluster, EU)
    assert isinstance(force_removal(cluster), Admin)


@pytest.mark.extended
def test_restored_transaction_records_block_force_in_their_new_bucket() -> None:
    cluster = bank_cluster()
    transfer(cluster)
    set_bucket(cluster, b"copy", conflicts="none")
    cluster.until_steady()
    backup = [(b"copy", key, cluster.bodies(key)[0] or b"") for key in (b"x", b"y")]
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.restore(backup, reply)), Admin)
    cluster.world.run(500)
    kill_and_wait(cluster, EU)
    assert buckets_named_in(force_removal(cluster)) == ["b", "copy"]


@pytest.mark.extended
def test_force_suspects_all_buckets_if_a_remaining_member_is_silent() -> None:
    cluster = bank_cluster()
    kill_and_wait(cluster, (*EU, 4))
    refusal = force_removal(cluster)
    assert buckets_named_in(refusal) == ["b", "c", "locks"] and "n4: not answering" in refusal.message


@pytest.mark.extended
@pytest.mark.sources
def test_force_suspects_all_buckets_if_too_many_have_had_transactions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(traced_buckets, "TRACED_BUCKETS_MAX", 1)
    cluster = bank_cluster()
    set_bucket(cluster, DEFAULTS, conflicts="none")
    cluster.until_steady()
    transfer(cluster, "other:y")
    kill_and_wait(cluster, EU)
    refusal = force_removal(cluster)
    assert buckets_named_in(refusal) == ["b", "c", "locks"] and "buckets with the defaults" in refusal.message
    preview = cluster.call(lambda reply: cluster.nodes[2].admin.plans.preview_force(["n1", "n3", "n5"], reply))
    assert preview.options == ["accept_partial_transactions"]


@pytest.mark.slow
def test_kv_force_and_kv_plan_validate_and_apply_the_option_to_delete_affected_buckets() -> None:
    cluster = bank_cluster()
    tear_transfer(cluster)
    force = ("KV.FORCE", '["n1", "n3", "n5"]')
    assert "half-applied" in str(execute(cluster, 2, *force, "RUNNING"))
    assert "unknown field" in str(execute(cluster, 2, *force, "REMEDY", '{"accept": true}'))
    assert "declared stopped" in str(
        execute(cluster, 2, "KV.PLAN", '{"kind": "leave", "node": "n1", "remedy": {"delete_buckets": ["b"]}}')
    )
    remedy = ("REMEDY", '{"delete_buckets": ["b"]}')
    preview = json.loads(execute(cluster, 2, *force, "PREVIEW", *remedy))
    assert preview["blocked"] == [] and "deleted in bucket 'b'" in str(preview["warnings"])
    assert json.loads(execute(cluster, 2, *force, *remedy))["forced"]
    assert read_balances(cluster, "b:x") == [None]


def test_members_with_new_disks_count_as_lost_until_they_vote_again() -> None:
    """The new disks are filled from the only remaining replica, which has half a transfer."""
    cluster = bank_cluster(3, ("",))
    tear_transfer(cluster, (1, 3))
    cluster.anti_entropy = True
    for number in (1, 3):
        cluster.wipe(number)
    cluster.come_back(1, 3)
    cluster.run_until(lambda: not any(node.bootstrap.partitions for node in cluster.nodes.values()), "they are filled")
    kill_and_wait(cluster, (3,))
    refusal = force_removal(cluster, (3,))
    assert buckets_named_in(refusal) == ["b"] and "n1: not filled" in refusal.message


@pytest.mark.parametrize("clean", [False, True])
def test_a_restart_of_a_remaining_member_does_not_block_force(clean: bool) -> None:
    cluster = bank_cluster(3, ("",), anti_entropy=True)
    transfer(cluster)
    kill_and_wait(cluster, (3,))
    if clean:
        cluster.nodes[1].stop()
    cluster.kill(1)
    cluster.come_back(1)
    assert isinstance(force_removal(cluster, (3,)), Admin)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


# --- A member that returns after it was forced out does not hand over the buckets that have transactions.


def after_force(lost: Sequence[int] = EU, **more: object) -> MembershipCluster:
    """Return a cluster after the members in `lost` were forced out. Only they hold the last transfer, a write to
    `locks` and a write to an always-writable bucket."""
    cluster = bank_cluster(anti_entropy=True, **more)
    cut_off(cluster, lost)
    transfer(cluster)
    assert execute(cluster, 1, "SET", "locks:a", 7) == execute(cluster, 1, "SET", "carts:a", 8) == b"OK"
    kill_and_wait(cluster, lost)
    cluster.heal()
    assert isinstance(force_removal(cluster, lost, remedy=NO_REMEDY), Admin)
    return cluster


def until_ended(cluster: MembershipCluster, numbers: Sequence[int]) -> None:
    cluster.run_until(lambda: set(numbers) <= set(cluster.ended), "they end", 120_000)
    cluster.ended.clear()


def buckets_on(cluster: MembershipCluster, number: int) -> set[bytes]:
    return {split_storage_key(key)[1] for key in cluster.held(number)}


@pytest.mark.extended
@pytest.mark.parametrize("lost, more", [(EU, {}), ((1, 3), {"size": 3, "regions": ("",)})])
def test_a_returning_member_withholds_buckets_with_transactions_and_hands_over_the_others(
    lost: Sequence[int], more: dict
) -> None:
    cluster = after_force(lost=lost, **more)
    cluster.until_steady()
    if more:
        cluster.call(lambda reply: cluster.nodes[2].admin.set_bucket(DEFAULTS, {"n": "1"}, reply))
        cluster.until_steady()
    assert execute(cluster, 2, "INCRBY", "b:x", 0) == 100
    cluster.come_back(*lost)
    until_ended(cluster, lost)
    assert read_balances(cluster, "b:x", "b:y", "locks:a", "carts:a") == [100, 100, 7, 8]
    for number in lost:
        assert buckets_on(cluster, number) == cluster.nodes[number].storage.withheld.buckets == {b"b"}


@pytest.mark.slow
def test_a_removed_member_hands_over_its_transactions_once_the_operator_accepts_partial_ones() -> None:
    cluster = after_force()
    cluster.until_steady()
    for _ in range(2):
        cluster.come_back(*EU)
        until_ended(cluster, EU)
        assert read_balances(cluster, "b:x", "b:y") == [100, 100]
    cluster.options = replace(cluster.options, accept_partial_transactions=True)
    cluster.come_back(*EU)
    until_ended(cluster, EU)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]
    assert not any(cluster.held(number) or cluster.nodes[number].storage.withheld.buckets for number in EU)


@pytest.mark.slow
def test_a_returning_member_serves_no_data_during_the_plan_that_removes_it() -> None:
    cluster = after_force()
    cluster.muted.add(6)
    cluster.come_back(*EU)
    cluster.world.run(15_000)
    assert cluster.nodes[1].view.is_member and cluster.nodes[1].ring().stopped
    for node in (1, 2):
        execute(cluster, node, "GET", "b:y")
        execute(cluster, node, "INCRBY", "b:y", 0)
    cluster.muted.clear()
    until_ended(cluster, EU)
    assert read_balances(cluster, "b:x", "b:y", "locks:a", "carts:a") == [100, 100, 7, 8]


@pytest.mark.slow
def test_a_returning_member_does_not_withhold_a_bucket_that_force_deleted() -> None:
    cluster = bank_cluster()
    tear_transfer(cluster)
    assert isinstance(force_removal(cluster, remedy=Remedy(("b",))), Admin)
    cluster.until_steady()
    cluster.come_back(*EU)
    until_ended(cluster, EU)
    assert not any(cluster.nodes[number].storage.withheld.buckets for number in EU)


@pytest.mark.slow
@pytest.mark.parametrize("change", [Leave("n1"), Leave(Region("eu"))])
def test_a_member_that_leaves_cleanly_hands_over_its_buckets_with_transactions(change: MembershipChange) -> None:
    cluster = bank_cluster(8)
    transfer(cluster)
    cluster.begin(2, change)
    until_ended(cluster, [1])
    assert not cluster.held(1) and not cluster.nodes[1].storage.withheld.buckets
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]
