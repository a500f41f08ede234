"""DynamoDB's operations, on one large table, and on small ones with an index or a stream."""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import cached_property, partial
from http.client import HTTPConnection
from typing import Any

from benchmarks.features.dataset import KEYS_PER_TAG, Dataset, Inputs
from benchmarks.features.http_cases import send
from benchmarks.features.timing import Call, Case, Group
from benchmarks.other_stores.dynamodb import (
    CLIENTS,
    SIGNATURE_HEADERS,
    create_table_request,
    encode_dynamodb_request,
    item_key,
    send_all,
)

BATCH_ITEMS_MAX = 25
HEADERS = dict(line.split(": ", 1) for line in SIGNATURE_HEADERS.splitlines())
INDEX = {"IndexName": "by_g", "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}]}
STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
SMALL_TABLE_ITEMS_MAX = 1_000
CONCURRENT_PUTS = 2_000

Request = tuple[str, dict[str, Any]]
"""An operation and its parameters."""


class Tables:
    """Creates each table when a case first names it. A partition key has ten items."""

    def __init__(self, data: Dataset) -> None:
        self._data = data
        self.small_size = min(data.size, SMALL_TABLE_ITEMS_MAX)

    def _create(self, name: str, size: int, **options: Any) -> str:
        addresses = [self._data.http_address]
        asyncio.run(send_all(addresses, [create_table_request(name, **options)], clients=1))
        puts = [{"PutRequest": {"Item": make_item(at, self._data.values[at])}} for at in range(size)]
        batches = [
            encode_dynamodb_request("BatchWriteItem", RequestItems={name: puts[first : first + BATCH_ITEMS_MAX]})
            for first in range(0, size, BATCH_ITEMS_MAX)
        ]
        asyncio.run(send_all(addresses, batches))
        return name

    @cached_property
    def large(self) -> str:
        return self._create("large", self._data.size)

    @cached_property
    def small(self) -> str:
        return self._create("small", self.small_size)

    @cached_property
    def indexed(self) -> str:
        index = {**INDEX, "Projection": {"ProjectionType": "ALL"}}
        return self._create("indexed", self.small_size, GlobalSecondaryIndexes=[index])

    @cached_property
    def streamed(self) -> str:
        return self._create("streamed", self.small_size, StreamSpecification=STREAM)


def make_item(number: int, value: str) -> dict[str, Any]:
    return {**item_key(number), "g": item_key(number)["pk"], "v": {"S": value}}


def _reads(tables: Tables) -> dict[str, Callable[[Inputs], Request]]:
    def key(one: Inputs) -> dict[str, Any]:
        return {"TableName": tables.large, "Key": item_key(one.number)}

    def select(one: Inputs) -> str:
        return f"SELECT * FROM {tables.large} WHERE pk = 'p{one.tag}' AND sk = {one.number}"

    return {
        "GetItem": lambda one: ("GetItem", key(one)),
        "GetItem, projected": lambda one: ("GetItem", {**key(one), "ProjectionExpression": "v, g"}),
        "SELECT of one item": lambda one: ("ExecuteStatement", {"Statement": select(one)}),
        "TransactGetItems of one": lambda one: ("TransactGetItems", {"TransactItems": [{"Get": key(one)}]}),
        "DescribeTable": lambda one: ("DescribeTable", {"TableName": tables.large}),
        "ListTables": lambda one: ("ListTables", {}),
    }


def _reads_of_ten(tables: Tables) -> dict[str, Callable[[Inputs], Request]]:
    def query(table: str, name: str, number: int, **more: Any) -> Request:
        condition = {"KeyConditionExpression": f"{name} = :p"}
        values = {"ExpressionAttributeValues": {":p": item_key(number)["pk"]}}
        return "Query", {"TableName": table, **condition, **values, **more}

    def keys(one: Inputs) -> dict[str, Any]:
        return {tables.large: {"Keys": [item_key(one.tag * KEYS_PER_TAG + at) for at in range(KEYS_PER_TAG)]}}

    def scan(**more: Any) -> Request:
        return "Scan", {"TableName": tables.large, "Limit": KEYS_PER_TAG, **more}

    def select(one: Inputs) -> str:
        return f"SELECT * FROM {tables.large} WHERE pk = 'p{one.tag}'"

    return {
        "Query of ten items": lambda one: query(tables.large, "pk", one.number),
        "Query, backwards": lambda one: query(tables.large, "pk", one.number, ScanIndexForward=False),
        "Query, filtered": lambda one: query(tables.large, "pk", one.number, FilterExpression="attribute_exists(v)"),
        "Query of an index": lambda one: query(tables.indexed, "g", one.number % tables.small_size, IndexName="by_g"),
        "SELECT of ten items": lambda one: ("ExecuteStatement", {"Statement": select(one)}),
        "BatchGetItem of ten": lambda one: ("BatchGetItem", {"RequestItems": keys(one)}),
        "Scan of ten": lambda one: scan(),
        "Scan of ten, in a segment": lambda one: scan(Segment=one.number % 7, TotalSegments=7),
    }


def _writes(tables: Tables) -> dict[str, Callable[[Inputs], Request]]:
    def put(table: str, one: Inputs, **more: Any) -> dict[str, Any]:
        return {"TableName": table, "Item": make_item(one.number % tables.small_size, one.value), **more}

    def update(expression: str, value: dict[str, str], one: Inputs) -> Request:
        clauses = {"UpdateExpression": expression, "ExpressionAttributeValues": {":v": value}}
        return "UpdateItem", {"TableName": tables.large, "Key": item_key(one.number), **clauses}

    def statement(one: Inputs) -> str:
        return f"UPDATE {tables.large} SET v = '{one.value}' WHERE pk = 'p{one.tag}' AND sk = {one.number}"

    def transaction(one: Inputs) -> dict[str, Any]:
        return {"TransactItems": [{"Put": put(tables.small, one)}], "ClientRequestToken": one.new}

    return {
        "PutItem": lambda one: ("PutItem", put(tables.small, one)),
        "PutItem, conditional": lambda one: ("PutItem", put(tables.small, one, ConditionExpression="pk = g")),
        "PutItem with an index": lambda one: ("PutItem", put(tables.indexed, one)),
        "PutItem with a stream": lambda one: ("PutItem", put(tables.streamed, one)),
        "UpdateItem, SET": lambda one: update("SET v = :v", {"S": one.value}, one),
        "UpdateItem, ADD": lambda one: update("ADD n :v", {"N": "1"}, one),
        "UPDATE": lambda one: ("ExecuteStatement", {"Statement": statement(one)}),
        "TransactWriteItems of one": lambda one: ("TransactWriteItems", transaction(one)),
        "DeleteItem": lambda one: ("DeleteItem", {"TableName": tables.large, "Key": item_key(-one.serial)}),
    }


def _prepare(data: Dataset, connection: HTTPConnection, make_request: Callable[[Inputs], Request]) -> Call:
    inputs = Inputs(data)
    operation, parameters = make_request(inputs)
    headers = {**HEADERS, "X-Amz-Target": f"DynamoDB_20120810.{operation}", "amz-sdk-invocation-id": inputs.new}
    return partial(send, connection, "POST", "/", json.dumps(parameters), headers)


def _prepare_concurrent_puts(data: Dataset, tables: Tables, table: str) -> Call:
    name, numbers = getattr(tables, table), data.random.choices(range(SMALL_TABLE_ITEMS_MAX), k=CONCURRENT_PUTS)
    puts = [
        encode_dynamodb_request("PutItem", TableName=name, Item=make_item(at, data.text(10, 120))) for at in numbers
    ]
    return lambda: asyncio.run(send_all([data.http_address], puts))


def groups(data: Dataset) -> Iterator[Group]:
    tables = Tables(data)
    for requests in _reads(tables), _reads_of_ten(tables), _writes(tables):
        with closing(HTTPConnection(data.http_address)) as connection:
            cases = [Case(name, partial(_prepare, data, connection, make)) for name, make in requests.items()]
            yield Group("dynamodb", cases)
    cases = [
        Case(
            f"PutItem, {CLIENTS} clients, {table}",
            partial(_prepare_concurrent_puts, data, tables, table),
            CONCURRENT_PUTS,
        )
        for table in ("small", "indexed", "streamed")
    ]
    yield Group("dynamodb", cases)
