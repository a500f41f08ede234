"""Nodes that lose their disks together refuse the keys that may hold half a transaction, until an operator decides."""

import logging
from collections.abc import Sequence
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, canonical_name, slot_of_name
from quorate.base.ports import Space
from quorate.cli.inspection.problems import problems_of
from quorate.cli.recovery.restore_checks import mark_as_transactional
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.membership import Join, Leave
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.store import Admin
from quorate.net.messages import PeerMessage
from quorate.node.admin.buckets.bucket_changes import CONVERSION_WAIT_MS, PLAN_WAIT_MS
from quorate.node.admin.buckets.epoch_changes import BucketEpochStep
from quorate.node.node import Node
from quorate.replica.consensus.emptied_note import EMPTIED_KEY
from quorate.replica.consensus.traced_buckets import TRACES_KEY
from quorate.replica.tombstones.messages import HoldsTreesAsk
from tests.support.clusters import small_cluster
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.consensus_cluster import kill_and_wait
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.partial_replies import typed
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

SETTLED_MS = 12_000


def restart_with_empty_disks(cluster: MembershipCluster, numbers: Sequence[int], pause_ms: float = 0) -> None:
    cluster.anti_entropy = True
    for number in numbers:
        cluster.wipe(number)
    for number in numbers:
        cluster.come_back(number)
        cluster.world.run(pause_ms)


def restart(cluster: MembershipCluster, numbers: Sequence[int]) -> None:
    for number in numbers:
        cluster.kill(number)
    cluster.come_back(*numbers)


def nodes_marked_as_emptied(cluster: MembershipCluster) -> list[int]:
    return [number for number, engine in cluster.engines.items() if (Space.META, EMPTIED_KEY) in engine.data]


def nodes_that_warn(cluster: MembershipCluster) -> list[int]:
    return [
        number
        for number in cluster.running()
        if cluster.nodes[number].admin.inspection.report().document["partial_transactions"]
    ]


def read(cluster: MembershipCluster, key: str, node: int = 2) -> Any:
    """Return the key's value, or "refused"."""
    reply = execute(cluster, node, "GET", key)
    return reply if reply is None else int(reply) if isinstance(reply, bytes) else "refused"


def until_filled(cluster: MembershipCluster, *unreadable: str) -> None:
    """Run until the emptied nodes are filled and can vote. The `unreadable` keys must be refused throughout."""

    def filled() -> bool:
        assert [read(cluster, key) for key in unreadable] == ["refused"] * len(unreadable)
        nodes = [cluster.nodes[number] for number in cluster.running()]
        return not any(node.bootstrap.partitions or node.router.abstention.has_forgotten_votes() for node in nodes)

    cluster.run_until(filled, "they are filled", 60_000, 100)


def cluster_with_emptied_region(
    order: Sequence[int] = EU, pause_ms: float = 0, cluster: MembershipCluster | None = None
) -> MembershipCluster:
    cluster = cluster or bank_cluster()
    tear_transfer(cluster)
    restart_with_empty_disks(cluster, order, pause_ms)
    until_filled(cluster, "b:x", "b:y")
    return cluster


def key_on(cluster: MembershipCluster, bucket: str, replicas: set[int], without: Sequence[int] = ()) -> str:
    view = cluster.nodes[1].view
    for index in count():
        partition = view.ring.partition_of_slot(slot_of_name(canonical_name(bucket.encode(), b"k%d" % index)))
        write_replicas = set(view.bucket(bucket.encode()).placements[partition].write_replicas)
        if replicas <= write_replicas and write_replicas.isdisjoint(without):
            return f"{bucket}:k{index}"
        assert index < 1_000
    raise AssertionError


def five_nodes_after_transfer() -> MembershipCluster:
    cluster = bank_cluster(5, ("",), anti_entropy=True)
    transfer(cluster)
    return cluster


def five_nodes_with_half_transfer(target: str = "b") -> tuple[MembershipCluster, str]:
    """Return five nodes of which only n1 and n3 hold a transfer's credit, and the key that was credited."""
    cluster = bank_cluster(5, ("",))
    return cluster, leave_credit_on_two_nodes(
        cluster, key_on(cluster, "b", set(), without=[1]), key_on(cluster, target, {1, 3})
    )


