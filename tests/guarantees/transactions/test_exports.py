"""An export of a `conflicts=none` bucket has every transaction whole or not at all."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner, Result

from quorate.base.limits import BACKUP_PAUSE_LEASE_MS
from quorate.base.read_only import Cause
from quorate.cli.import_export import bulk_client, exporter
from quorate.cli.import_export.commands import export_command
from quorate.client.wire.protocol import Command
from quorate.interface.membership import Join
from quorate.interface.snapshots import (
    PIN,
    RESUME,
    SNAPSHOT_LEASE_MS,
    SNAPSHOT_ROWS_MAX,
    SNAPSHOTS_MAX,
    SNAPSHOTS_PER_BUCKET_MAX,
)
from quorate.interface.store import Admin
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from quorate.node.consistent.transactions.messages import SnapshotStep
from quorate.values.step_types import Apply, Commit
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.resp_session import Session
from tests.unit.compat.old_cluster import migrate_members, undecided_at

# --- The snapshots that an export reads.


ACCOUNT_KEYS = [f"b:{number}" for number in range(24)]


def open_snapshot(cluster: TransactionCluster, node: int, bucket: str = "b") -> int:
    """Open a snapshot, and retry as `quorate export` does."""
    for _ in range(100):
        number = cluster.client(node).call("KV.SNAPSHOT", bucket, "OPEN")
        if isinstance(number, int):
            return number
        cluster.world.run(100)
    raise AssertionError(number)


def read_snapshot_pages(cluster: TransactionCluster, node: int, number: int, bucket: str = "b") -> Iterator[list[Any]]:
    cursor = b""
    while True:
        reply = cluster.client(node).call("KV.SNAPSHOT", bucket, "READ", number, cursor)
        assert isinstance(reply, list), reply
        cursor, rows = reply
        yield rows
        if not cursor:
            return


def read_snapshot_values(
    cluster: TransactionCluster, node: int, number: int = 0, bucket: str = "b"
) -> dict[bytes, bytes]:
    number = number or open_snapshot(cluster, node, bucket)
    rows = [row for page in read_snapshot_pages(cluster, node, number, bucket) for row in page]
    assert cluster.client(node).call("KV.SNAPSHOT", bucket, "CLOSE", number) == b"OK"
    assert len({key for key, _ in rows}) == len(rows)
    return {key: found[0][0] for key, found in rows}


def cluster_with_accounts(size: int = 3, **more: Any) -> TransactionCluster:
    cluster = TransactionCluster(size, **more)
    assert cluster.client(1).call("MSET", "b:x", 100, "b:y", 100, "c:y", 100) == b"OK"
    cluster.world.run(FORGET_AFTER_MS + 1_000)
    return cluster


class Bank:
    """Clients that transfer money between accounts continuously. One client keeps renaming its account instead."""

    def __init__(self, cluster: TransactionCluster, nodes: list[int], seed: int) -> None:
        self._cluster = cluster
        self._random = Random(seed)
        self._rename_count = 0
        self.commit_count = 0
        self.errors: list[bytes] = []
        words = [word for name in [*ACCOUNT_KEYS, "b:moving0"] for word in (name, 100)]
        assert cluster.client(nodes[0]).call("MSET", *words) == b"OK"
        for place, node in enumerate([*nodes, *nodes]):
            self._send(cluster.client(node), place == 0)

    def _send(self, client: ClusterClient, moves: bool) -> None:
        if moves:
            self._rename_count += 1
            client.send(["RENAME", f"b:moving{self._rename_count - 1}", f"b:moving{self._rename_count}"])
        else:
            source, target = self._random.sample(ACCOUNT_KEYS, 2)
            client.send_multi([("DECRBY", source, 7), ("INCRBY", target, 7)])
        self._wait(client, moves)

    def _wait(self, client: ClusterClient, moves: bool) -> None:
        if not client.has_reply():
            self._cluster.world.at(self._random.uniform(0.5, 4), lambda: self._wait(client, moves))
            return
        reply = client.reply()
        if reply == b"OK" or isinstance(reply, list):
            self.commit_count += 1
        else:
            self.errors.append(reply)
        self._send(client, moves)


@pytest.mark.parametrize("size, slow", [(3, 0), (3, 3), (5, 2)])
@pytest.mark.extended
def test_exported_balances_add_up_during_continuous_transfers_and_no_transfer_fails(size: int, slow: int) -> None:
    cluster = TransactionCluster(size)
    cluster.delay_ms[slow] = 6
    bank, seen = Bank(cluster, [1, 2, 3], size + slow), []
    for turn in range(6):
        cluster.world.run(30)
        seen.append(read_snapshot_values(cluster, 1 + turn % size))
        assert sum(map(int, seen[-1].values())) == 2_500 and len(seen[-1]) == 25
    assert seen[0] != seen[-1] and bank.commit_count > 20 and not bank.errors


@pytest.mark.slow
def test_exported_balances_add_up_even_if_one_member_takes_its_snapshot_late() -> None:
    cluster = TransactionCluster(5)
    transmit, bank = cluster.transmit, Bank(cluster, [1, 2, 3], 1)

    def late(one: int, other: int, message: Any) -> None:
        if other == 4 and isinstance(message, SnapshotStep) and message.stage == PIN:
            cluster.world.at(100, lambda: transmit(one, other, message))
        else:
            transmit(one, other, message)

    cluster.transmit = late
    assert {sum(map(int, read_snapshot_values(cluster, 1).values())) for _ in range(3)} == {2_500} and not bank.errors


def test_exported_balances_add_up_while_a_member_joins() -> None:
    cluster = TransactionCluster()
    for key in ACCOUNT_KEYS:
        cluster.client(1).call("SET", key, 100)
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    taken = []
    while cluster.ring_now().transition is not None:
        taken.append(open_snapshot(cluster, 2))
        cluster.client(3).multi([("DECRBY", ACCOUNT_KEYS[len(taken)], 7), ("INCRBY", ACCOUNT_KEYS[0], 7)])
        cluster.world.run(700)
    cluster.world.run(5_000)
    assert len(taken) > 1 and {sum(map(int, read_snapshot_values(cluster, 2, one).values())) for one in taken} == {
        2_400
    }


@pytest.mark.parametrize("action, moved", [(Commit, 0), (Apply, 3)])
def test_an_export_resolves_an_abandoned_transaction_that_spans_two_buckets(action: int, moved: int) -> None:
    """The primary key, which records the transaction's outcome, is not in the exported bucket."""
    cluster = cluster_with_accounts()
    cluster.interrupt(1, action)
    number = open_snapshot(cluster, 2, "c")
    assert any(pending.intent for pending in cluster.pending())
    cluster.world.run(25_000)
    assert read_snapshot_values(cluster, 2, number, "c") == {b"y": b"%d" % (100 + moved)}


