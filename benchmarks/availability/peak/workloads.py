"""What the crowd asks for: the workloads, the data that they need, and the check of their counters.

`crowd/workloads.go` and `python_crowd.py` make the requests, with the same keys.
"""

import base64
from typing import Any, NamedTuple

from benchmarks.availability.peak.servers import Servers

VALUE = b"v" * 100
READ_KEYS, WRITTEN_KEYS = 1_000, 20_000
ALL_STORES, REDIS_STORES = ("quorate", "redis", "etcd"), ("quorate", "redis")
DYNAMODB_SIGNATURE = (
    "AWS4-HMAC-SHA256 Credential=dummy/20270101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
)


class Workload(NamedTuple):
    title: str
    protocol: str
    keys: int
    stores: tuple[str, ...] = ("quorate",)
    counters: str = ""
    """The prefix of the keys, or the table, that the workload increments."""


WORKLOADS = {
    "get": Workload("GET", "redis", READ_KEYS, ALL_STORES),
    "set": Workload("SET", "redis", WRITTEN_KEYS, ALL_STORES),
    "mget": Workload("MGET of 200 keys", "redis", READ_KEYS, ALL_STORES),
    "counters": Workload("pipeline of 10 INCRs and EXPIREs", "redis", 5_000, REDIS_STORES, "bench:count"),
    "script": Workload("script of 1 ms", "redis", 1_000, REDIS_STORES, "strict:count"),
    "http-get": Workload("HTTP GET", "http", READ_KEYS),
    "http-put": Workload("HTTP PUT", "http", WRITTEN_KEYS),
    "get-item": Workload("GetItem", "dynamodb", READ_KEYS),
    "batch-get": Workload("BatchGetItem of 25 items", "dynamodb", READ_KEYS),
    "scan": Workload("Scan of 100 items", "dynamodb", READ_KEYS),
    "update-item": Workload("UpdateItem", "dynamodb", WRITTEN_KEYS, counters="views"),
    "python-get": Workload("Python get", "python", READ_KEYS),
    "python-put": Workload("Python put", "python", WRITTEN_KEYS),
}


def prepare(servers: Servers, name: str) -> None:
    """Create the tables and keys that a workload expects."""
    workload = WORKLOADS[name]
    is_read = "get" in name or name == "scan"
    if workload.protocol == "dynamodb":
        create_table(servers, workload.counters or "items", READ_KEYS if is_read else 0)
    elif servers.store == "etcd":
        for first in range(0, READ_KEYS, 100):
            keys = [base64.b64encode(b"read%06d" % number).decode() for number in range(first, first + 100)]
            puts = [{"requestPut": {"key": key, "value": base64.b64encode(VALUE).decode()}} for key in keys]
            servers.post("/v3/kv/txn", {"success": puts})
    elif is_read:
        with servers.connect() as client:
            pipeline = client.pipeline(transaction=False)
            for number in range(READ_KEYS):
                pipeline.set(f"bench:read{number}", VALUE)
            pipeline.execute()


def call_dynamodb(servers: Servers, operation: str, **document: object) -> Any:
    headers = {
        "Content-Type": "application/x-amz-json-1.0",
        "X-Amz-Target": f"DynamoDB_20120810.{operation}",
        "Authorization": DYNAMODB_SIGNATURE,
    }
    return servers.post("/", document, headers)


def create_table(servers: Servers, table: str, items: int) -> None:
    if table in call_dynamodb(servers, "ListTables")["TableNames"]:
        return
    schema = {
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }
    call_dynamodb(servers, "CreateTable", TableName=table, BillingMode="PAY_PER_REQUEST", **schema)
    for first in range(0, items, 25):
        batch = [{"id": {"S": str(number)}, "text": {"S": VALUE.decode()}} for number in range(first, first + 25)]
        puts = [{"PutRequest": {"Item": item}} for item in batch]
        if call_dynamodb(servers, "BatchWriteItem", RequestItems={table: puts}).get("UnprocessedItems"):
            raise SystemExit(f"could not fill the table {table}")


class Counters:
    """The bounds of a workload's counters, over all of its runs."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._acknowledged = [0] * workload.keys
        self._attempted = [0] * workload.keys

    def add(self, acknowledged: list[int], attempted: list[int]) -> None:
        for number, (done, tried) in enumerate(zip(acknowledged, attempted, strict=True)):
            self._acknowledged[number] += done
            self._attempted[number] += tried

    def violations(self, values: list[int]) -> list[str]:
        wrong = [
            f"counter {number} is {value}, after {low} acknowledged and {high} possible increments"
            for number, (low, value, high) in enumerate(zip(self._acknowledged, values, self._attempted, strict=True))
            if not low <= value <= high
        ]
        return [f"{len(wrong)} counters are wrong: {wrong[0]}"] if wrong else []

    def read(self, servers: Servers) -> list[int]:
        name, values = self._workload.counters, [0] * self._workload.keys
        if name and self._workload.protocol == "dynamodb":
            position: dict[str, object] = {}
            while True:
                page = call_dynamodb(servers, "Scan", TableName=name, ConsistentRead=True, Limit=1_000, **position)
                for item in page["Items"]:
                    values[int(item["id"]["S"])] = int(item["seen"]["N"])
                if "LastEvaluatedKey" not in page:
                    break
                position = {"ExclusiveStartKey": page["LastEvaluatedKey"]}
        elif name:
            with servers.connect() as client:
                for first in range(0, len(values), 100):
                    found = client.mget([f"{name}{number}" for number in range(first, first + 100)])
                    values[first : first + 100] = [int(value or 0) for value in found]
        return values
