"""Streams hold every change once and in order, also through failures."""

import random
from typing import Any

import pytest

from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.ports import Space
from quorate.data.tables import catalog, deleted_streams
from quorate.interface.membership import Join
from quorate.metadata.users import Account, User
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, index, item, values
from tests.unit.api.dynamodb.requests import BUCKET, increment_entry, stream_options


def replay_stream(records: list[Any]) -> dict[str, Any]:
    table: dict[str, Any] = {}
    for change in (record["dynamodb"] for record in records):
        key = change["Keys"]["pk"]["S"]
        assert table.pop(key, None) == change.get("OldImage"), "a change is missing, repeated or out of order"
        table |= {key: change["NewImage"]} if "NewImage" in change else {}
    return table


@pytest.mark.parametrize(
    ("view", "images"),
    [("KEYS_ONLY", []), ("NEW_IMAGE", ["New"]), ("OLD_IMAGE", ["Old"]), ("NEW_AND_OLD_IMAGES", ["New", "Old"])],
)
def test_a_stream_records_only_real_changes_in_the_chosen_view_type(view: str, images: list[str]) -> None:
    cluster = TableCluster(1)
    arn = cluster.create(**stream_options(view))["LatestStreamArn"]
    for number in (1, 1, 2):
        cluster.ask("PutItem", Item=item(pk="a", n=number))
    for _ in range(2):
        cluster.ask("DeleteItem", Key=item(pk="a"))
    records = cluster.records(arn)
    assert [record["eventName"] for record in records] == ["INSERT", "MODIFY", "REMOVE"]
    change = records[1]["dynamodb"]
    assert [name[:3] for name in change if name.endswith("Image")] == images
    assert cluster.records(arn, kind="AT_SEQUENCE_NUMBER", SequenceNumber=change["SequenceNumber"]) == records[1:]
    assert cluster.records(arn, kind="AFTER_SEQUENCE_NUMBER", SequenceNumber=change["SequenceNumber"]) == records[2:]
    assert cluster.records(arn, kind="LATEST") == []


def test_a_page_of_stream_records_stays_below_a_megabyte() -> None:
    cluster = TableCluster(1)
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    for number in range(3):
        cluster.ask("PutItem", Item=item(pk=str(number), v="x" * 390 * 1024))
    assert len(cluster.ask("GetRecords", ShardIterator=open_shard_iterator(cluster, arn))["Records"]) == 2
    assert len(cluster.records(arn)) == 3


def test_a_stream_stays_readable_for_a_day_after_its_table_is_deleted(cluster: TableCluster) -> None:
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    for number in range(7):
        cluster.ask("PutItem", Item=item(pk=str(number), v="x" * 7000))
    records, iterator = cluster.records(arn), open_shard_iterator(cluster, arn)
    cluster.ask("DeleteTable", 2)
    assert [one["StreamArn"] for one in cluster.ask("ListStreams")["Streams"]] == [arn]
    successor = cluster.create(**stream_options())["LatestStreamArn"]
    cluster.ask("PutItem", Item=item(pk="new"))
    assert (cluster.records(arn, node=3), list(replay_stream(cluster.records(successor)))) == (records, ["new"])
    page = cluster.ask("GetRecords", ShardIterator=iterator)
    assert page["Records"] == records
    assert cluster.ask("GetRecords", ShardIterator=page["NextShardIterator"]) == {"Records": []}
    assert cluster.ask("DescribeStream", StreamArn=arn)["StreamDescription"]["StreamStatus"] == "DISABLED"
    assert cluster.ask("ListStreams", TableName=None, Limit=1)["LastEvaluatedStreamArn"] == arn
    assert [one["StreamArn"] for one in cluster.ask("ListStreams", ExclusiveStartStreamArn=arn)["Streams"]] == [
        successor
    ]
    reader, stranger = Account("a", User(read=[BUCKET])), Account("b", User(read=["other"]))
    assert cluster.ask("GetRecords", account=reader, ShardIterator=iterator)["Records"] == records
    assert cluster.ask("ListStreams", account=stranger, TableName=None)["Streams"] == []
    with pytest.raises(Refused, match="AccessDenied"):
        cluster.ask("GetRecords", account=stranger, ShardIterator=iterator)
    cluster.wait(hours=25)
    with pytest.raises(Refused, match="ResourceNotFound"):
        cluster.records(arn)