@pytest.mark.extended
def test_an_export_applies_a_committed_intent_to_a_paged_collection() -> None:
    cluster = cluster_with_accounts()
    cluster.client(1).call("SADD", "b:paged", *range(3_000))
    cluster.interrupt(1, Apply, [("SET", "b:a", 1), ("SREM", "b:paged", 7)])
    found = read_snapshot_values(cluster, 2)
    assert any(pending.intent for pending in cluster.pending())
    assert found[b"a"] == b"1" and found[b"paged"] == cluster.client(2).call("KV.GET", "b:paged")[1][0][0]
    assert len(json.loads(found[b"paged"])) == 2_999


def test_an_export_includes_all_writes_of_a_transaction_that_is_half_applied_at_the_snapshot() -> None:
    cluster = cluster_with_accounts()
    kept = cluster.stop_before(1, Apply)
    cluster.client(1).send_multi([("DECRBY", "b:x", 3), ("INCRBY", "b:y", 3)])
    cluster.run_until(lambda: bool(kept))
    client = cluster.client(2)
    client.send(["KV.SNAPSHOT", "b", "OPEN"])
    cluster.run_until(lambda: all(node.storage.consensus_records.frozen for node in cluster.nodes.values()))
    assert read_snapshot_values(cluster, 2, client.reply()) == {b"x": b"97", b"y": b"103"}
    assert not any(node.consensus.backup_pause.holds for node in cluster.nodes.values())


