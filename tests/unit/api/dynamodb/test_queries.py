"""Query and Scan, on tables and indexes, agree with a sorted list."""

import operator
import random
from base64 import b64decode, b64encode
from decimal import Decimal
from typing import Any

import pytest

from quorate.data import indexes as index_queries
from quorate.data.indexes import IndexWalk
from quorate.data.tables import indexes as table_indexes
from quorate.node.queries.listing.messages import Scan
from quorate.values.indexes.declarations import IndexChange
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, index, item, values
from tests.support.scenarios.steps import configure_bucket

pytestmark = pytest.mark.cheap_cases

SORT_KEYS = {
    "N": ["-1000", "-10.5", "-10", "-1", "-0.01", "0", "0.01", "1", "1.5", "10", "100"],
    "S": ["\0", "a", "a\0", "a\0b", "a\x01", "ab", "b", "{x}", "\uffff", "😀"],
    "B": [
        b64encode(raw).decode() for raw in (b"\0", b"\0\0", b"\0\1", b"\0\xff", b"\1", b"\xfe", b"\xff", b"\xff\xff")
    ],
}
SORT_FUNCTION_BY_TYPE: dict[str, Any] = {"N": Decimal, "S": str.encode, "B": b64decode}
COMPARISON_BY_CONDITION: dict[str, Any] = {
    "{} = :a": operator.eq,
    "{} < :a": operator.lt,
    ":a >= {}": operator.le,
    "{} > :a": operator.gt,
    "{} >= :a": operator.ge,
    "{} BETWEEN :a AND :a": operator.eq,
    "begins_with({}, :a)": bytes.startswith,
}
INDEXES = {
    "LocalSecondaryIndexes": [index("local", "pk", "r", projection="KEYS_ONLY")],
    "GlobalSecondaryIndexes": [index("global", "g", "r", projection="KEYS_ONLY")],
}


def forget_indexes(cluster: TableCluster) -> None:
    """Drop the bucket's indexes but keep them in the table's description, which is the state after an import."""
    replies: list[Any] = []
    cluster.nodes[1].indexes.change(IndexChange(b"dynamodb.things", drop=["local", "global"]), replies.append)
    cluster.until(lambda: replies)
    assert cluster.nodes[1].indexes.declared(b"dynamodb.things") == ()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("declared", [True, False])
@pytest.mark.parametrize("kind", SORT_KEYS)
def test_a_query_returns_the_same_items_as_a_sorted_filtered_list(kind: str, declared: bool) -> None:
    cluster, chance, order = TableCluster(1), random.Random(kind), SORT_FUNCTION_BY_TYPE[kind]
    cluster.create({"pk": "S", "sk": kind, "g": "S", "r": kind}, **INDEXES)
    items = [
        {**item(pk=pk, g=chance.choice(["p", "pp"])), "sk": {kind: sk}} for pk in ("p", "pp") for sk in SORT_KEYS[kind]
    ]
    for one in items:
        one.update({"r": {kind: chance.choice(SORT_KEYS[kind])}} if chance.random() < 0.8 else {})
        cluster.ask("PutItem", Item=one)
    cluster.world.run(500)
    if not declared:
        forget_indexes(cluster)
    for _ in range(40):
        name, partition, sort = chance.choice([(None, "pk", "sk"), ("local", "pk", "r"), ("global", "g", "r")])
        text, compare = chance.choice(list(COMPARISON_BY_CONDITION.items())[: -1 if kind == "N" else None])
        bound, forward = chance.choice(SORT_KEYS[kind]), chance.random() < 0.5
        found = cluster.items(
            "Query",
            IndexName=name,
            KeyConditionExpression=f"{partition} = :p AND {text.format(sort)}",
            ExpressionAttributeValues={":p": {"S": "p"}, ":a": {kind: bound}},
            ScanIndexForward=forward,
            Limit=chance.choice([1, 3, 100]),
        )
        wanted = [one for one in items if one[partition] == {"S": "p"} and sort in one]
        wanted = [one for one in wanted if compare(order(one[sort][kind]), order(bound))]
        assert sorted(str((one["pk"], one["sk"])) for one in found) == sorted(
            str((one["pk"], one["sk"])) for one in wanted
        )
        assert found == sorted(found, key=lambda one: order(one[sort][kind]), reverse=not forward)
    assert len(cluster.items(IndexName="global", Limit=2)) == sum("r" in one for one in items)