@pytest.mark.extended
@pytest.mark.parametrize("shards", [1, 3])
def test_the_stream_of_a_deleted_table_has_exactly_the_acknowledged_writes(cluster: TableCluster, shards: int) -> None:
    units = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1000 * shards}
    arn = cluster.create(BillingMode="PROVISIONED", ProvisionedThroughput=units, **stream_options())["LatestStreamArn"]
    replies, pages = {}, []
    iterator = open_shard_iterator(cluster, arn) if shards == 1 else None
    for number in range(40):
        if number == 8:
            deleted = cluster.send("DeleteTable", {"TableName": TABLE})
        request = {"TransactItems": [increment_entry(f"{number}{half}", 1) for half in "ab"]}
        replies[number] = cluster.send("TransactWriteItems", request, 1 + number % 3)
        pages += [cluster.send("GetRecords", {"ShardIterator": iterator}, 2)] if iterator else []
        cluster.world.run(2)
    cluster.until(lambda: deleted and all(replies.values()) and all(pages))
    keys = set(replay_stream(cluster.records(arn)))
    outcomes = {(reply.status, f"{number}a" in keys, f"{number}b" in keys) for number, (reply,) in replies.items()}
    assert {(200, True, True), (400, False, False)} <= outcomes
    assert all(
        first == second == (status == 200) or (status == 500 and first == second) for status, first, second in outcomes
    )
    assert {page.status for (page,) in pages} <= {200}


@pytest.mark.slow
def test_the_stream_of_a_table_in_one_region_is_not_copied_to_another() -> None:
    cluster = TableCluster(6, regions=("eu", "us"))
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(BUCKET.encode(), {"regions": "eu"}, reply))
    cluster.until_steady()
    cluster.ask("PutItem", Item=item(pk="a"))
    assert len(cluster.records(arn)) == 1
    cluster.ask("DeleteTable")
    with pytest.raises(Refused, match="ResourceNotFound"):
        cluster.records(arn)


def test_background_maintenance_archives_the_long_stream_of_a_deleted_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog, "_COPY_MS", 0)
    monkeypatch.setattr(deleted_streams, "_PAGES_PER_STEP", 2)
    cluster = TableCluster(1)
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    for number in range(7):
        cluster.ask("PutItem", Item=item(pk=str(number), v="x" * 17_000))
    records = cluster.records(arn)
    cluster.ask("DeleteTable")
    assert cluster.ask("DescribeTable")["Table"]["TableStatus"] == "DELETING"
    assert cluster.records(arn) == records
    cluster.keep_up()
    assert (cluster.ask("ListTables")["TableNames"], cluster.records(arn)) == ([], records)


def test_reading_the_stream_of_a_deleted_table_needs_the_right_to_read_that_table() -> None:
    cluster = TableCluster(1)
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    cluster.ask("PutItem", Item=item(pk="a", v="secret"))
    cluster.ask("DeleteTable")
    other = Account("other", User(write=["dynamodb", "dynamodb.other*"]))
    holders = {
        bucket_name(split_storage_key(key)[1])
        for (space, key), stored in cluster.engines[1].data.items()
        if space == Space.DATA and b"secret" in stored
    }
    assert holders
    assert not any(map(other.reads, holders))
    with pytest.raises(Refused, match="AccessDenied"):
        cluster.ask("DescribeStream", account=other, StreamArn=arn)
    assert cluster.ask("DescribeStream", account=Account("reader", User(read=[BUCKET])), StreamArn=arn)


