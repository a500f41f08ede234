"""A transaction first reads its node's local copies. That saves round trips, and never changes a result."""

from collections import Counter
from typing import Any

import pytest

from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.versions.record_types import Context
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from quorate.replica.consensus.messages import Accept, Prepare
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.requests import PutRequest, TransactionStep
from quorate.values.step_types import Check
from quorate.values.transactions import intents
from quorate.values.transactions.protocol import ABORTED
from quorate.values.versions.contexts import context_of
from tests.support.clusters.transaction_cluster import TRANSFER, TransactionCluster
from tests.support.protocols.fake_store import FakeClock

pytestmark = pytest.mark.cheap_cases


def appended_log_entries(cluster):
    """The entries with writes that the leader has sent to one follower."""
    accepts = [message for _, target, message in cluster.sent if target == 2 and isinstance(message, Accept)]
    return [entry for message in accepts for entry in message.entries if entry.records]


def test_repeating_a_transaction_on_two_keys_takes_three_log_entries_and_no_read() -> None:
    cluster = TransactionCluster()
    cluster.use_intents(1)
    client = cluster.client(1)
    client.multi(TRANSFER)
    cluster.world.run(100)
    cluster.sent.clear()
    assert client.multi(TRANSFER) == [-6, 6]
    cluster.world.run(100)
    sent = Counter(type(message) for _, _, message in cluster.sent)
    assert (sent[Read], sent[Prepare], len(appended_log_entries(cluster))) == (0, 0, 3)
    cluster.world.run(FORGET_AFTER_MS + 1_000)
    assert not cluster.pending()


def test_each_repeated_transaction_syncs_twice_and_leaves_one_commit_record() -> None:
    cluster = TransactionCluster()
    cluster.use_intents(1)
    client = cluster.client(1)
    client.multi(TRANSFER)
    cluster.world.run(100)
    cluster.sent.clear()
    for _ in range(5):
        client.multi(TRANSFER)
        cluster.world.run(100)
    synced = Counter(entry.needs_sync for entry in appended_log_entries(cluster))
    assert synced == {True: 5 * 2, False: 5}
    assert [len(pending.commit_records) for pending in cluster.pending()] == [1, 1, 1]


@pytest.mark.parametrize("command", ["LLEN", "LPOP"])
def test_only_a_transaction_that_pops_stores_a_completion_record(command: str) -> None:
    cluster = TransactionCluster()
    cluster.use_intents(1)
    client = cluster.client(1)
    client.call("RPUSH", "b:jobs", "job")
    cluster.sent.clear()
    client.multi([*TRANSFER, (command, "b:jobs")])
    cluster.world.run(100)
    records = [
        decode_consensus_record(body) for entry in appended_log_entries(cluster) for body in entry.records.values()
    ]
    committed = [record for record in records if record.pending is not None and record.pending.commit_records]
    results = [one for record in committed for sender in record.senders for one in sender.results if one.attempt]
    assert committed and bool(results) == (command == "LPOP")


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        (TRANSFER, [7, 23]),
        ([("GET", "b:x"), ("GET", "c:y")], [b"10", b"20"]),
        ([("GET", "b:x"), ("STRLEN", "b:x")], [b"10", 2]),
        ([("GET", "b:x"), ("SETNX", "b:gone", 1)], [b"10", 1]),
        ([("EVAL", "return redis.call('GET', redis.call('GET', KEYS[1]))", 1, "b:pointer")], [b"20"]),
    ],
)
@pytest.mark.parametrize("watches", [False, True])
def test_a_transaction_never_returns_an_outdated_local_copy(
    commands: list[Any], replies: list[Any], watches: bool
) -> None:
    cluster = TransactionCluster()
    keys = {"b:x": 10, "c:y": 20, "b:pointer": "c:y"}
    writer = cluster.client(2)
    for key in [*keys, "b:gone"]:
        writer.call("SET", key, "old")
    cluster.world.run(10)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    for key, value in keys.items():
        writer.call("SET", key, value)
    writer.call("DEL", "b:gone")
    cluster.heal(introduced=True)
    client = cluster.client(1)
    assert cluster.nodes[1].transactions().read_speculatively((b"b", b"x")).siblings[0].value == b"old"
    if watches:
        client.call("WATCH", "b:x")
    assert client.multi(commands) == replies


@pytest.mark.parametrize(("expected", "is_written"), [({7: 1}, False), ({7: 129}, True), ({7: 65, 8: 1}, True)])
def test_a_failed_version_check_rules_out_a_later_match(expected: dict[int, int], is_written: bool) -> None:
    def value_of(base: Any, actor: int) -> ConsensusValue:
        return ConsensusValue(lambda record: (actor, context_of(record).time + 1), FakeClock(), b"\0\0\1bx", base, 0)

    before = value_of(None, 7)
    for _ in range(2):
        before.apply(PutRequest(b"b", b"x", b"value"))
    assert before.record.clock == {7: 65}
    value = value_of(before.record, 9)
    verdict = intents.apply(value, TransactionStep(b"b", b"x", Check(1), context=Context(expected)))
    assert verdict.outcomes == (ABORTED,) and value.changed == is_written