def test_an_export_keeps_a_transaction_whole_if_its_only_committed_replica_dies() -> None:
    cluster = cluster_with_accounts()
    kept = cluster.stop_before(1, Commit)
    cluster.client(1).send_multi([("DECRBY", "b:x", 3), ("INCRBY", "b:y", 3)])
    cluster.run_until(lambda: bool(kept))
    alone, node = 1, 2
    with undecided_at(cluster, alone):
        cluster.stop_before(1, Apply)
        kept[0]()
        cluster.world.run(5)
    migrate_members(cluster)
    number = open_snapshot(cluster, node)
    before = {key: found[0][0] for page in read_snapshot_pages(cluster, node, number) for key, found in page}
    cluster.kill(alone)
    assert read_snapshot_values(cluster, node, number) == before == {b"x": b"97", b"y": b"103"}


def test_an_export_snapshot_is_refused_if_one_member_could_not_pause_its_transactions() -> None:
    cluster = cluster_with_accounts()
    cluster.cut(1, 3)
    cluster.delay_ms[1] = 20
    client = cluster.client(1)
    client.send(["KV.SNAPSHOT", "b", "OPEN"])
    cluster.run_until(lambda: cluster.nodes[2].consensus.backup_pause.holds)
    cluster.client(3).send_multi([("DECRBY", "b:x", 3), ("INCRBY", "b:y", 3)])
    assert "could not be paused" in str(client.reply())
    cluster.world.run(1_000)
    assert read_snapshot_values(cluster, 2) == {b"x": b"97", b"y": b"103"}


def test_an_export_snapshot_needs_a_majority_and_works_only_for_its_own_bucket() -> None:
    cluster = cluster_with_accounts()
    number = open_snapshot(cluster, 1)
    assert "no such snapshot" in str(cluster.client(1).call("KV.SNAPSHOT", "c", "READ", number))
    cluster.kill(2)
    assert read_snapshot_values(cluster, 1) == {b"x": b"100", b"y": b"100"}
    cluster.kill(3)
    cluster.world.run(100)
    for words in (["READ", number], ["OPEN"]):
        assert "too few replicas" in str(cluster.client(1).call("KV.SNAPSHOT", "b", *words))


def test_a_wiped_replica_does_not_count_towards_an_export_quorum() -> None:
    cluster = cluster_with_accounts()
    cluster.wipe(2)
    cluster.kill(3)
    cluster.come_back(2)
    cluster.world.run(2_000)
    assert "too few replicas" in str(cluster.client(1).call("KV.SNAPSHOT", "b", "OPEN"))


def test_a_transaction_pause_ends_if_the_node_that_began_it_dies() -> None:
    cluster = cluster_with_accounts()
    cluster.client(1).send(["KV.SNAPSHOT", "b", "OPEN"])
    cluster.run_until(lambda: cluster.nodes[2].consensus.backup_pause.holds)
    cluster.kill(1)
    cluster.run_until(lambda: not any(cluster.nodes[number].consensus.backup_pause.holds for number in (2, 3)))
    assert isinstance(cluster.client(2).multi([("DECRBY", "b:x", 3), ("INCRBY", "b:y", 3)]), list)


@pytest.mark.extended
def test_export_snapshots_are_limited_in_number_and_expire_when_unread() -> None:
    cluster = cluster_with_accounts()
    read, *others = [open_snapshot(cluster, 1 + place % 2, "bc"[place % 2]) for place in range(SNAPSHOTS_MAX)]
    cluster.world.run(1_000)
    assert "too many" in str(cluster.client(3).call("KV.SNAPSHOT", "d", "OPEN"))
    for _ in range(3):
        next(read_snapshot_pages(cluster, 1, read))
        cluster.world.run(SNAPSHOT_LEASE_MS / 2)
    assert "no such snapshot" in str(cluster.client(2).call("KV.SNAPSHOT", "c", "READ", others[0]))
    assert read_snapshot_values(cluster, 3) == read_snapshot_values(cluster, 1, read)


@pytest.mark.slow
def test_exported_values_equal_those_of_a_get_at_the_snapshot() -> None:
    cluster = TransactionCluster(5)
    client = cluster.client(1)
    many = [f"b:{{tag}}{number}" for number in range(SNAPSHOT_ROWS_MAX + 1)]
    for key in many:
        client.call("SET", key, 1)
    client.call("SADD", "b:paged", *range(3_000))
    client.call("HSET", "b:hash", "field", 1)
    client.call("INCR", "b:counter")
    client.call("SET", "b:lives", 1, "PX", 5_000)
    client.call("SET", "b:expired", 1, "PX", 1)
    client.call("DEL", many.pop())
    names = ["b:paged", "b:hash", "b:counter", "b:lives", many[0]]
    expected = {name[2:].encode(): client.call("KV.GET", name)[1][0] for name in names}
    numbers = {node: open_snapshot(cluster, node) for node in cluster.nodes}
    client.call("SREM", "b:paged", *range(2_000))
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.delete_buckets([b"b"], reply)), Admin)
    cluster.world.run(10_000)
    for node, number in numbers.items():
        found = dict([row for page in read_snapshot_pages(cluster, node, number) for row in page])
        assert len(found) == len(many) + 4
        assert {key: found[key] for key in expected} == {key: [[*one[:2], one[3]]] for key, one in expected.items()}
    part = cluster.client(2).call("KV.SNAPSHOT", "b", "PART", numbers[2], "paged", "")
    assert len(json.loads(part[0])) == part[3] == 3_000


