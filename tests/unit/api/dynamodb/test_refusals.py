"""Requests that DynamoDB refuses although they could be answered."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.table_cluster import TABLE, Refused, TableCluster, index, item, values

KEY = {"TableName": TABLE, "Key": item(pk="a", sk="b")}
LONG = "n" * 65_536
SET = {**KEY, "UpdateExpression": "SET g = :v"}
FILTER = {"FilterExpression": "extra = :v", **values(v="a")}


@pytest.fixture(scope="module")
def indexed() -> TableCluster:
    cluster = TableCluster(1)
    cluster.create(
        {"pk": "S", "sk": "S", "g": "S"},
        TableName=f"arn:aws:dynamodb:us-east-1:000000000000:table/{TABLE}",
        GlobalSecondaryIndexes=[index("global", "g", projection="KEYS_ONLY")],
        LocalSecondaryIndexes=[index("local", "pk", "g", projection="KEYS_ONLY")],
    )
    return cluster


@pytest.mark.parametrize(
    ("operation", "sent", "error"),
    [
        ("UpdateItem", {**KEY, "UpdateExpression": "REMOVE #n", "ExpressionAttributeNames": {"#n": LONG}}, "too large"),
        ("UpdateItem", {**KEY, "AttributeUpdates": {LONG: {"Value": {"N": "1"}}}}, "too large"),
        ("GetItem", {**KEY, "AttributesToGet": [""]}, "Empty attribute name"),
        ("DeleteItem", {**KEY, "ConditionExpression": "a = :v", **values(v="x" * 2**21)}, "exceeds max size"),
        ("UpdateItem", {**SET, "ConditionExpression": "attribute_exists(pk)", **values(v=1)}, "Type mismatch"),
        ("TransactWriteItems", {"TransactItems": [{"Update": SET | values(v="")}]}, "^ValidationException"),
        ("TransactWriteItems", {"TransactItems": [{"Update": SET | values(v=1)}]}, r"\[ValidationError\]"),
        ("TransactGetItems", {"TransactItems": [{"Get": KEY | {"Key": item(pk="", sk="b")}}]}, r"\[ValidationError\]"),
        ("Query", {"IndexName": "global", "KeyConditionExpression": "g = :v", **FILTER}, r"project.*\[extra\]"),
        ("Query", {"IndexName": "local", "KeyConditionExpression": "pk = :v", **FILTER}, r"project.*\[extra\]"),
    ],
)
def test_a_bad_request_is_refused(indexed: TableCluster, operation: str, sent: Any, error: str) -> None:
    with pytest.raises(Refused, match=error):
        indexed.ask(operation, **sent)