def leave_credit_on_two_nodes(cluster: MembershipCluster, debited: str, credited: str, missed_too: bytes = b"") -> str:
    assert isinstance(session_of(cluster, 1).multi([("DECRBY", debited, 30), ("INCRBY", credited, 30)]), list)
    cluster.world.run(2_000)
    name = credited.partition(":")[2].encode()
    for number, engine in cluster.engines.items():
        if number not in (1, 3) and (missed := [key for key in engine.data if key[1].endswith(name)]):
            cluster.nodes[number].stop()
            cluster.kill(number)
            for key in [*missed, (Space.META, missed_too)]:
                engine.data.pop(key, None)
            cluster.come_back(number)
    return credited


@pytest.mark.extended
@pytest.mark.parametrize("order, pause_ms", [(EU, 0), (EU[::-1], 4_000)])
def test_a_region_that_lost_all_disks_refuses_only_the_bucket_with_transactions(
    order: Sequence[int], pause_ms: float, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.ERROR):
        cluster = cluster_with_emptied_region(order, pause_ms)
    cluster.world.run(SETTLED_MS)
    assert [read(cluster, key) for key in ("b:x", "b:y", "locks:a")] == ["refused", "refused", 100]
    assert execute(cluster, 1, "SET", "carts:a", 1) == b"OK"
    assert nodes_marked_as_emptied(cluster) == nodes_that_warn(cluster) == list(EU)
    status = cluster.call(cluster.nodes[2].admin.inspection.status).document
    (line,) = [line for line in problems_of(typed(ClusterDocument, status)) if "half-applied" in line]
    assert "bucket 'b'," in line and "n1, n3, n5" in line and line in caplog.text


@pytest.mark.extended
@pytest.mark.parametrize("order, pause_ms", [((1, 3), 0), ((1, 3), 6_000), ((3, 1), 6_000)])
@pytest.mark.parametrize("target", ["b", "c"])
def test_losing_two_of_five_disks_blocks_only_the_keys_stored_on_both(
    order: Sequence[int], pause_ms: float, target: str
) -> None:
    cluster, credited = five_nodes_with_half_transfer(target)
    restart_with_empty_disks(cluster, order, pause_ms)
    until_filled(cluster, credited)
    cluster.world.run(SETTLED_MS)
    assert read(cluster, credited) == "refused" and nodes_that_warn(cluster) == [1, 3]
    assert read(cluster, key_on(cluster, "b", set(), without=[1])) == -30


def test_lost_disks_are_detected_even_if_the_cluster_file_claims_a_new_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, credited = five_nodes_with_half_transfer()
    monkeypatch.setattr(small_cluster, "Node", lambda ports, **more: Node(ports, **{**more, "new_cluster": True}))
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster, credited)
    assert nodes_that_warn(cluster) == [1, 3]


@pytest.mark.slow
@pytest.mark.parametrize("restarted, away", [((1,), ()), (EU, ()), (EU, (2, 4, 6)), ((1, 3), (5,))])
def test_keys_blocked_by_lost_disks_stay_blocked_after_a_restart(restarted: Sequence[int], away: Sequence[int]) -> None:
    cluster = cluster_with_emptied_region()
    kill_and_wait(cluster, away)
    restart(cluster, restarted)
    for _ in range(20):
        assert read(cluster, "b:y", node=1) == "refused"
        cluster.world.run(300)
    assert nodes_marked_as_emptied(cluster) == list(EU)


@pytest.mark.slow
def test_a_bucket_blocked_by_lost_disks_can_be_deleted_and_then_restored_from_a_backup() -> None:
    cluster = bank_cluster()
    backup = [(b"b", key, cluster.bodies(key)[0] or b"") for key in (b"x", b"y")]
    cluster_with_emptied_region(cluster=cluster)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[2].admin.delete_buckets([b"b"], reply)), Admin)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[2].admin.restore(backup, reply)), Admin)
    transfer(cluster)
    assert read_balances(cluster, "b:x", "b:y", "locks:a") == [70, 130, 100]
    assert nodes_marked_as_emptied(cluster) == nodes_that_warn(cluster) == []


