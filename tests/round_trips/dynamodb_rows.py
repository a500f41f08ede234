"""DynamoDB's operations on items. Tables have `conflicts=none`."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import batched, count

from xxhash import xxh3_64_hexdigest

from quorate.base import steps
from quorate.data.session import Session
from quorate.data.tables import limits
from quorate.data.tables.idempotency import Attempt
from tests.round_trips.far_cluster import MANY, FarCluster, Row
from tests.support.clusters.table_cluster import TABLE, Document, index, item, values

_KEY_TYPES = {"pk": "S", "sk": "N"}
_INDEXED, _STREAMED = "indexed", "streamed"
_EXISTS = {"ConditionExpression": "attribute_exists(pk)"}
_SET = {"UpdateExpression": "SET v = :v", **values(v=2)}
_ADD = {"UpdateExpression": "ADD v :v", **values(v=1)}


def _key(sk: int) -> Document:
    return {"TableName": TABLE, "Key": item(pk="k", sk=sk)}


def _put(sk: int, table: str = TABLE) -> Document:
    return {"TableName": table, "Item": item(pk="k", sk=sk, v=1, g="g")}


def _statement(verb: str, sk: int) -> Document:
    return {"Statement": f"{verb} WHERE pk = 'k' AND sk = {sk}"}


_REQUESTS: dict[str, Callable[[int], Document]] = {
    "GetItem": _key,
    "GetItem, consistent": lambda sk: _key(sk) | {"ConsistentRead": True},
    "Query": lambda sk: {"KeyConditionExpression": "pk = :k AND sk = :sk", **values(k="k", sk=sk)},
    "Query, of an index": lambda sk: {
        "TableName": _INDEXED, "IndexName": "by_g", "KeyConditionExpression": "g = :g", "Limit": 1, **values(g="g")
    },
    "Scan": lambda sk: {"Limit": 1},
    "PutItem": _put,
    "PutItem, conditional": lambda sk: _put(sk) | _EXISTS,
    "PutItem, with old values": lambda sk: _put(sk) | {"ReturnValues": "ALL_OLD"},
    "PutItem, with an index": lambda sk: _put(sk, _INDEXED),
    "PutItem, with a stream": lambda sk: _put(sk, _STREAMED),
    "UpdateItem, SET": lambda sk: _key(sk) | _SET,
    "UpdateItem, ADD": lambda sk: _key(sk) | _ADD,
    "DeleteItem": _key,
    "DeleteItem, conditional": lambda sk: _key(sk) | _EXISTS,
    "BatchGetItem": lambda sk: {"RequestItems": {TABLE: {"Keys": [_key(sk)["Key"]]}}},
    "BatchWriteItem": lambda sk: {"RequestItems": {TABLE: [{"PutRequest": {"Item": _put(sk)["Item"]}}]}},
    "TransactGetItems": lambda sk: {"TransactItems": [{"Get": _key(sk)}]},
    "TransactWriteItems": lambda sk: {"TransactItems": [{"Update": _key(sk) | _SET}]},
    "TransactWriteItems, with a token": lambda sk: {
        "TransactItems": [{"Update": _key(sk) | _SET}], "ClientRequestToken": f"token{sk}"
    },
    "ExecuteStatement, SELECT": partial(_statement, f"SELECT * FROM {TABLE}"),
    "ExecuteStatement, UPDATE": partial(_statement, f"UPDATE {TABLE} SET v = 2"),
    "ExecuteStatement, DELETE": partial(_statement, f"DELETE FROM {TABLE}"),
    "BatchExecuteStatement": lambda sk: {"Statements": [_statement(f"UPDATE {TABLE} SET v = 2", sk)]},
    "ExecuteTransaction": lambda sk: {"TransactStatements": [_statement(f"UPDATE {TABLE} SET v = 2", sk)]},
    "DescribeTable": lambda sk: {},
    "ListTables": lambda sk: {},
}  # fmt: skip


def _exchange(cluster: FarCluster, node: int, name: str, request: Document) -> None:
    """Send a request as an SDK does, which gives it an id for its retries."""
    attempt = Attempt(xxh3_64_hexdigest(f"{name} {node}".encode()), is_retry=False)
    replies = cluster.send(name.partition(",")[0], {"TableName": TABLE, **request}, node, attempt=attempt)
    cluster.step_until(lambda: replies)
    assert not replies[0].error, (name, replies[0].document)


def _cell(cluster: FarCluster, node: int, name: str, request: Document) -> str:
    """Count a request at a node that has just cached the table's description, as under steady load."""
    cluster.world.run(limits.DESCRIPTION_LEASE_MS)
    cluster.ask("GetItem", node, **_key(0) | {"TableName": request.get("TableName", TABLE)})
    return str(cluster.count(partial(_exchange, cluster, node, name, request))[0])


def _nodes_by_role(cluster: FarCluster, table: str) -> list[int]:
    (database, catalog), found = cluster.parts(1), []
    steps.run(catalog.describe(Session(database), table), found.append)
    cluster.step_until(lambda: found)
    return cluster.nodes_by_role(*found[0].key_of(_key(0)["Key"]))


def one_key_rows(cluster: FarCluster) -> Iterator[Row]:
    cluster.create(_KEY_TYPES)
    cluster.create(_KEY_TYPES | {"g": "S"}, TableName=_INDEXED, GlobalSecondaryIndexes=[index("by_g", "g")])
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    cluster.create(_KEY_TYPES, TableName=_STREAMED, StreamSpecification=stream)
    cluster.world.run(10_000)
    numbers = count()
    for name, make_request in _REQUESTS.items():
        table, cells = make_request(0).get("TableName", TABLE), []
        for node in _nodes_by_role(cluster, table):
            cluster.ask("PutItem", TableName=table, Item=item(pk="k", sk=(sk := next(numbers)), v=0, g="g"))
            cells.append(_cell(cluster, node, name, make_request(sk)))
        yield name, cells


def many_keys_rows(cluster: FarCluster) -> Iterator[Row]:
    """A batch or a transaction has as many items as DynamoDB allows."""
    cluster.create(_KEY_TYPES)
    cluster.world.run(10_000)
    keys = [item(pk=f"k{at}", sk=0) for at in range(limits.BATCH_GETS_MAX)]
    few = keys[: limits.BATCH_WRITES_MAX]
    for some in batched([item(pk="k", sk=at) for at in range(MANY)], limits.BATCH_WRITES_MAX, strict=False):
        cluster.ask("BatchWriteItem", RequestItems={TABLE: [{"PutRequest": {"Item": one}} for one in some]})
    updates = [{"Update": {"TableName": TABLE, "Key": key, **_SET}} for key in keys]
    requests = {
        "BatchWriteItem, 25 puts": {"RequestItems": {TABLE: [{"PutRequest": {"Item": key}} for key in few]}},
        "TransactWriteItems, 100 items": {"TransactItems": updates},
        "BatchGetItem, 100 items": {"RequestItems": {TABLE: {"Keys": keys}}},
        "TransactGetItems, 100 items": {"TransactItems": [{"Get": {"TableName": TABLE, "Key": key}} for key in keys]},
        "BatchWriteItem, 25 deletes": {"RequestItems": {TABLE: [{"DeleteRequest": {"Key": key}} for key in few]}},
        "Query": {"KeyConditionExpression": "pk = :k", **values(k="k")},
        "Scan": {"Limit": MANY},
    }
    for name, request in requests.items():
        yield name, [_cell(cluster, 2, name, request)]
