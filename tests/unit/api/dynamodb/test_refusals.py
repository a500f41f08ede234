"""Requests that Quorate could answer, but refuses because DynamoDB does."""

from typing import Any

import pytest

from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, definition, index, item, values

pytestmark = pytest.mark.cheap_cases

KEY = {"TableName": TABLE, "Key": item(pk="a", sk="b")}
OVERSIZED_NAME = "n" * 65_536
UPDATE_REQUEST = {**KEY, "UpdateExpression": "SET g = :v"}
FILTER_PARAMETERS = {"FilterExpression": "extra = :v", **values(v="a")}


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
        (
            "UpdateItem",
            {**KEY, "UpdateExpression": "REMOVE #n", "ExpressionAttributeNames": {"#n": OVERSIZED_NAME}},
            "too large",
        ),
        ("UpdateItem", {**KEY, "AttributeUpdates": {OVERSIZED_NAME: {"Value": {"N": "1"}}}}, "too large"),
        ("ListBackups", {"Limit": 0}, "'limit' failed"),
        ("ListContributorInsights", {"TableName": "absent"}, "^ResourceNotFound"),
        ("DescribeStream", {"StreamArn": "a" * 37, "ShardFilter": {"Type": "ALL"}}, r"\[CHILD_SHARDS\]"),
        ("GetItem", {**KEY, "AttributesToGet": [""]}, "Empty attribute name"),
        ("DeleteItem", {**KEY, "ConditionExpression": "a = :v", **values(v="x" * 2**21)}, "exceeds max size"),
        (
            "UpdateItem",
            {**UPDATE_REQUEST, "ConditionExpression": "attribute_exists(pk)", **values(v=1)},
            "Type mismatch",
        ),
        ("TransactWriteItems", {"TransactItems": [{"Update": UPDATE_REQUEST | values(v="")}]}, "^ValidationException"),
        ("TransactWriteItems", {"TransactItems": [{"Update": UPDATE_REQUEST | values(v=1)}]}, r"\[ValidationError\]"),
        ("TransactGetItems", {"TransactItems": [{"Get": KEY | {"Key": item(pk="", sk="b")}}]}, r"\[ValidationError\]"),
        (
            "Query",
            {"IndexName": "global", "KeyConditionExpression": "g = :v", **FILTER_PARAMETERS},
            r"project.*\[extra\]",
        ),
        (
            "Query",
            {"IndexName": "local", "KeyConditionExpression": "pk = :v", **FILTER_PARAMETERS},
            r"project.*\[extra\]",
        ),
    ],
)
def test_a_bad_request_is_refused(indexed: TableCluster, operation: str, sent: Any, error: str) -> None:
    with pytest.raises(Refused, match=error):
        indexed.ask(operation, **sent)


ONE_ERROR_PREFIX = "1 validation error detected: "
PUT_PARAMETERS = {"Item": item(pk="a", sk="b")}
BAD_FILTER = {"FilterExpression": "a = :v", "ExpressionAttributeValues": {":v": {"N": ""}}}
BAD_CHOICES = dict.fromkeys(["ConditionalOperator", "ReturnConsumedCapacity", "ReturnValues"], "?")
TOO_LOW_WARM_THROUGHPUT = {"WarmThroughput": {"ReadUnitsPerSecond": 20_000, "WriteUnitsPerSecond": 3_999}}
PK_DEFINITION = {"AttributeName": "pk", "AttributeType": "S"}
NOT_A_NUMBER_MESSAGE = "The parameter cannot be converted to a numeric value"


