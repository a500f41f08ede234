"""Requests that Quorate could answer, but refuses because DynamoDB does."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.table_cluster import TABLE, Refused, TableCluster, definition, index, item, values

KEY = {"TableName": TABLE, "Key": item(pk="a", sk="b")}
LONG = "n" * 65_536
SET = {**KEY, "UpdateExpression": "SET g = :v"}
FILTER = {"FilterExpression": "extra = :v", **values(v="a")}


@pytest.fixture(scope="module")
def indexed() -> TableCluster:
    """A cluster whose table has a global and a local index."""
    cluster = TableCluster(1)
    cluster.create(
        {"pk": "S", "sk": "S", "g": "S"},
        TableName=f"arn:aws:dynamodb:us-east-1:000000000000:table/{TABLE}",
        GlobalSecondaryIndexes=[index("global", "g", projection="KEYS_ONLY")],
        LocalSecondaryIndexes=[index("local", "pk", "g", projection="KEYS_ONLY")],
    )
    return cluster


@pytest.mark.sample(8)
@pytest.mark.parametrize(
    ("operation", "sent", "error"),
    [
        ("UpdateItem", {**KEY, "UpdateExpression": "REMOVE #n", "ExpressionAttributeNames": {"#n": LONG}}, "too large"),
        ("UpdateItem", {**KEY, "AttributeUpdates": {LONG: {"Value": {"N": "1"}}}}, "too large"),
        ("ListBackups", {"Limit": 0}, "'limit' failed"),
        ("ListContributorInsights", {"TableName": "absent"}, "^ResourceNotFound"),
        ("DescribeStream", {"StreamArn": "a" * 37, "ShardFilter": {"Type": "ALL"}}, r"\[CHILD_SHARDS\]"),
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


ONE = "1 validation error detected: "
PUT = {"Item": item(pk="a", sk="b")}
BAD_FILTER = {"FilterExpression": "a = :v", "ExpressionAttributeValues": {":v": {"N": ""}}}
BAD_CHOICES = dict.fromkeys(["ConditionalOperator", "ReturnConsumedCapacity", "ReturnValues"], "?")
COLD = {"WarmThroughput": {"ReadUnitsPerSecond": 20_000, "WriteUnitsPerSecond": 3_999}}
PK = {"AttributeName": "pk", "AttributeType": "S"}
NO_NUMBER = "The parameter cannot be converted to a numeric value"


@pytest.mark.parametrize(
    ("operation", "sent", "message"),
    [
        ("UpdateItem", {**KEY, "UpdateExpression": "SET n = :a + :b", **values(a=10**50, b=1)}, "Number overflow.*"),
        ("PutItem", {"Item": {"n": {"N": "1e-123456789012"}}}, f"{ONE}Number underflow.*"),
        ("PutItem", {"Item": {"s": {"SS": list("zyzx")}}}, f'{ONE}.*"y", "z", "z", "x".*'),
        ("PutItem", {"Item": {"n": {"N": "0.0e126"}}}, f"{ONE}Number overflow.*"),
        ("PutItem", {"Item": {"n": {"N": "-0E-200"}}}, f"{ONE}Number underflow.*"),
        ("GetItem", {**KEY, "TableName": "?"}, f"{ONE}.* length greater than or equal to 3"),
        ("UpdateItem", {**KEY, "TableName": "?"}, "2 validation .* pattern: .* length greater than or equal to 3"),
        ("DescribeTable", {"TableName": "𝄞" * 200}, "2 validation .* less than or equal to 255; .* pattern: .*"),
        ("PutItem", BAD_CHOICES, "4 .*'returnValues'.*'conditionalOperator'.*'item'.*'returnConsumedCapacity'.*"),
        ("UpdateItem", BAD_CHOICES, "4 .*'returnConsumedCapacity'.*'returnValues'.*'conditionalOperator'.*'key'.*"),
        ("DeleteItem", BAD_CHOICES, "4 .*'returnValues'.*'conditionalOperator'.*'returnConsumedCapacity'.*'key'.*"),
        ("CreateTable", definition(AttributeDefinitions=2 * [PK]), ".*Duplicate AttributeName.*: pk"),
        ("CreateTable", definition(**COLD), ".*WriteUnitsPerSecond .* for table is lower than initial throughput.*"),
        ("CreateTable", definition(GlobalSecondaryIndexes=[index("cold", "pk") | COLD]), ".* for index cold is .*"),
        ("UpdateTable", COLD, ".*decreasing WarmThroughput is not supported"),
        ("Scan", {"Select": "SPECIFIC_ATTRIBUTES"}, f"{ONE}Must specify .*"),
        ("Scan", {"Limit": 0}, f"{ONE}Value at 'Limit' .*"),
        ("Scan", {"Segment": -1, "TotalSegments": 1}, f"{ONE}Value at 'Segment' .*"),
        ("Scan", {"ExclusiveStartKey": item(pk="a")}, "The provided starting key is invalid"),
        ("ListStreams", {"ExclusiveStartStreamArn": "a" * 40}, "Invalid ExclusiveStartStreamArn"),
        ("TransactWriteItems", {"TransactItems": [{}]}, "Invalid Request: .*"),
        (
            "TransactWriteItems",
            {"TransactItems": [{"Delete": KEY | {"Key": {"a": {}, "": {}}}}]},
            "Empty attribute name",
        ),
        ("DeleteItem", {**KEY, **values(v=1)}, f"{ONE}.* when using expressions"),
        ("Query", {"KeyConditionExpression": "pk = :v", **BAD_FILTER}, f"{NO_NUMBER}: "),
        ("Scan", BAD_FILTER, f"ExpressionAttributeValues contains invalid value: {NO_NUMBER} for key :v"),
        ("Query", {"KeyConditionExpression": "pk = :v", "Limit": 0}, f"{ONE}Value at 'Limit' .*"),
        ("BatchGetItem", {"RequestItems": {TABLE: {"Keys": []}}}, f"{ONE}Value at 'RequestItems.things.member.Keys.*"),
        ("BatchWriteItem", {"RequestItems": {"a b": [{"PutRequest": PUT}]}}, f"{ONE}.*Map keys must satisfy.*"),
        ("BatchWriteItem", {"RequestItems": {TABLE: [{"PutRequest": PUT}] * 99}}, r".*'\{things=\[Write.*\]\}' at .*"),
        (
            "TransactWriteItems",
            {"TransactItems": [{"Put": PUT | {"TableName": "absent"}}, {"Update": SET}]},
            "Invalid UpdateExpression.*",
        ),
    ],
)
def test_errors_have_the_messages_of_dynamodb_that_programs_match(
    indexed: TableCluster, operation: str, sent: Any, message: str
) -> None:
    with pytest.raises(Refused, match=f"^ValidationException: {message}$"):
        indexed.ask(operation, **sent)


def test_subtracting_tiny_numbers_may_give_zero(indexed: TableCluster) -> None:
    tiny = {"ExpressionAttributeValues": {":v": {"N": "1.5e-130"}}}
    reply = indexed.ask("UpdateItem", **KEY, UpdateExpression="SET n = :v - :v", ReturnValues="UPDATED_NEW", **tiny)
    assert reply["Attributes"] == item(n=0)


@pytest.mark.parametrize("padding", [0, 40_000])
def test_a_string_with_invalid_unicode_gets_a_specific_error(padding: int) -> None:
    cluster = TableCluster(1)
    for text in (rb"\ud83d", rb"\ud83d and more", rb"\ude00", rb"\ud83d\u0041", b"\xed\xa0\xbd", b"\xff"):
        body = b'{"TableName":"things",%b"Item":{"pk":{"S":"%b"}}}' % (b" " * padding, text)
        replies = cluster.send("PutItem", body)
        cluster.until(replies.copy)
        assert (replies[0].status, replies[0].error) == (400, "SerializationException")
        assert "UTF-8" in replies[0].document["Message"]
