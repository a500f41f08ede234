"""Transactions and batches."""

import pytest

from quorate.base.keyspace import bucket_name, slot_of_name
from quorate.base.limits import SLOTS
from quorate.data.tables.idempotency import Attempt
from quorate.node.consistent.transactions import one_round
from quorate.values.transactions.traces import ACROSS_BUCKETS, WRITTEN
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, item
from tests.unit.api.dynamodb.requests import increment_entry


def test_a_cancelled_transaction_names_each_reason_and_changes_nothing(cluster: TableCluster) -> None:
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="text", n="a"))
    entries = [
        increment_entry("a", 1),
        increment_entry("b", 1, ConditionExpression="attribute_exists(n)"),
        increment_entry("text", 1),
    ]
    with pytest.raises(Refused, match="TransactionCanceled") as refused:
        cluster.ask("TransactWriteItems", TransactItems=entries)
    codes = [reason["Code"] for reason in refused.value.document["CancellationReasons"]]
    assert codes == ["None", "ConditionalCheckFailed", "ValidationError"]
    with pytest.raises(Refused, match="multiple operations"):
        cluster.ask("TransactWriteItems", TransactItems=[increment_entry("a", 1), increment_entry("a", 1)])
    assert cluster.items() == [item(pk="text", n="a")]


def test_a_client_token_applies_a_transaction_once_at_any_node_for_ten_minutes(cluster: TableCluster) -> None:
    cluster.create()
    request = {"TransactItems": [increment_entry("a", 1), increment_entry("b", 2)], "ClientRequestToken": "t"}
    replies = [cluster.send("TransactWriteItems", request, node) for node in (1, 2, 3)]
    cluster.until(lambda: all(replies))
    assert [reply.status for (reply,) in replies] == [200] * 3
    gets = [{"Get": {"TableName": TABLE, "Key": item(pk=key), "ProjectionExpression": "n"}} for key in "bca"]
    assert cluster.ask("TransactGetItems", TransactItems=gets)["Responses"] == [
        {"Item": item(n=2)},
        {},
        {"Item": item(n=1)},
    ]
    other = {**request, "TransactItems": [increment_entry("a", 5)]}
    with pytest.raises(Refused, match="IdempotentParameterMismatch"):
        cluster.ask("TransactWriteItems", **other)
    cluster.wait(hours=0.2)
    cluster.ask("TransactWriteItems", **other)
    assert cluster.ask("GetItem", Key=item(pk="a"))["Item"]["n"] == {"N": "6"}


def test_stored_items_count_towards_the_size_limit_of_a_transaction() -> None:
    cluster = TableCluster(1)
    cluster.create()
    for number in range(11):
        cluster.ask("PutItem", Item=item(pk=str(number), body="x" * 390 * 1024))
    entries = [increment_entry(str(number), 1) for number in range(11)]
    with pytest.raises(Refused, match="4 MB"):
        cluster.ask("TransactWriteItems", TransactItems=entries)
    cluster.ask("TransactWriteItems", TransactItems=[*entries[1:], increment_entry("small", 1)])
    assert sorted(one["n"]["N"] for one in cluster.items(ProjectionExpression="n") if one) == ["1"] * 11
    deletes = [{"Delete": {"TableName": TABLE, "Key": entry["Update"]["Key"]}} for entry in entries]
    cluster.ask("TransactWriteItems", TransactItems=deletes)
    assert len(cluster.items(ProjectionExpression="pk")) == 1


def test_a_batch_is_validated_before_any_of_its_items_is_written(cluster: TableCluster) -> None:
    cluster.create()
    for bad in (item(pk=1), item(pk="a")):
        with pytest.raises(Refused, match=r"^ValidationException"):
            cluster.ask(
                "BatchWriteItem", RequestItems={TABLE: [{"PutRequest": {"Item": one}} for one in (item(pk="a"), bad)]}
            )
    assert cluster.items() == []