@pytest.mark.parametrize(
    ("operation", "sent", "message"),
    [
        ("UpdateItem", {**KEY, "UpdateExpression": "SET n = :a + :b", **values(a=10**50, b=1)}, "Number overflow.*"),
        ("PutItem", {"Item": {"n": {"N": "1e-123456789012"}}}, f"{ONE_ERROR_PREFIX}Number underflow.*"),
        ("PutItem", {"Item": {"s": {"SS": list("zyzx")}}}, f'{ONE_ERROR_PREFIX}.*"y", "z", "z", "x".*'),
        ("PutItem", {"Item": {"n": {"N": "0.0e126"}}}, f"{ONE_ERROR_PREFIX}Number overflow.*"),
        ("PutItem", {"Item": {"n": {"N": "-0E-200"}}}, f"{ONE_ERROR_PREFIX}Number underflow.*"),
        ("GetItem", {**KEY, "TableName": "?"}, f"{ONE_ERROR_PREFIX}.* length greater than or equal to 3"),
        ("UpdateItem", {**KEY, "TableName": "?"}, "2 validation .* pattern: .* length greater than or equal to 3"),
        ("DescribeTable", {"TableName": "𝄞" * 200}, "2 validation .* less than or equal to 255; .* pattern: .*"),
        ("PutItem", BAD_CHOICES, "4 .*'returnValues'.*'conditionalOperator'.*'item'.*'returnConsumedCapacity'.*"),
        ("UpdateItem", BAD_CHOICES, "4 .*'returnConsumedCapacity'.*'returnValues'.*'conditionalOperator'.*'key'.*"),
        ("DeleteItem", BAD_CHOICES, "4 .*'returnValues'.*'conditionalOperator'.*'returnConsumedCapacity'.*'key'.*"),
        ("CreateTable", definition(AttributeDefinitions=2 * [PK_DEFINITION]), ".*Duplicate AttributeName.*: pk"),
        (
            "CreateTable",
            definition(**TOO_LOW_WARM_THROUGHPUT),
            ".*WriteUnitsPerSecond .* for table is lower than initial throughput.*",
        ),
        (
            "CreateTable",
            definition(GlobalSecondaryIndexes=[index("cold", "pk") | TOO_LOW_WARM_THROUGHPUT]),
            ".* for index cold is .*",
        ),
        ("UpdateTable", TOO_LOW_WARM_THROUGHPUT, ".*decreasing WarmThroughput is not supported"),
        ("Scan", {"Select": "SPECIFIC_ATTRIBUTES"}, f"{ONE_ERROR_PREFIX}Must specify .*"),
        ("Scan", {"Limit": 0}, f"{ONE_ERROR_PREFIX}Value at 'Limit' .*"),
        ("Scan", {"Segment": -1, "TotalSegments": 1}, f"{ONE_ERROR_PREFIX}Value at 'Segment' .*"),
        ("Scan", {"ExclusiveStartKey": item(pk="a")}, "The provided starting key is invalid"),
        ("ListStreams", {"ExclusiveStartStreamArn": "a" * 40}, "Invalid ExclusiveStartStreamArn"),
        ("TransactWriteItems", {"TransactItems": [{}]}, "Invalid Request: .*"),
        (
            "TransactWriteItems",
            {"TransactItems": [{"Delete": KEY | {"Key": {"a": {}, "": {}}}}]},
            "Empty attribute name",
        ),
        ("DeleteItem", {**KEY, **values(v=1)}, f"{ONE_ERROR_PREFIX}.* when using expressions"),
        ("Query", {"KeyConditionExpression": "pk = :v", **BAD_FILTER}, f"{NOT_A_NUMBER_MESSAGE}: "),
        ("Scan", BAD_FILTER, f"ExpressionAttributeValues contains invalid value: {NOT_A_NUMBER_MESSAGE} for key :v"),
        ("Query", {"KeyConditionExpression": "pk = :v", "Limit": 0}, f"{ONE_ERROR_PREFIX}Value at 'Limit' .*"),
        (
            "BatchGetItem",
            {"RequestItems": {TABLE: {"Keys": []}}},
            f"{ONE_ERROR_PREFIX}Value at 'RequestItems.things.member.Keys.*",
        ),
        (
            "BatchWriteItem",
            {"RequestItems": {"a b": [{"PutRequest": PUT_PARAMETERS}]}},
            f"{ONE_ERROR_PREFIX}.*Map keys must satisfy.*",
        ),
        (
            "BatchWriteItem",
            {"RequestItems": {TABLE: [{"PutRequest": PUT_PARAMETERS}] * 99}},
            r".*'\{things=\[Write.*\]\}' at .*",
        ),
        (
            "TransactWriteItems",
            {"TransactItems": [{"Put": PUT_PARAMETERS | {"TableName": "absent"}}, {"Update": UPDATE_REQUEST}]},
            "Invalid UpdateExpression.*",
        ),
    ],
)
def test_validation_errors_have_the_same_messages_as_in_dynamodb(
    indexed: TableCluster, operation: str, sent: Any, message: str
) -> None:
    with pytest.raises(Refused, match=f"^ValidationException: {message}$"):
        indexed.ask(operation, **sent)


def test_subtracting_a_tiny_number_from_itself_gives_zero_instead_of_an_underflow(indexed: TableCluster) -> None:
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