def change_bucket_epoch(
    cluster: MembershipCluster, name: BucketEpochStep, bucket: bytes = b"b", staged: int = 0
) -> Any:
    return cluster.call(lambda reply: cluster.nodes[2].admin.epochs.take(bucket, name, staged, reply))


def replace_keys(cluster: MembershipCluster, bucket: bytes = b"b") -> None:
    assert isinstance(
        change_bucket_epoch(cluster, "swap", bucket, change_bucket_epoch(cluster, "stage", bucket).document["staged"]),
        Admin,
    )


def accept_partial_transactions(cluster: MembershipCluster, numbers: Sequence[int]) -> None:
    options, cluster.options = cluster.options, replace(cluster.options, accept_partial_transactions=True)
    restart(cluster, numbers)
    cluster.run_until(lambda: not nodes_marked_as_emptied(cluster), "they drop their notes")
    cluster.options = options


def cluster_with_blocked_key() -> tuple[MembershipCluster, str]:
    cluster, credited = five_nodes_with_half_transfer()
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster, credited)
    cluster.world.run(3_000)
    return cluster, credited


@pytest.mark.slow
@pytest.mark.parametrize("bucket", [b"b", ALL_BUCKETS])
def test_a_bucket_that_was_replaced_after_a_disk_loss_cannot_be_rolled_back(bucket: bytes) -> None:
    cluster, credited = cluster_with_blocked_key()
    replace_keys(cluster, bucket)
    restart(cluster, (1, 3))
    cluster.world.run(SETTLED_MS)
    for name in (bucket, b"b"):
        refusal = change_bucket_epoch(cluster, "rollback", name)
        assert "b" in buckets_named_in(refusal) and "quorate bucket prune" in refusal.message
    assert read(cluster, credited) is None and nodes_that_warn(cluster) == [1, 3]
    assert not cluster.nodes[1].storage.emptied.affects_live_keys, "backups are complete again"
    assert isinstance(change_bucket_epoch(cluster, "prune", bucket), Admin)
    cluster.world.run(200)
    assert nodes_marked_as_emptied(cluster) == nodes_that_warn(cluster) == []


@pytest.mark.slow
def test_rolling_back_to_data_from_before_a_disk_loss_blocks_its_keys_again() -> None:
    cluster, credited = cluster_with_blocked_key()
    replace_keys(cluster)
    cluster.world.run(SETTLED_MS)
    for number in (1, 3):
        cluster.kill(number)
    cluster.world.run(SETTLED_MS)
    change = cluster.nodes[2].admin.epochs.take
    assert isinstance(cluster.call(lambda reply: change(b"b", "rollback", 0, reply, True)), Admin)
    cluster.come_back(1, 3)
    cluster.world.run(SETTLED_MS)
    assert read(cluster, credited) == "refused"


@pytest.mark.slow
def test_accepting_partial_transactions_allows_a_rollback_after_a_disk_loss() -> None:
    cluster, _ = cluster_with_blocked_key()
    replace_keys(cluster)
    accept_partial_transactions(cluster, (1, 3))
    cluster.world.run(3_000)
    assert isinstance(change_bucket_epoch(cluster, "rollback"), Admin)
    assert read(cluster, key_on(cluster, "b", set(), without=[1])) == -30


@pytest.mark.slow
def test_other_buckets_stay_available_when_lost_disks_block_one_bucket() -> None:
    cluster, _ = cluster_with_blocked_key()
    replace_keys(cluster, b"c")
    assert isinstance(change_bucket_epoch(cluster, "rollback", b"c"), Admin)
    shared = key_on(cluster, "locks", {1, 3})
    assert execute(cluster, 2, "MSET", shared, 1, "locks:other", 1) == b"OK"
    cluster.world.run(SETTLED_MS)
    assert read(cluster, shared) == 1


def change_bucket(cluster: MembershipCluster, bucket: bytes, node: int = 2, **changes: str) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(bucket, changes, reply))


