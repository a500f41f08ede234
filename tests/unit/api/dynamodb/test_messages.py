"""Programs compare DynamoDB's error messages as whole texts, so these must not be reworded."""

import pytest

from tests.support.clusters.table_cluster import Refused, TableCluster, item, values

KEY = {"Key": item(pk="a")}
ABSENT = {"TableName": "absent"}
NOT_FOUND = "ResourceNotFoundException: Requested resource not found"
TABLE_NOT_FOUND = f"{NOT_FOUND}: Table: absent not found"
INVALID = "ValidationException: "


@pytest.fixture(scope="module")
def tables() -> TableCluster:
    cluster = TableCluster(1)
    cluster.create()
    return cluster


@pytest.mark.parametrize(
    ("operation", "sent", "message"),
    [
        *[(name, ABSENT | KEY, NOT_FOUND) for name in ("GetItem", "DeleteItem", "UpdateItem")],
        ("PutItem", {**ABSENT, "Item": item(pk="a")}, NOT_FOUND),
        ("Scan", ABSENT, NOT_FOUND),
        ("Query", {**ABSENT, "KeyConditionExpression": "pk = :v", **values(v="a")}, NOT_FOUND),
        ("BatchGetItem", {"RequestItems": {"absent": {"Keys": [item(pk="a")]}}}, NOT_FOUND),
        ("BatchWriteItem", {"RequestItems": {"absent": [{"DeleteRequest": KEY}]}}, NOT_FOUND),
        ("TransactGetItems", {"TransactItems": [{"Get": ABSENT | KEY}]}, NOT_FOUND),
        ("TransactWriteItems", {"TransactItems": [{"Delete": ABSENT | KEY}]}, NOT_FOUND),
        ("ExecuteStatement", {"Statement": "SELECT * FROM absent"}, NOT_FOUND),
        *[(name, ABSENT, TABLE_NOT_FOUND) for name in ("DescribeTable", "DeleteTable", "DescribeTimeToLive")],
        ("GetItem", {"Key": item(other="a")}, INVALID + "The provided key element does not match the schema"),
        ("Scan", {"IndexName": "absent"}, INVALID + "The table does not have the specified index: absent"),
        (
            "DeleteItem",
            {**KEY, "ConditionExpression": "attribute_exists(pk)"},
            "ConditionalCheckFailedException: The conditional request failed",
        ),
        (
            "UpdateItem",
            {**KEY, "UpdateExpression": "SET a = b"},
            INVALID + "The provided expression refers to an attribute that does not exist in the item",
        ),
        (
            "UpdateItem",
            {**KEY, "UpdateExpression": "SET a.b = :v", **values(v=1)},
            INVALID + "The document path provided in the update expression is invalid for update",
        ),
        (
            "PutItem",
            {"Item": item(pk="a", text="x" * 410_000)},
            INVALID + "Item size has exceeded the maximum allowed size",
        ),
    ],
)
def test_an_error_has_dynamodbs_message(tables: TableCluster, operation: str, sent: dict, message: str) -> None:
    with pytest.raises(Refused) as refusal:
        tables.ask(operation, **sent)
    assert str(refusal.value) == message