def test_an_export_does_not_keep_transactions_paused_for_a_backup_that_has_died() -> None:
    cluster = cluster_with_accounts()
    for node in cluster.nodes.values():
        cluster.call(node.consensus.backup_pause.drain)
        node.consensus.backup_pause.freeze()
    for _ in range(2):
        open_snapshot(cluster, 1)
        cluster.world.run(BACKUP_PAUSE_LEASE_MS * 0.6)
    assert all(
        node.consensus.backup_pause.lapsed and not node.consensus.backup_pause.holds for node in cluster.nodes.values()
    )


def test_transactions_stay_paused_for_an_export_when_a_concurrent_backup_ends() -> None:
    cluster = cluster_with_accounts()
    client, pause = cluster.client(1), cluster.nodes[2].consensus.backup_pause
    client.send(["KV.SNAPSHOT", "b", "OPEN"])
    cluster.run_until(lambda: pause.holds)
    pause.end()
    assert pause.holds and isinstance(client.reply(), int)


@pytest.mark.slow
def test_a_client_cannot_keep_transactions_paused_by_opening_snapshots_on_every_node() -> None:
    cluster = cluster_with_accounts(7)
    cluster.delay_ms.update(dict.fromkeys(cluster.nodes, 10))
    taken, paused_ms = list[int](), 0

    def ask(node: int, client: ClusterClient, is_first: bool = False) -> None:
        if client.has_reply() and isinstance(number := client.reply(), int):
            taken.append(number)
            cluster.client(node).send(["KV.SNAPSHOT", "b", "CLOSE", number])
        if is_first or client.has_reply():
            client.send(["KV.SNAPSHOT", "b", "OPEN"])
        cluster.world.at(7, lambda: ask(node, client))

    for node in cluster.nodes:
        cluster.world.at(25 * node, partial(ask, node, cluster.client(node), True))
    for _ in range(4_000):
        cluster.world.run(1)
        paused_ms += cluster.nodes[1].consensus.backup_pause.holds
    assert paused_ms < 1_000 and len(taken) > 3


def test_exports_of_one_bucket_leave_snapshot_slots_for_other_buckets() -> None:
    cluster = cluster_with_accounts()
    for place in range(SNAPSHOTS_PER_BUCKET_MAX):
        open_snapshot(cluster, 1 + place % 2)
    cluster.world.run(1_000)
    assert "too many" in str(cluster.client(3).call("KV.SNAPSHOT", "b", "OPEN"))
    assert read_snapshot_values(cluster, 3, bucket="c") == {b"y": b"100"}


def test_a_node_with_a_full_disk_releases_old_snapshots_and_still_serves_new_exports() -> None:
    cluster = cluster_with_accounts()
    number = open_snapshot(cluster, 1)
    for engine in cluster.engines.values():
        engine.free = 0.001
    cluster.run_until(lambda: all(node.read_only_mode.has_cause(Cause.DISK_FULL) for node in cluster.nodes.values()))
    later = open_snapshot(cluster, 2)
    cluster.world.run(BACKUP_PAUSE_LEASE_MS)
    assert "too few replicas" in str(cluster.client(1).call("KV.SNAPSHOT", "b", "READ", number))
    assert read_snapshot_values(cluster, 2, later) == {b"x": b"100", b"y": b"100"}