@pytest.mark.slow
def test_changing_n_or_conflicts_is_refused_for_a_bucket_that_lost_disks_have_blocked() -> None:
    cluster, credited = cluster_with_blocked_key()
    for node in (1, 2):
        for changes in ({"n": "5"}, {"n": "1"}, {"conflicts": "lww"}):
            assert "b" in buckets_named_in(change_bucket(cluster, b"b", node, **changes))
    assert "b" in buckets_named_in(change_bucket(cluster, DEFAULTS, n="5"))
    cluster.reply_limit_ms = int(PLAN_WAIT_MS + CONVERSION_WAIT_MS)
    free = [(b"b", {"ttl": "60"}), (b"carts", {"n": "5"}), (b"new", {"conflicts": "none"}), (b"locks", {"n": "5"})]
    for bucket, changes in free:
        assert isinstance(change_bucket(cluster, bucket, **changes), Admin)
        cluster.until_steady()
    assert read(cluster, credited) == "refused"
    accept_partial_transactions(cluster, (1, 3))
    cluster.world.run(3_000)
    assert isinstance(change_bucket(cluster, b"b", n="5"), Admin)


@pytest.mark.slow
@pytest.mark.parametrize("joins", [False, True])
def test_a_running_plan_waits_for_the_operator_after_disks_are_lost(joins: bool) -> None:
    cluster, credited = five_nodes_with_half_transfer()
    if joins:
        kill_and_wait(cluster, (1, 3))
        cluster.wait_to_join(6)
        cluster.begin(2, Join("n6"))
    else:
        changes: list[Any] = []
        cluster.nodes[2].admin.set_bucket(b"b", {"n": "5"}, changes.append)  # It is refused once they are known dead.
        kill_and_wait(cluster, (1, 3))
        cluster.run_until(lambda: bool(changes), "the change is answered")
        assert "becomes" in changes[0].document
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster, credited)
    cluster.world.run(SETTLED_MS)
    assert read(cluster, credited) == "refused"
    assert (
        "n1, n3 started with empty disks"
        in cluster.call(cluster.nodes[2].admin.progress.transfers).document["waiting"][0]
    )
    assert isinstance(
        cluster.call(lambda reply: cluster.nodes[2].admin.delete_buckets([b"b", b"c", b"locks"], reply)), Admin
    )
    assert read_balances(cluster, credited) == [None] and not nodes_marked_as_emptied(cluster)


@pytest.mark.slow
def test_one_lost_disk_does_not_block_a_plan() -> None:
    cluster = five_nodes_after_transfer()
    restart_with_empty_disks(cluster, [1])
    cluster.run_until(lambda: cluster.nodes[1].serves, "n1 serves")
    assert isinstance(change_bucket(cluster, b"b", n="5"), Admin)
    until_released(cluster)
    cluster.until_steady()
    restart_with_empty_disks(cluster, [3])
    cluster.wait_to_join(6)
    cluster.begin(2, Join("n6"))
    assert read_balances(cluster, "b:x", "b:y") == [70, 130] and not nodes_that_warn(cluster)


@pytest.mark.slow
def test_keys_from_an_old_backup_are_assumed_to_have_had_transactions() -> None:
    old, cluster = bank_cluster(5, ("",)), bank_cluster(5, ("",), anti_entropy=True)
    assert execute(old, 1, "SET", "b:x", 70) == execute(old, 1, "SET", "b:y", 130) == b"OK"
    old.world.run(100)
    backup = [(b"b", key, mark_as_transactional(max(filter(None, old.bodies(key))))) for key in (b"x", b"y")]
    assert isinstance(cluster.call(lambda reply: cluster.nodes[2].admin.delete_buckets([b"b"], reply)), Admin)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[2].admin.restore(backup, reply)), Admin)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster, key_on(cluster, "b", {1, 3}))
    assert nodes_that_warn(cluster) == [1, 3]


