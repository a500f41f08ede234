"""Nodes copy their stores at different moments, while transactions run."""

import pytest

from quorate.base.keyspace import split_storage_key
from quorate.base.limits import BACKUP_PAUSE_LEASE_MS
from quorate.base.ports import Space
from quorate.dynamo.versions.record import decode_record
from quorate.interface.backups.merged_records import StoredRecord, merged_records
from quorate.storage.envelope import unpack
from quorate.values.plain.results import get_result
from quorate.values.step_types import Apply, Commit
from quorate.values.transactions.intents import resolve_for_restore
from tests.support.clusters.transaction_cluster import TRANSFER, TransactionCluster


def back_up_records(cluster: TransactionCluster, node: int) -> list[StoredRecord]:
    cluster.call(cluster.nodes[node].consensus.backup_pause.seal)
    stored = cluster.engines[node].data.items()
    return sorted((key, unpack(key, value)[2]) for (space, key), value in stored if space == Space.DATA)


def restored_balances(copies: list[list[StoredRecord]]) -> list[int]:
    bodies = {split_storage_key(key)[1:]: body for key, body in merged_records(copies)}
    records = [decode_record(resolve_for_restore(name[1], bodies[name], bodies.get)) for name in sorted(bodies)]
    return [int(one.value) for record in records for one in get_result(record, 0, 0).siblings]


def pause_transactions(cluster: TransactionCluster, nodes: list[int]) -> None:
    for node in nodes:
        cluster.call(cluster.nodes[node].consensus.backup_pause.drain)
    for node in nodes:
        cluster.nodes[node].consensus.backup_pause.freeze()


@pytest.mark.parametrize(("step", "expected"), [(Commit, []), (Apply, [-3, 3])])
def test_a_restore_applies_an_interrupted_transaction_only_if_it_committed(step: int, expected: list[int]) -> None:
    cluster = TransactionCluster()
    cluster.interrupt(1, step)
    assert restored_balances([back_up_records(cluster, node) for node in (2, 3)]) == expected


@pytest.mark.parametrize("delay_ms", range(0, 14, 2))
def test_no_transaction_changes_a_replica_during_the_backup_pause(delay_ms: int) -> None:
    """The coordinator is not paused, as if the backup could not reach it."""
    cluster = TransactionCluster()
    client = cluster.client(1)
    client.send_multi(TRANSFER)
    cluster.world.run(delay_ms)
    pause_transactions(cluster, [2, 3])
    before = [back_up_records(cluster, node) for node in (2, 3)]
    cluster.world.run(300)
    assert restored_balances([back_up_records(cluster, node) for node in (2, 3)]) == restored_balances(before)
    assert sum(restored_balances(before)) == 0


def test_transactions_wait_for_the_backup_pause_and_other_writes_do_not() -> None:
    cluster = TransactionCluster()
    pause_transactions(cluster, [1, 2, 3])
    waiting = cluster.client(1)
    waiting.send_multi(TRANSFER)
    assert cluster.client(2).call("RPUSH", "b:list", 1) == 1
    cluster.world.run(1_000)
    assert not waiting.has_reply()
    for node in cluster.nodes.values():
        node.consensus.backup_pause.end()
    assert waiting.reply() == [-3, 3]


def test_a_backup_pause_ends_if_it_is_not_renewed() -> None:
    cluster = TransactionCluster()
    pause_transactions(cluster, [1, 2, 3])
    cluster.world.run(BACKUP_PAUSE_LEASE_MS + 1)
    assert cluster.client(1).multi(TRANSFER) == [-3, 3]


def test_transactions_stay_paused_until_the_last_of_two_backups_ends() -> None:
    cluster = TransactionCluster()
    node = cluster.nodes[1]
    pause_transactions(cluster, [1])
    pause_transactions(cluster, [1])
    node.consensus.backup_pause.end()
    assert node.consensus.backup_pause.holds and node.storage.consensus_records.frozen
    node.consensus.backup_pause.end()
    assert not node.consensus.backup_pause.holds and not node.storage.consensus_records.frozen