def test_a_batch_returns_an_item_as_unprocessed_if_most_of_its_replicas_are_down() -> None:
    cluster = TableCluster(5)
    cluster.create()
    keys = [item(pk=str(number)) for number in range(25)]
    partition = slot_of_name(b"dynamodb.things:table") * cluster.ring.partitions // SLOTS
    replicas = cluster.nodes[1].view.bucket(b"dynamodb.things").placements[partition].read_replicas
    node, down = replicas[0], [number for number in cluster.nodes if number not in replicas]
    for number in down:
        cluster.kill(number)
    reply = cluster.ask("BatchWriteItem", node, RequestItems={TABLE: [{"PutRequest": {"Item": key}} for key in keys]})
    left = [entry["PutRequest"]["Item"] for entry in reply["UnprocessedItems"][TABLE]]
    read = cluster.ask("BatchGetItem", node, RequestItems={TABLE: {"Keys": keys}})
    assert read["UnprocessedKeys"][TABLE]["Keys"] == left
    assert read["Responses"][TABLE] == [key for key in keys if key not in left] != []


def test_a_repeated_transaction_is_billed_as_a_read_of_its_items(shared: TableCluster) -> None:
    shared.ask("PutItem", Item=item(pk="large", text="x" * 9_000))
    request = {
        "TransactItems": [increment_entry("large", 1)],
        "ClientRequestToken": "billed",
        "ReturnConsumedCapacity": "TOTAL",
    }
    assert shared.ask("TransactWriteItems", **request)["ConsumedCapacity"][0]["WriteCapacityUnits"] == 18
    assert shared.ask("TransactWriteItems", **request)["ConsumedCapacity"][0]["ReadCapacityUnits"] == 6


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.extended)])
@pytest.mark.parametrize("verb", ["Put", "Delete", "Update"])
def test_a_token_does_not_make_a_table_share_its_transactions(size: int, verb: str) -> None:
    """Three nodes commit in one log entry, and five need intents."""

    def transact(*tables: str) -> None:
        entries = []
        for number, table in enumerate(tables * 3):
            key = item(pk=str(number))
            cluster.ask("PutItem", TableName=table, Item=key | item(n=0))
            update = increment_entry(str(number), 1)["Update"]
            entries.append(
                {verb: {"Put": {"Item": key}, "Delete": {"Key": key}}.get(verb, update) | {"TableName": table}}
            )
        cluster.ask("TransactWriteItems", TransactItems=entries, ClientRequestToken="".join(tables))

    def traced(flag: int) -> set[bytes]:
        notes = [node.storage.consensus_records.traced.traces().buckets for node in cluster.nodes.values()]
        return {bucket_name(name) for note in notes for name, trace in note.items() if trace & flag} - {b"dynamodb"}

    cluster = TableCluster(size)
    for table in ("alone", "left", "right"):
        cluster.create(TableName=table)
    transact("alone")
    transact("left", "right")
    cluster.world.run(1_000)
    assert traced(WRITTEN) - traced(ACROSS_BUCKETS) == {b"dynamodb.alone"}
    assert traced(ACROSS_BUCKETS) == {b"dynamodb.left", b"dynamodb.right"}


@pytest.mark.parametrize("needs_intents", [False, True])
def test_an_update_record_or_a_token_does_not_make_one_write_a_transaction(
    needs_intents: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_traced() -> bool:
        cluster.world.run(1_000)
        notes = [node.storage.consensus_records.traced.traces().buckets for node in cluster.nodes.values()]
        return any(name.startswith(b"dynamodb.") for note in notes for name in note)

    if needs_intents:
        monkeypatch.setattr(one_round, "_fits_one_step", lambda request: False)
        monkeypatch.setattr(one_round, "_may_take_steps", lambda request, primary: False)
    cluster = TableCluster(3)
    cluster.create()
    update = increment_entry("a", 1)["Update"]
    replies = [cluster.send("UpdateItem", update, node, attempt=Attempt(f"id{node}", False)) for node in (1, 2, 3)]
    cluster.until(lambda: all(replies))
    cluster.ask("TransactWriteItems", TransactItems=[increment_entry("a", 1)], ClientRequestToken="one")
    assert cluster.items() == [item(pk="a", n=4)]
    assert not is_traced()
    cluster.ask("TransactWriteItems", TransactItems=[increment_entry("a", 1), increment_entry("b", 1)])
    assert is_traced()
