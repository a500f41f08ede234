"""Tables: their life cycle, rights, time to live, and requirements on the cluster."""

from types import SimpleNamespace
from typing import Any

import pytest

from quorate.base import steps
from quorate.data.tables import expiry, limits, writes
from quorate.data.tables.upkeep import TableUpkeep
from quorate.metadata.users import Account, User
from quorate.values.requests import PutRequest
from tests.support.clusters.table_cluster import (
    TABLE,
    Refused,
    TableCluster,
    definition,
    index,
    item,
    key_schema,
    values,
)

STREAM_SPECIFICATION = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}


def test_a_table_that_is_created_again_is_empty_and_has_its_new_schema_at_every_node(cluster: TableCluster) -> None:
    cluster.create()
    for node in (1, 2, 3):
        cluster.ask("PutItem", node, Item=item(pk=str(node)))
    cluster.ask("DeleteTable")
    with pytest.raises(Refused, match=r"ResourceNotFound.*Requested resource not found$"):
        cluster.ask("PutItem", 2, Item=item(pk="a"))
    assert cluster.ask("ListTables", 2)["TableNames"] == []
    cluster.create({"pk": "N"})
    cluster.ask("PutItem", 3, Item=item(pk=1))
    assert cluster.items() == [item(pk=1)]
    cluster.ask("DeleteTable", 2)
    cluster.create()
    assert cluster.items() == []


def test_a_waiting_batch_item_is_not_written_to_a_recreated_table(cluster: TableCluster) -> None:
    cluster.create()
    cluster.ask("PutItem", 2, Item=item(pk="cached"))
    database, resumes = cluster.parts(2)[0], []
    puts = [{"PutRequest": {"Item": item(pk=key)}} for key in "ab"]
    database.scheduler = SimpleNamespace(call_soon=resumes.append)
    replies = cluster.send("BatchWriteItem", {"RequestItems": {TABLE: puts}}, node=2)
    resumes.pop()()  # The first item has been checked.
    database.scheduler = cluster.ports[2]
    cluster.ask("DeleteTable")
    cluster.create()
    resumes.pop()()
    cluster.until(lambda: replies)
    assert replies[0].document["UnprocessedItems"] == {TABLE: puts[:1]}
    assert cluster.items() == [item(pk="b")]


@pytest.mark.extended
def test_writes_that_race_with_a_table_deletion_do_not_reach_a_recreated_table(cluster: TableCluster) -> None:
    cluster.create()
    for _ in ("the bucket's first generation", "a later one"):
        replies = [cluster.send("DeleteTable", {"TableName": TABLE})]
        for number in range(90):
            request = {"TableName": TABLE, "Item": item(pk=str(number)), "Key": item(pk=f"u{number}")}
            replies += [cluster.send(operation, request, 1 + number % 3) for operation in ("PutItem", "UpdateItem")]
            cluster.world.run(0.5)
        cluster.until(lambda: all(replies))  # noqa: B023
        cluster.create()
        assert cluster.items() == []


@pytest.mark.slow
@pytest.mark.parametrize("more", [{"size": 3}, {"size": 6, "regions": ("eu", "us")}])
def test_a_table_is_created_and_deleted_while_a_member_is_down(more: Any) -> None:
    cluster = TableCluster(**more)
    cluster.kill(3)
    cluster.create()
    cluster.ask("DeleteTable", 2)
    cluster.create()
    items = [item(pk=key) for key in "abcdef"]
    cluster.ask("TransactWriteItems", 2, TransactItems=[{"Put": {"TableName": TABLE, "Item": one}} for one in items])
    cluster.come_back(3)
    cluster.world.run(1_000)
    cluster.kill(1)
    assert [cluster.ask("GetItem", 3, Key=one)["Item"] for one in items] == items


def test_a_nonempty_bucket_can_become_a_table_only_while_every_member_is_up(cluster: TableCluster) -> None:
    cluster.call(lambda reply: cluster.nodes[1].put(PutRequest(f"dynamodb.{TABLE}".encode(), b"k", b"v"), reply))
    cluster.kill(3)
    with pytest.raises(Refused, match="needs every member"):
        cluster.create()


def test_a_node_that_is_cut_off_does_not_claim_that_a_table_is_absent(cluster: TableCluster) -> None:
    cluster.cut(3, 1)
    cluster.cut(3, 2)
    for operation in ("DescribeTable", "Scan", "ListTables"):
        with pytest.raises(Refused, match="ServiceUnavailable"):
            cluster.ask(operation, 3)