def open_shard_iterator(cluster: TableCluster, arn: str) -> str:
    (shard,) = cluster.ask("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
    place = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
    return str(cluster.ask("GetShardIterator", **place)["ShardIterator"])


@pytest.mark.extended
def test_stream_records_are_stored_in_pages_and_expire_after_a_day(cluster: TableCluster) -> None:
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    for day in ("old", "new"):
        cluster.wait(hours=20)
        puts = [{"PutRequest": {"Item": item(pk=f"{day}{number}", v="x" * 7000)}} for number in range(25)]
        assert cluster.ask("BatchWriteItem", RequestItems={TABLE: puts})["UnprocessedItems"] == {}
    records = cluster.records(arn)
    assert len(replay_stream(records)) == 50
    cluster.wait(hours=5)
    assert cluster.records(arn) == records[25:]
    with pytest.raises(Refused, match="TrimmedDataAccess"):
        cluster.records(arn, kind="AT_SEQUENCE_NUMBER", SequenceNumber=records[0]["dynamodb"]["SequenceNumber"])


def test_a_stream_has_all_writes_between_being_enabled_and_disabled(cluster: TableCluster) -> None:
    cluster.create()
    cluster.ask("PutItem", 2, Item=item(pk="before"))
    arn = cluster.ask("UpdateTable", **stream_options())["TableDescription"]["LatestStreamArn"]
    cluster.ask("PutItem", 2, Item=item(pk="during"))
    assert cluster.ask("DescribeTable")["Table"]["TableStatus"] == "ACTIVE"
    cluster.ask("UpdateTable", StreamSpecification={"StreamEnabled": False})
    cluster.world.run(2_000)
    cluster.ask("PutItem", 2, Item=item(pk="after"))
    assert list(replay_stream(cluster.records(arn))) == ["during"]
    cluster.wait(hours=1)
    closed = cluster.ask("DescribeStream", StreamArn=arn)["StreamDescription"]
    assert closed["StreamStatus"] == "DISABLED"
    place = {"StreamArn": arn, "ShardId": closed["Shards"][0]["ShardId"], "ShardIteratorType": "LATEST"}
    assert cluster.ask("GetRecords", **cluster.ask("GetShardIterator", **place)) == {"Records": []}


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.slow
def test_concurrent_transfers_keep_their_sum_and_the_stream_rebuilds_the_table(
    cluster: TableCluster, seed: int
) -> None:
    chance, replies = random.Random(seed), []
    throughput = {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1 + 1000 * (seed % 2)}}
    indexes = [index("by_n", "n") | throughput]
    more = {"BillingMode": "PROVISIONED", "GlobalSecondaryIndexes": indexes, **throughput, **stream_options()}
    arn = cluster.create({"pk": "S", "n": "N"}, **more)["LatestStreamArn"]
    newcomer = cluster.wait_to_join(4)
    faults = {
        8: lambda: cluster.kill(2),
        16: lambda: cluster.come_back(2),
        24: lambda: (cluster.cut(1, 2), cluster.cut(1, 3)),
        32: cluster.heal,
        40: lambda: (cluster.world.run(3_000), cluster.begin(3, Join(newcomer.name))),
    }
    for number in range(56):
        source, target = chance.sample("abcde", 2)
        request = {
            "TransactItems": [
                increment_entry(source, -number - 1),
                increment_entry(target, number + 1),
                increment_entry(f"done{number}", 0),
            ]
        }
        replies.append(cluster.send("TransactWriteItems", request, chance.choice(cluster.running())))
        cluster.world.run(chance.randrange(1, 25))
        faults.get(number, lambda: None)()
    cluster.until_steady()
    cluster.world.run(6_000)
    items = {one["pk"]["S"]: one for one in cluster.items()}
    assert sum(int(one["n"]["N"]) for one in items.values()) == 0
    outcomes = {f"done{number}": reply[0].status for number, reply in enumerate(replies) if reply}
    assert all((name in items) == (status == 200) for name, status in outcomes.items() if status != 500)
    assert list(outcomes.values()).count(200) > 20
    assert replay_stream(cluster.records(arn, node=4)) == items
    zeros = cluster.items("Query", IndexName="by_n", KeyConditionExpression="n = :n", **values(n=0))
    assert {one["pk"]["S"] for one in zeros} == {name for name, one in items.items() if one["n"] == {"N": "0"}}