def test_a_key_whose_ttl_is_extended_after_the_snapshot_is_exported() -> None:
    cluster = cluster_with_accounts()
    transmit, client = cluster.transmit, cluster.client(1)

    def late(one: int, other: int, message: Any) -> None:
        if other == 3 and isinstance(message, SnapshotStep) and message.stage == RESUME:
            cluster.world.at(400, lambda: transmit(one, other, message))
        else:
            transmit(one, other, message)

    cluster.transmit = late
    assert cluster.client(2).call("PEXPIRE", "b:x", 200) == 1
    client.send(["KV.SNAPSHOT", "b", "OPEN"])
    cluster.world.run(100)
    assert cluster.client(2).call("PERSIST", "b:x") == 1
    assert read_snapshot_values(cluster, 1, client.reply()).keys() == {b"x", b"y"}


def test_all_exported_parts_of_a_collection_come_from_one_version_even_if_a_replica_dies() -> None:
    cluster = cluster_with_accounts()
    cluster.client(1).call("SADD", "b:set", "old")
    cluster.world.run(2_000)
    alone, node = 1, 2
    with undecided_at(cluster, alone):
        cluster.client(1).call("SADD", "b:set", "new")
    migrate_members(cluster)
    part = ["KV.SNAPSHOT", "b", "PART", open_snapshot(cluster, node), "set", ""]
    first = cluster.client(node).call(*part)
    cluster.kill(alone)
    assert first[3] == 2 and cluster.client(node).call(*part) == first


# --- The `quorate export` command.


def export_during_transfers(monkeypatch: pytest.MonkeyPatch, properties: dict[str, str], *arguments: str) -> Result:
    """Run `quorate export`, and commit a transfer before each of its requests."""
    cluster = TransactionCluster()
    cluster.client(1).call("MSET", "b:x", 100, "b:y", 100)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", properties, reply))
    cluster.run_until(cluster.steady)
    session = Session(server=cluster.server(1))

    def transfer() -> None:
        cluster.client(2).multi([("DECRBY", "b:x", 1), ("INCRBY", "b:y", 1)])

    class Calls:
        timeout_ms = 1_000.0

        async def start(self) -> None: ...

        async def close(self) -> None: ...

        def member_addresses(self) -> list[str]:
            return []

        async def execute(self, asked: Command, bucket: bytes, timeout_ms: float | None) -> Any:
            transfer()
            session.connection.data_received(asked.payload(self.timeout_ms, cluster.world.now_ms))
            cluster.world.run(50)
            (reply,) = session.replies()
            return reply

    class Link:
        def command(self, *words: Any) -> Any:
            transfer()
            return cluster.client(1).call(*words)

        def close(self) -> None: ...

    monkeypatch.setattr(bulk_client, "AsyncCalls", lambda *_, **__: Calls())
    monkeypatch.setattr(exporter, "Link", lambda *_: Link())
    return CliRunner().invoke(export_command, ["b", *arguments])


def parse_balances(lines: str) -> list[int]:
    return [int(json.loads(line)["value"]) for line in lines.splitlines()]


def test_an_export_during_transfers_has_balances_that_add_up_both_on_stdout_and_in_a_file(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    result = export_during_transfers(monkeypatch, {"conflicts": "none"})
    assert (sum(parse_balances(result.stdout)), result.stderr) == (200, "exported 2 keys\n")
    to_file = export_during_transfers(monkeypatch, {"conflicts": "none"}, str(tmp_path / "b.jsonl"), "--json")
    assert (json.loads(to_file.stdout), to_file.stderr) == ({"bucket": "b", "keys": 2}, "")
    assert (tmp_path / "b.jsonl").read_text() == result.stdout


def test_an_export_that_accepts_partial_transactions_takes_no_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    commands, command = [], exporter.SnapshotExport._command
    monkeypatch.setattr(
        exporter.SnapshotExport, "_command", lambda *words: commands.append(words[1]) or command(*words)
    )
    result = export_during_transfers(monkeypatch, {"conflicts": "none"}, "--accept-partial-transactions")
    assert result.exit_code == 0 and len(parse_balances(result.stdout)) == 2 and "KV.SNAPSHOT" not in commands
    export_during_transfers(monkeypatch, {"conflicts": "none"})
    assert "KV.SNAPSHOT" in commands


@pytest.mark.parametrize("properties", [{"conflicts": "lww"}, {"read_only": "true"}])
def test_an_export_also_works_for_last_write_wins_and_read_only_buckets(
    monkeypatch: pytest.MonkeyPatch, properties: dict[str, str]
) -> None:
    assert export_during_transfers(monkeypatch, properties).stderr == "exported 2 keys\n"