@pytest.mark.extended
def test_concurrent_create_table_requests_create_each_table_exactly_once(cluster: TableCluster) -> None:
    names = ["a" * 254 + "x", "a" * 254 + "y", "abc"]
    replies = [cluster.send("CreateTable", definition(TableName=name), node) for name in names for node in (1, 2, 3)]
    cluster.until(lambda: all(replies))
    assert sorted(reply.error for (reply,) in replies) == [""] * 3 + ["ResourceInUseException"] * 6
    assert cluster.ask("ListTables", Limit=2) == {"TableNames": names[:2], "LastEvaluatedTableName": names[1]}
    assert cluster.ask("ListTables", ExclusiveStartTableName=names[1]) == {"TableNames": names[2:]}


def test_an_added_index_includes_the_existing_items_that_match_it(cluster: TableCluster) -> None:
    cluster.create()
    for one in (item(pk="a", g=1), item(pk="b", g="text"), item(pk="c")):
        cluster.ask("PutItem", Item=one)
    kinds = [{"AttributeName": "g", "AttributeType": "N"}]
    cluster.ask("UpdateTable", AttributeDefinitions=kinds, GlobalSecondaryIndexUpdates=[{"Create": index("by_g", "g")}])
    assert cluster.items("Query", IndexName="by_g", KeyConditionExpression="g = :g", **values(g=1)) == [
        item(pk="a", g=1)
    ]
    with pytest.raises(Refused, match="Type mismatch"):
        cluster.ask("PutItem", Item=item(pk="d", g="text"))
    cluster.ask("UpdateTable", GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": "by_g"}}])
    cluster.ask("PutItem", Item=item(pk="d", g="text"))


def test_an_added_index_is_active_once_every_node_uses_it(cluster: TableCluster) -> None:
    def status() -> str:
        return str(cluster.ask("DescribeTable")["Table"]["GlobalSecondaryIndexes"][0]["IndexStatus"])

    cluster.create()
    cluster.ask("PutItem", 2, Item=item(pk="cached"))
    kinds = [{"AttributeName": "g", "AttributeType": "N"}]
    cluster.ask("UpdateTable", AttributeDefinitions=kinds, GlobalSecondaryIndexUpdates=[{"Create": index("by_g", "g")}])
    assert status() == "CREATING"
    cluster.muted.add(3)
    cluster.world.run(2_000)
    assert status() == "CREATING", "a connected node that does not answer may still be building it"
    cluster.muted.clear()
    cluster.world.run(1_000)
    assert status() == "ACTIVE"
    with pytest.raises(Refused, match="Type mismatch"):
        cluster.ask("PutItem", 2, Item=item(pk="d", g="text"))
    cluster.keep_up()
    cluster.muted.add(3)
    assert status() == "ACTIVE"


def test_changing_the_billing_mode_also_sets_or_clears_the_provisioned_throughput(cluster: TableCluster) -> None:
    cluster.create()
    with pytest.raises(Refused, match="must be specified"):
        cluster.ask("UpdateTable", BillingMode="PROVISIONED")
    units = {"ProvisionedThroughput": {"ReadCapacityUnits": 2, "WriteCapacityUnits": 3}}
    for mode, more, expected in (("PROVISIONED", units, 3), ("PAY_PER_REQUEST", {}, 0)):
        cluster.ask("UpdateTable", BillingMode=mode, **more)
        table = cluster.ask("DescribeTable", 2)["Table"]
        assert table["BillingModeSummary"]["BillingMode"] == mode
        assert table["ProvisionedThroughput"]["WriteCapacityUnits"] == expected


def test_table_tags_and_deletion_protection_are_stored(cluster: TableCluster) -> None:
    arn = cluster.create(Tags=[{"Key": "a", "Value": "1"}], DeletionProtectionEnabled=True)["TableArn"]
    cluster.ask("TagResource", 2, ResourceArn=arn, Tags=[{"Key": "b", "Value": "2"}])
    cluster.ask("UntagResource", 3, ResourceArn=arn, TagKeys=["a"])
    assert cluster.ask("ListTagsOfResource", ResourceArn=arn)["Tags"] == [{"Key": "b", "Value": "2"}]
    with pytest.raises(Refused, match="protected"):
        cluster.ask("DeleteTable", TableName=arn)


@pytest.mark.parametrize(
    "change",
    [
        {"BillingMode": "PROVISIONED"},
        {"KeySchema": key_schema("other")},
        {"KeySchema": key_schema("pk", "pk")},
        {"AttributeDefinitions": definition({"pk": "S", "unused": "S"})["AttributeDefinitions"]},
        {"LocalSecondaryIndexes": [index("local", "pk")]},
        {"GlobalSecondaryIndexes": [index("same", "pk")] * 2},
        {"GlobalSecondaryIndexes": [index("some", "pk", projection="INCLUDE")]},
        {"StreamSpecification": {"StreamEnabled": True}},
        {"SSESpecification": {"Enabled": True}},
        {"SSESpecification": {"Enabled": False, "KMSMasterKeyId": "key"}},
        {"ResourcePolicy": "{}"},
    ],
)
def test_an_invalid_table_definition_is_refused(shared: TableCluster, change: Any) -> None:
    with pytest.raises(Refused, match=r"^ValidationException"):
        shared.create(TableName="other", **change)


def test_the_rights_to_a_tables_bucket_apply_to_the_table(cluster: TableCluster) -> None:
    user = Account("shop", User(read=[f"dynamodb.{TABLE}"], write=["dynamodb.own*"]))
    arn = cluster.create(StreamSpecification=STREAM_SPECIFICATION)["LatestStreamArn"]
    cluster.create(TableName="secret")
    cluster.ask("CreateTable", account=user, **definition(TableName="own"))
    assert cluster.ask("ListTables", account=user)["TableNames"] == ["own", TABLE]
    cluster.ask("DescribeStream", account=user, StreamArn=arn)
    check = {"TableName": TABLE, "Key": item(pk="a"), "ConditionExpression": "attribute_not_exists(pk)"}
    put = {"Put": {"TableName": "own", "Item": item(pk="a")}}
    cluster.ask(
        "TransactWriteItems", account=user, TransactItems=[put, {"ConditionCheck": check}], ClientRequestToken="t"
    )
    for operation, request in [
        ("PutItem", {"Item": item(pk="a")}),
        ("DeleteTable", {}),
        ("CreateTable", definition(TableName="other")),
        ("TransactWriteItems", {"TransactItems": [put, {"Delete": check}]}),
        *[("Scan", {"TableName": name}) for name in ("secret", "absent")],
    ]:
        with pytest.raises(Refused, match="AccessDenied"):
            cluster.ask(operation, account=user, **request)


def test_expired_items_are_deleted_once_and_the_remaining_items_are_counted(cluster: TableCluster) -> None:
    arn = cluster.create(StreamSpecification=STREAM_SPECIFICATION)["LatestStreamArn"]
    now_s = cluster.ports[1].wall_ms() // 1000
    for key, end in {"soon": now_s + 60, "later": now_s + 10**6, "ancient": 5, "text": "1"}.items():
        cluster.ask("PutItem", Item=item(pk=key, ends=end))
    cluster.ask("UpdateTimeToLive", TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})
    cluster.keep_up()
    assert len(cluster.items()) == 4
    cluster.kill(3)
    cluster.wait(hours=1)
    cluster.keep_up()
    assert sorted(one["pk"]["S"] for one in cluster.items()) == ["ancient", "later", "text"]
    removals = [record for record in cluster.records(arn) if record["eventName"] == "REMOVE"]
    assert [record["userIdentity"]["Type"] for record in removals] == ["Service"]
    cluster.wait(hours=6)
    cluster.keep_up()
    assert cluster.ask("DescribeTable")["Table"]["ItemCount"] == 3