def test_queries_use_an_index_once_background_maintenance_has_declared_it(cluster: TableCluster) -> None:
    cluster.create({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
    forget_indexes(cluster)
    for number in range(6):
        cluster.ask("PutItem", Item=item(pk="p", sk=number, g="ab"[number % 2], r=-number))
    cluster.keep_up()
    cluster.world.run(2_000)
    cluster.sent.clear()
    for name, partition, key, expected in (("global", "g", "a", "420"), ("local", "pk", "p", "543210")):
        found = cluster.items("Query", IndexName=name, KeyConditionExpression=f"{partition} = :p", **values(p=key))
        assert "".join(one["sk"]["N"] for one in found) == expected
    assert not any(isinstance(message, Scan) for _, _, message in cluster.sent)
    configure_bucket(cluster, b"", undo="0")  # Otherwise the indexes stay for a rollback.
    cluster.ask("DeleteTable")
    assert cluster.nodes[2].indexes.declared(b"dynamodb.things") == ()


@pytest.mark.parametrize(
    ("name", "listed_max", "limit"),
    [
        ("local", 1_000, None),
        ("global", 8, None),
        *[pytest.param(*case, marks=pytest.mark.extended) for case in [("local", 8, 6), ("global", 8, 3)]],
    ],
)
def test_an_item_whose_index_key_changes_appears_once_per_page(
    cluster: TableCluster, monkeypatch: pytest.MonkeyPatch, name: str, listed_max: int, limit: int | None
) -> None:
    """Six items keep changing their positions in the index. With a small `listed_max`, the node must list the
    index several times to fill one page."""
    monkeypatch.setattr(index_queries, "LIST_PAGE_KEYS_MAX", listed_max)
    chance = random.Random(name)
    cluster.create({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
    for number in range(6):
        cluster.ask("PutItem", Item=item(pk="p", sk=number, g="p", r=number))
    cluster.world.run(2_000)
    cluster.sent.clear()
    query = {"TableName": TABLE, "IndexName": name, "Limit": limit, **values(p="p")}
    query["KeyConditionExpression"] = f"{'pk' if name == 'local' else 'g'} = :p"
    writers: dict[int, list[Any]] = {node: ["is idle"] for node in (1, 2, 3)}
    for round_ in range(12):
        forward = round_ % 2 == 0
        replies = cluster.send("Query", {**query, "ScanIndexForward": forward})
        for _ in range(1_000):
            for node in [node for node, written in writers.items() if written]:
                moved = item(pk="p", sk=chance.randrange(6), g="p", r=chance.randrange(1_000))
                writers[node] = cluster.send("PutItem", {"TableName": TABLE, "Item": moved}, node)
            cluster.world.run(1)
            if replies:
                break
        page = replies[0].document
        keys, ranks = [[int(one[attribute]["N"]) for one in page["Items"]] for attribute in ("sk", "r")]
        assert ranks == sorted(ranks, reverse=not forward)
        assert len(set(keys)) == len(keys) > 0
        assert len(keys) == 6 or (limit is not None and len(keys) <= limit and "LastEvaluatedKey" in page)
    assert not any(isinstance(message, Scan) for _, _, message in cluster.sent)


@pytest.mark.parametrize(("limit", "first_page"), [(None, "450123"), (5, "45012"), (4, "4")])
def test_items_whose_index_key_moves_backwards_during_a_page_are_never_skipped(
    cluster: TableCluster, monkeypatch: pytest.MonkeyPatch, limit: int | None, first_page: str
) -> None:
    """When the query has read three items, the last two get index keys that sort before those three."""
    cluster.create({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
    for number in range(6):
        cluster.ask("PutItem", Item=item(pk="p", sk=number, g="p", r=[0, 1, 2, 9, 3, 4][number]))
    cluster.world.run(2_000)
    step, steps = IndexWalk.step, []

    async def step_with_moves(walk: IndexWalk, count: int) -> Any:
        steps.append(count)
        for number in (4, 5) if len(steps) == 2 else ():
            moved = {"TableName": TABLE, "Item": item(pk="p", sk=number, g="p", r=number - 9)}
            replies = cluster.send("PutItem", moved, 2)
            while not replies:
                await walk._session.pause(10)
        return await step(walk, 3)

    monkeypatch.setattr(index_queries, "LIST_PAGE_KEYS_MAX", 3)
    monkeypatch.setattr(IndexWalk, "step", step_with_moves)
    request = {"IndexName": "global", "KeyConditionExpression": "g = :p", "Limit": limit, **values(p="p")}
    pages = ["".join(one["sk"]["N"] for one in page["Items"]) for page in cluster.pages("Query", **request)]
    assert (pages[0], "".join(pages)) == (first_page, "450123")


def test_a_scan_of_an_index_lists_only_its_entries() -> None:
    cluster = TableCluster()
    cluster.create({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
    for number in range(8):
        cluster.ask(
            "PutItem",
            Item=item(pk=str(number), sk=0, **({"g": "ab"[number % 4 // 2], "r": -number} if number % 2 else {})),
        )
    cluster.world.run(2_000)
    cluster.sent.clear()
    for name in ("local", "global"):
        assert sorted(one["pk"]["S"] for one in cluster.items(IndexName=name, Limit=3)) == list("1357")
    assert not any(isinstance(message, Scan) for _, _, message in cluster.sent)


@pytest.mark.parametrize("source", [{}, {"IndexName": "by_rest"}], ids=["table", "index"])
def test_parallel_scan_segments_return_each_item_once(cluster: TableCluster, source: dict[str, str]) -> None:
    cluster.create({"pk": "S", "rest": "N"}, GlobalSecondaryIndexes=[index("by_rest", "rest")])
    for number in range(25):
        cluster.ask("PutItem", Item=item(pk=str(number), rest=number % 4))
    for total in (3, 20):
        parts = [cluster.items(Segment=part, TotalSegments=total, Limit=2, **source) for part in range(total)]
        assert sorted(int(one["pk"]["S"]) for part in parts for one in part) == list(range(25))
    start = cluster.ask("Scan", Segment=0, TotalSegments=2, Limit=1, **source)["LastEvaluatedKey"]
    with pytest.raises(Refused, match="correct Segment"):
        cluster.ask("Scan", Segment=1, TotalSegments=2, ExclusiveStartKey=start, **source)


@pytest.fixture(scope="module")
def large() -> TableCluster:
    """A cluster whose table has five items of 300 KB."""
    cluster = TableCluster(1)
    cluster.create({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
    for number in range(5):
        cluster.ask("PutItem", Item=item(pk="p", sk=number, g="p", r=-number, v="x" * 300_000))
    return cluster


def test_a_page_is_limited_to_a_megabyte_before_its_filter_is_applied(large: TableCluster) -> None:
    pages = large.pages("Scan", FilterExpression="r = :a", Select="COUNT", **values(a=-4))
    assert [(page["ScannedCount"], page["Count"]) for page in pages] == [(4, 0), (1, 1)]


def test_only_a_local_index_fetches_attributes_that_it_does_not_project(large: TableCluster) -> None:
    local = {"IndexName": "local", "KeyConditionExpression": "pk = :p", **values(p="p")}
    assert large.ask("Query", **local)["Items"] == [item(pk="p", sk=number, r=-number) for number in range(4, -1, -1)]
    assert large.items("Query", **local, ProjectionExpression="g") == [item(g="p")] * 5
    assert large.items(IndexName="global", FilterExpression="attribute_exists(v)") == []


@pytest.mark.parametrize(
    ("condition", "more"),
    [
        *[
            (bad, {})
            for bad in ("sk = :p", "pk > :p", "pk = :p OR pk = :p", "pk = :p AND sk = :p", "pk = :p AND g = :p")
        ],
        ("pk = :p", {"FilterExpression": "sk = :p"}),
        ("pk = :p", {"ExclusiveStartKey": item(pk="other", sk=1)}),
        ("pk = :p", {"ExclusiveStartKey": item(pk="p")}),
        ("pk = :p", {"IndexName": "absent"}),
        ("pk = :p", {"Limit": 0}),
        ("g = :p", {"IndexName": "global", "ConsistentRead": True}),
        ("g = :p", {"IndexName": "global", "Select": "ALL_ATTRIBUTES"}),
    ],
)
def test_an_invalid_query_request_is_refused(large: TableCluster, condition: str, more: Any) -> None:
    with pytest.raises(Refused, match=r"^ValidationException"):
        large.ask("Query", KeyConditionExpression=condition, **values(p="p"), **more)


def test_a_new_index_leaves_out_items_whose_indexed_attribute_is_too_long_for_a_key() -> None:
    cluster = TableCluster(1)
    cluster.create()
    for size in (2_048, 2_049):
        cluster.ask("PutItem", Item=item(pk=str(size), g="g" * size))
    definitions = [{"AttributeName": "g", "AttributeType": "S"}]
    cluster.ask(
        "UpdateTable", AttributeDefinitions=definitions, GlobalSecondaryIndexUpdates=[{"Create": index("by_g", "g")}]
    )
    assert [one["pk"] for one in cluster.items(IndexName="by_g")] == [{"S": "2048"}]


def test_every_node_finds_an_index_that_was_just_added(cluster: TableCluster) -> None:
    cluster.create()
    cluster.ask("PutItem", 2, Item=item(pk="a", g="b"))
    definitions = [{"AttributeName": "g", "AttributeType": "S"}]
    updates = [{"Create": index("by_g", "g")}]
    cluster.ask("UpdateTable", AttributeDefinitions=definitions, GlobalSecondaryIndexUpdates=updates)
    assert cluster.ask("Scan", 2, IndexName="by_g")["Count"] == 1


@pytest.mark.parametrize("obstacle", ["", "node 2 misses the rings", "the ring cannot change"])
def test_a_recreated_index_answers_nothing_from_its_predecessor(
    cluster: TableCluster, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    async def declare_nothing(*arguments: Any) -> None:
        pass

    cluster.create({"pk": "S", "g": "S"}, GlobalSecondaryIndexes=[index("by_one", "g")])
    cluster.ask("PutItem", Item=item(pk="old", g="x"))
    cluster.ask("PutItem", Item=item(pk="new", h="x"))
    cluster.world.run(3_000)
    assert cluster.ask("Scan", 2, IndexName="by_one")["Items"] == [item(pk="old", g="x")]
    if obstacle == "the ring cannot change":
        monkeypatch.setattr(table_indexes, "declare_indexes", declare_nothing)
    elif obstacle:
        cluster.drops = lambda sender, target, message: target == 2
    cluster.ask("UpdateTable", GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": "by_one"}}])
    definitions = [{"AttributeName": "h", "AttributeType": "S"}]
    updates = [{"Create": index("by_one", "h")}]
    cluster.ask("UpdateTable", AttributeDefinitions=definitions, GlobalSecondaryIndexUpdates=updates)
    cluster.drops = lambda sender, target, message: False
    if obstacle == "node 2 misses the rings":
        with pytest.raises(Refused, match="try again"):
            cluster.ask("Scan", 2, IndexName="by_one")
    for node in cluster.nodes:
        assert cluster.ask("Scan", node, IndexName="by_one")["Items"] == [item(pk="new", h="x")]
