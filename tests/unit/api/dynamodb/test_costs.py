"""An uncontended change of an item needs no workspace, and a query waits only for the writes of its own keys."""

import pytest

from quorate.data.tables import limits
from quorate.data.tables.idempotency import Attempt
from quorate.replica.consensus.messages import Accept, Hurry
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, index, item, values
from tests.unit.api.dynamodb.requests import stream_options

KEY = item(pk="a")
INCREMENT = {"TableName": TABLE, "Key": KEY, "UpdateExpression": "ADD n :n", **values(n=1)}


def workspaces(cluster):
    return sum(cluster.parts(node)[0].workspaces for node in cluster.nodes)


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.extended)])
def test_uncontended_changes_of_an_item_need_no_workspace(size):
    cluster = TableCluster(size)
    cluster.create()
    before = workspaces(cluster)
    for node in cluster.nodes:
        cluster.ask("PutItem", node, Item=item(pk="a", n=1), ConditionExpression="attribute_not_exists(pk)")
        with pytest.raises(Refused, match="ConditionalCheckFailed"):
            cluster.ask("PutItem", node, Item=item(pk="a", n=9), ConditionExpression="attribute_not_exists(pk)")
        cluster.ask("UpdateItem", node, Key=KEY, UpdateExpression="SET v = :v", **values(v="x"))
        replies = cluster.send("UpdateItem", INCREMENT, node, attempt=Attempt(f"request{node}", False))
        cluster.world.run(300)
        assert replies[0].status == 200
        assert cluster.ask("DeleteItem", node, Key=KEY, ReturnValues="ALL_OLD")["Attributes"] == item(
            pk="a", n=2, v="x"
        )
        cluster.world.run(300)
    assert workspaces(cluster) == before


def test_a_lone_write_adds_its_stream_record_without_a_workspace(cluster):
    arn = cluster.create(**stream_options())["LatestStreamArn"]
    before = workspaces(cluster)
    for node in cluster.nodes:
        for _ in range(2):
            cluster.ask("PutItem", node, Item=item(pk="a", n=node))
        cluster.world.run(300)
    cluster.ask("DeleteItem", Key=KEY)
    assert workspaces(cluster) == before
    cluster.ask("PutItem", Item=item(pk="fills the page", text="x" * limits.STREAM_PAGE_BYTES))
    cluster.ask("PutItem", Item=KEY)
    events = [record["eventName"] for record in cluster.records(arn)]
    assert events == ["INSERT", "MODIFY", "MODIFY", "REMOVE", "INSERT", "INSERT"]


def test_concurrent_updates_at_all_nodes_each_count_once(cluster):
    cluster.create()
    sent = [(node, Attempt(f"{node}-{number}", False)) for number in range(5) for node in cluster.nodes]
    replies = [cluster.send("UpdateItem", INCREMENT, node, attempt=attempt) for node, attempt in sent]
    cluster.until(lambda: all(replies))
    replies += [cluster.send("UpdateItem", INCREMENT, 1, attempt=Attempt(one.request_id, True)) for _, one in sent]
    cluster.until(lambda: all(replies))
    assert {reply.status for (reply,) in replies} == {200}
    assert cluster.ask("GetItem", Key=KEY)["Item"] == item(pk="a", n=15)


@pytest.mark.parametrize(
    ("clauses", "expected"),
    [
        ({"UpdateExpression": "SET n = :new", "ConditionExpression": "n = :old", **values(old=2, new=3)}, 3),
        ({"UpdateExpression": "SET n = :new", **values(new=1)}, 1),
        ({"UpdateExpression": "SET n = n + :n", **values(n=10)}, 12),
    ],
    ids=["seems to fail", "seems to change nothing", "gives another sum"],
)
def test_an_outdated_local_copy_decides_no_update(cluster, clauses, expected):
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="a", n=1))
    cluster.world.run(300)
    leader = next(node for node in cluster.nodes if cluster.nodes[node].consensus.groups.groups[1, 2, 3].leader)
    lagging = leader % 3 + 1
    cluster.ask("GetItem", lagging, Key=KEY)
    cluster.drops = messages_to([lagging], Accept)
    cluster.ask("PutItem", leader, Item=item(pk="a", n=2))
    cluster.drops = no_messages
    cluster.ask("UpdateItem", lagging, Key=KEY, **clauses)
    assert cluster.ask("GetItem", Key=KEY)["Item"] == item(pk="a", n=expected)


@pytest.mark.parametrize(
    ("name", "condition"),
    [(None, "pk = :p"), (None, "pk = :p AND sk > :n"), ("by_g", "g = :p"), ("by_g", "g = :p AND sk > :n")],
)
def test_a_query_waits_only_for_the_writes_that_it_must_show(name, condition):
    cluster = TableCluster()
    cluster.create({"pk": "S", "sk": "N", "g": "S"}, GlobalSecondaryIndexes=[index("by_g", "g", "sk")])
    cluster.world.run(3_000)
    has_bound = ":n" in condition
    request = {"KeyConditionExpression": condition, **values(p="ann", **({"n": 0} if has_bound else {}))}
    for node in cluster.nodes:
        cluster.ask("PutItem", node, Item=item(pk="ann", sk=node, g="ann"))
        assert cluster.ask("Query", node, IndexName=name, **request)["Count"] == node
        cluster.world.run(500)
        cluster.ask("PutItem", node, Item=item(pk="ann", sk=-1, g="ann") if has_bound else item(pk="bo", sk=1, g="bo"))
        cluster.sent.clear()
        assert cluster.ask("Query", node, IndexName=name, **request)["Count"] == node
        assert not cluster.count_sent(Hurry)
        assert sum(len(tail.recent) for one in cluster.nodes.values() for tail in one.storage.tails.busy) >= 2