def expire_now(cluster: TableCluster, name: str) -> None:
    """Give a table a TTL attribute, and an item that has just expired."""
    cluster.ask("PutItem", TableName=name, Item=item(pk="old", ends=cluster.ports[1].wall_ms() // 1000 - 5))
    cluster.ask("UpdateTimeToLive", TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})


def test_items_expire_even_in_a_table_that_was_just_found_empty(cluster: TableCluster) -> None:
    cluster.create()
    cluster.ask("DeleteTable")
    upkeeps = [TableUpkeep(cluster.nodes[node], *cluster.parts(node)) for node in (1, 2, 3)]

    def keep_up() -> None:
        ended: list[None] = []
        for upkeep in upkeeps:
            steps.run(upkeep.round(), ended.append)
        cluster.until(lambda: len(ended) == len(upkeeps))

    keep_up()
    cluster.create()
    expire_now(cluster, TABLE)
    cluster.world.run(5_000)
    keep_up()
    assert cluster.items() == []


def test_the_expiry_task_reads_only_expired_items(cluster: TableCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.create()
    for number in range(5):
        cluster.ask("PutItem", Item=item(pk=str(number), ends=cluster.ports[1].wall_ms() // 1000 + 10**6))
    expire_now(cluster, TABLE)
    expire, read = expiry.delete_expired, []
    monkeypatch.setattr(expiry, "delete_expired", lambda *given: read.extend(given[3]) or expire(*given))
    cluster.keep_up()
    assert [one["pk"]["S"] for one in read] == ["old"] and len(cluster.items()) == 5
    cluster.ask("UpdateTimeToLive", TimeToLiveSpecification={"Enabled": False, "AttributeName": "ends"})
    cluster.keep_up()
    assert not cluster.nodes[1].view.metadata.indexes


@pytest.mark.sources
def test_a_large_table_does_not_delay_the_expiry_in_a_small_one(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, read = TableCluster(1), []
    for name, count in (("large", 12), ("small", 0)):
        cluster.create(TableName=name)
        expire_now(cluster, name)
        for number in range(count):
            cluster.ask("PutItem", TableName=name, Item=item(pk=str(number)))
    cluster.wait(hours=6)  # By then the periodic item count is due, which reads all items.
    expire = expiry.delete_expired
    monkeypatch.setattr(limits, "LISTED_ITEMS_MAX", 2)
    monkeypatch.setattr(expiry, "delete_expired", lambda *given: read.append(given[2].name) or expire(*given))
    cluster.keep_up()
    assert read[:3] == ["large", "small", "large"]
    assert (len(cluster.items(TableName="large")), cluster.items(TableName="small")) == (12, [])


@pytest.mark.extended
def test_every_region_sees_the_same_table() -> None:
    cluster = TableCluster(6, regions=("eu", "us"))
    cluster.create()
    for node in (1, 2):
        cluster.ask("UpdateItem", node, Key=item(pk="a"), UpdateExpression="ADD n :n", **values(n=1))
    assert cluster.items(node=2) == cluster.items(node=1) == [item(pk="a", n=2)]


@pytest.mark.sample(2)
@pytest.mark.parametrize("operation", ["DescribeTable", "Scan", "ListTables"])
def test_a_node_that_was_stalled_finds_a_table_that_was_created_meanwhile(operation: str) -> None:
    cluster = TableCluster()
    cluster.muted.add(3)
    cluster.create()
    cluster.muted.clear()
    assert not cluster.parts(3)[1].buckets()
    assert cluster.ask(operation, node=3).get("TableNames", [TABLE]) == [TABLE]


@pytest.mark.sources
def test_all_nodes_share_the_expiry_of_a_table(cluster: TableCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.create()
    expire_now(cluster, TABLE)
    for number in range(40):
        cluster.ask("PutItem", Item=item(pk=str(number), ends=cluster.ports[1].wall_ms() // 1000 - 5))
    monkeypatch.setattr(limits, "LISTED_ITEMS_MAX", 2)
    cluster.keep_up()
    counts = [node.ports.counters["dynamodb_expired_items"] for node in cluster.nodes.values()]
    assert cluster.items() == [] and sum(counts) == 41 and min(counts) > 5


def put_expired_items(cluster: TableCluster, count: int) -> None:
    for number in range(count):
        cluster.ask("PutItem", Item=item(pk=str(number), ends=cluster.ports[1].wall_ms() // 1000 - 5))


@pytest.mark.extended
@pytest.mark.parametrize("has_stream", [False, True])
def test_expired_items_share_commits(cluster: TableCluster, monkeypatch, has_stream) -> None:
    created = cluster.create(**{"StreamSpecification": STREAM_SPECIFICATION} if has_stream else {})
    expire_now(cluster, TABLE)
    put_expired_items(cluster, 40)
    expire = writes.expire
    alone = []
    monkeypatch.setattr(writes, "expire", lambda *given: alone.append(given) or expire(*given))
    cluster.keep_up()
    assert cluster.items() == [] and len(alone) <= 3
    if has_stream:
        assert sum("userIdentity" in record for record in cluster.records(created["LatestStreamArn"])) == 41
    else:  # A trace would make `quorate force` suspect partial transactions.
        assert not any(node.storage.consensus_records.traced.may_have_any_traces() for node in cluster.nodes.values())


@pytest.mark.parametrize("settings", [{}, {"StreamSpecification": STREAM_SPECIFICATION}])
@pytest.mark.parametrize("others", [0, 5])
def test_an_item_that_is_renewed_after_it_was_listed_does_not_expire(cluster, monkeypatch, others, settings) -> None:
    monkeypatch.setattr(expiry, "SHARES_MAX", 1)
    cluster.create(**settings)
    expire_now(cluster, TABLE)
    put_expired_items(cluster, others)
    delete_expired = expiry.delete_expired

    async def renew_first(session, *more):
        replies = cluster.send("PutItem", {"TableName": TABLE, "Item": item(pk="old")})
        while not replies:
            await session.pause(1)
        await delete_expired(session, *more)

    monkeypatch.setattr(expiry, "delete_expired", renew_first)
    cluster.keep_up()
    assert cluster.items() == [item(pk="old")]