@pytest.mark.slow
@pytest.mark.parametrize("transaction", [True, False])
def test_keys_on_lost_disks_stay_blocked_while_a_member_of_another_region_is_down(
    transaction: bool,
) -> None:
    cluster = bank_cluster(7, ("eu",) * 6 + ("us",))
    for name, region in ((b"b", "eu"), (b"locks", "eu"), (b"c", "us")):
        set_bucket(cluster, name, regions=region)
        cluster.until_steady()
    credited = key_on(cluster, "b", {1, 3})
    if transaction:
        leave_credit_on_two_nodes(cluster, "c:y", credited, missed_too=TRACES_KEY)
    traced = [number for number, engine in cluster.engines.items() if (Space.META, TRACES_KEY) in engine.data]
    assert traced == ([1, 3, 7] if transaction else [])
    kill_and_wait(cluster, (7,))
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster, credited)
    cluster.world.run(SETTLED_MS)
    assert read(cluster, credited) == "refused"
    assert "Start or remove n7" in cluster.nodes[1].admin.inspection.report().document["partial_transactions"]
    cluster.come_back(7)
    cluster.world.run(SETTLED_MS)
    assert (read(cluster, credited), nodes_that_warn(cluster)) == (("refused", [1, 3]) if transaction else (None, []))


@pytest.mark.slow
def test_the_operator_can_unblock_keys_by_accepting_partial_transactions() -> None:
    cluster = cluster_with_emptied_region()
    accept_partial_transactions(cluster, EU)
    restart(cluster, EU)
    until_filled(cluster)
    assert read_balances(cluster, "b:x", "b:y") == [70, 100] and not nodes_that_warn(cluster)


@pytest.mark.extended
def test_membership_changes_after_lost_disks_need_the_operator_to_choose_a_remedy() -> None:
    cluster, credited = five_nodes_with_half_transfer()
    restart_with_empty_disks(cluster, (1, 3))
    until_filled(cluster)
    cluster.world.run(3_000)
    for node in (1, 2):
        refusal = cluster.commit(node, Leave("n3"))
        assert isinstance(refusal, Failure) and "empty disks" in refusal.message
    kill_and_wait(cluster, (3,))
    assert isinstance(force_removal(cluster, (3,)), Failure)
    assert isinstance(force_removal(cluster, (3,), ACCEPT), Admin)
    cluster.until_steady()
    cluster.run_until(lambda: not cluster.nodes[1].storage.emptied.version, "n1 drops its note")
    assert read(cluster, credited) is None


def until_released(cluster: MembershipCluster) -> None:
    """Run until the emptied nodes are filled. Check that none warns, and that no record of the disk loss remains."""

    def filled() -> bool:
        assert not nodes_that_warn(cluster)
        nodes = [cluster.nodes[number] for number in cluster.running()]
        return not any(node.bootstrap.partitions or node.router.abstention.has_forgotten_votes() for node in nodes)

    cluster.run_until(filled, "they are filled")
    cluster.world.run(200)
    assert not nodes_marked_as_emptied(cluster)


@pytest.mark.slow
def test_a_cluster_recovers_without_an_operator_if_its_disks_are_lost_one_at_a_time() -> None:
    cluster = five_nodes_after_transfer()
    for number in (1, 3, 2):
        restart_with_empty_disks(cluster, [number])
        assert nodes_marked_as_emptied(cluster) == [number]
        until_released(cluster)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.slow
def test_a_power_failure_does_not_count_as_a_lost_disk() -> None:
    cluster = five_nodes_after_transfer()
    cluster.kill(3)
    cluster.engines[3].lose_power()
    restart_with_empty_disks(cluster, [1])
    cluster.come_back(3)
    until_released(cluster)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.slow
@pytest.mark.parametrize("silent", [False, True])
def test_recovery_from_lost_disks_does_not_wait_for_a_member_of_another_region(silent: bool) -> None:
    cluster = bank_cluster(anti_entropy=True)
    transfer(cluster)
    restart_with_empty_disks(cluster, [1])
    cluster.run_until(lambda: cluster.nodes[1].serves, "n1 serves")
    restart(cluster, [1])
    cluster.muted.add(6) if silent else cluster.kill(6)
    cluster.run_until(lambda: not nodes_marked_as_emptied(cluster), "n1 drops its note")
    assert not nodes_that_warn(cluster)


