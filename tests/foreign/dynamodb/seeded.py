"""Seeded requests of DynamoDB's API, valid and invalid, and a client that sends them as they are."""

import http.client
import json
import random
from collections.abc import Iterator
from typing import Any

from quorate.api.dynamodb.service import OPERATIONS
from tests.support.clusters.table_cluster import TABLE, definition, index, item, values
from tests.support.scenarios.random_requests import FORMS_BY_PARAMETER, VALUES, random_expression, random_value_of_shape

Request = tuple[str, Any]

INDEXES = {
    "LocalSecondaryIndexes": [index("local", "pk", "r", projection="KEYS_ONLY")],
    "GlobalSecondaryIndexes": [index("by_g", "g", "r")],
}
TABLE_DEFINITION = definition({"pk": "S", "sk": "N", "g": "S", "r": "N"}, **INDEXES)
KEY = item(pk="k", sk=0)
CHANGED_ITEM = {**KEY, **item(a=1, l=[1, [2]], m={"a": {"a"}})}
"""The item that the write requests change. Restore it after each request."""
ITEMS = [item(pk="p", sk=number, g="p", r=(7 * number) % 10, a=number % 3, l=[1] * number) for number in range(10)]
_HTTP_HEADERS = {
    "Content-Type": "application/x-amz-json-1.0",
    "X-Amz-Date": "20260101T000000Z",
    "Authorization": "AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, "
    "Signature=0",
}
_COMPARISON_OPERATORS = [
    "EQ",
    "NE",
    "LT",
    "GE",
    "IN",
    "BETWEEN",
    "NULL",
    "NOT_NULL",
    "CONTAINS",
    "NOT_CONTAINS",
    "BEGINS_WITH",
]


def send_request(port: int, operation: str, request: Any) -> tuple[int, Any]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(
            "POST", "/", json.dumps(request), {**_HTTP_HEADERS, "X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        )
        response = connection.getresponse()
        body = response.read()
    finally:
        connection.close()
    return response.status, json.loads(body) if body.startswith(b"{") else {}


def generate_requests(seed: int, count: int) -> Iterator[Request]:
    chance = random.Random(seed)
    for _ in range(count):
        yield chance.choice([_random_update, _random_update, _random_legacy_update, _random_query, _random_request])(
            chance
        )


def _with_placeholders(request: dict[str, Any], text: str) -> dict[str, Any]:
    used = {name: one for name, one in VALUES.items() if name in text.replace(":ss", "") or name == ":ss" in text}
    names = {"ExpressionAttributeNames": {"#n": "a"}} if "#n" in text else {}
    return {**request, **names, **({"ExpressionAttributeValues": used} if used else {})}


def _random_update(chance: random.Random) -> Request:
    parameter = chance.choice(list(FORMS_BY_PARAMETER))
    text = random_expression(chance, FORMS_BY_PARAMETER[parameter])
    wanted = chance.choice(["ALL_NEW", "ALL_NEW", "UPDATED_NEW", "UPDATED_OLD"])
    return "UpdateItem", _with_placeholders(
        {"TableName": TABLE, "Key": KEY, parameter: text, "ReturnValues": wanted}, text
    )


def _random_legacy_update(chance: random.Random) -> Request:
    some = list(VALUES.values())
    expected = {
        "ComparisonOperator": chance.choice(_COMPARISON_OPERATORS),
        "AttributeValueList": chance.choices(some, k=chance.choice([0, 1, 1, 1, 2])),
    }
    update = {
        "Action": chance.choice(["PUT", "ADD", "DELETE"]),
        **chance.choice([{}, *[{"Value": one} for one in some]]),
    }
    name = chance.choice(["a", "l", "absent"])
    clause = chance.choice([{"Expected": {name: expected}}, {"AttributeUpdates": {name: update}}])
    return "UpdateItem", {"TableName": TABLE, "Key": KEY, "ReturnValues": "ALL_NEW", **clause}


def _random_query(chance: random.Random) -> Request:
    name, partition, sort = chance.choice([(None, "pk", "sk"), ("local", "pk", "r"), ("by_g", "g", "r")])
    sort = sort if chance.random() < 0.9 else "a"
    test = chance.choice(["= :a", "< :a", "<= :a", "> :a", ">= :a", "<> :a", "BETWEEN :a AND :a"])
    options = {
        "IndexName": name,
        "Limit": chance.choice([None, 1, 3]),
        "ScanIndexForward": chance.choice([None, False]),
        "ConsistentRead": chance.choice([None, None, True]),
        "Select": chance.choice([None] * 6 + ["COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"]),
        "FilterExpression": chance.choice([None, None, "a < :a", "size(l) > :a", "r > :a"]),
        "ProjectionExpression": chance.choice([None, None, None, "sk, l[1]"]),
        "ReturnConsumedCapacity": chance.choice([None, "TOTAL", "INDEXES"]),
        "ExclusiveStartKey": chance.choice([None, None, {key: ITEMS[4][key] for key in ("pk", "sk", partition, sort)}]),
    }
    condition = {
        "KeyConditionExpression": f"{partition} = :p AND {sort} {test}",
        **values(p="p", a=chance.randrange(10)),
    }
    return "Query", {"TableName": TABLE, **condition, **{key: one for key, one in options.items() if one is not None}}


def _random_request(chance: random.Random) -> Request:
    name = chance.choice(["GetItem", "PutItem", "DeleteItem", "UpdateItem", "Query", "BatchGetItem", "BatchWriteItem"])
    return name, random_value_of_shape(chance, OPERATIONS[f"DynamoDB_20120810.{name}"].shape)