@pytest.mark.slow
def test_a_cluster_without_transactions_recovers_from_two_lost_disks_without_an_operator() -> None:
    cluster = bank_cluster(5, ("",), anti_entropy=True)
    restart_with_empty_disks(cluster, (1, 3))
    assert nodes_marked_as_emptied(cluster) == [1, 3]
    until_released(cluster)
    assert read(cluster, key_on(cluster, "b", {1, 3})) is None


@pytest.mark.slow
def test_a_bucket_with_five_replicas_loses_no_data_if_two_lose_their_disks() -> None:
    cluster = five_nodes_after_transfer()
    for name in (b"b", b"c", b"locks"):
        set_bucket(cluster, name, n="5")
        cluster.until_steady()
    restart_with_empty_disks(cluster, (1, 3))
    until_released(cluster)
    assert read_balances(cluster, "b:x", "b:y") == [70, 130]


@pytest.mark.extended
def test_founders_and_new_nodes_are_not_marked_as_having_lost_their_disks() -> None:
    cluster = five_nodes_after_transfer()
    cluster.wait_to_join(6)
    cluster.begin(2, Join("n6"))
    cluster.run_until(lambda: 6 in cluster.nodes, "n6 starts")
    assert not any(node.storage.emptied.version for node in cluster.nodes.values())


@pytest.mark.slow
def test_refilling_lost_disks_from_former_replicas_does_not_unblock_a_bucket() -> None:
    """After a move, former replicas drop their keys one by one, so they can refill a new disk with half a
    transaction."""

    def confirm_no_trees(cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, HoldsTreesAsk):  # Confirmed trees would let both keys be dropped together.
            message = replace(message, entries=[])
        cluster.send_on_link(sender, target, message)

    cluster = bank_cluster(interceptor=confirm_no_trees)
    set_bucket(cluster, b"b", regions="us")
    cluster.until_steady()
    transfer(cluster)
    set_bucket(cluster, b"b", regions="eu")

    def kept() -> set[bytes]:
        keys = [key for number in (2, 4, 6) for space, key in cluster.engines[number].data if space == Space.DATA]
        return {key[4:] for key in keys if key[2:4] == b"\x01b"}

    cluster.run_until(lambda: len(kept()) < 2, "the former replicas drop a key", 60_000, 0.5)
    assert kept() == {b"y"}
    restart_with_empty_disks(cluster, EU)
    until_filled(cluster, "b:x", "b:y")
    cluster.world.run(SETTLED_MS)
    assert [read(cluster, key) for key in ("b:x", "b:y")] == ["refused", "refused"]
    assert "bucket 'b'" in cluster.nodes[1].admin.inspection.report().document[
        "partial_transactions"
    ] and nodes_that_warn(cluster) == list(EU)
    accept_partial_transactions(cluster, EU)
    until_filled(cluster)
    assert read_balances(cluster, "b:x", "b:y") == [None, 130], "the credit has returned without the debit"


@pytest.mark.slow
def test_a_bucket_without_transactions_recovers_from_losing_all_its_disks() -> None:
    cluster = bank_cluster()
    set_bucket(cluster, b"locks", regions="eu")
    cluster.until_steady()
    cluster.world.run(SETTLED_MS)
    restart_with_empty_disks(cluster, EU)
    until_filled(cluster)
    cluster.run_until(lambda: not nodes_marked_as_emptied(cluster), "they drop their notes")
    assert read(cluster, "locks:a") is None


@pytest.mark.slow
def test_a_bucket_stays_blocked_through_further_disk_losses() -> None:
    """Each new disk is filled from the others, so the debit outlives all disks that it was written to."""
    cluster, credited = five_nodes_with_half_transfer()
    for numbers in ([1, 3], [2], [4], [5]):
        restart_with_empty_disks(cluster, numbers)
        until_filled(cluster)
    restart(cluster, [1, 3])
    cluster.world.run(SETTLED_MS)
    assert read(cluster, credited) == "refused" and {1, 3} <= set(nodes_that_warn(cluster))
