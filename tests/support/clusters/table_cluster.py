"""A small cluster whose nodes answer requests of DynamoDB's API, without sockets."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from quorate.api.dynamodb import service
from quorate.api.dynamodb.call import Call
from quorate.base import steps
from quorate.data.database import Database
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.idempotency import Attempt
from quorate.data.tables.upkeep import TableUpkeep
from quorate.metadata.users import ADMIN_ACCOUNT, Account
from tests.support.clusters.membership_cluster import MembershipCluster

Document = dict[str, Any]
TABLE = "things"


class Refused(Exception):
    def __init__(self, reply: service.Reply) -> None:
        super().__init__(f"{reply.error}: {reply.document.get('message') or reply.document.get('Message')}")
        self.status, self.kind, self.document = reply.status, reply.error, reply.document


def value(plain: Any) -> Document:
    """The attribute value of a Python value."""
    if plain is None or isinstance(plain, bool):
        return {"NULL": True} if plain is None else {"BOOL": plain}
    if isinstance(plain, dict):
        return {"M": item(**plain)}
    if isinstance(plain, list):
        return {"L": list(map(value, plain))}
    if isinstance(plain, set):
        return {"SS" if isinstance(min(plain), str) else "NS": list(map(str, sorted(plain)))}
    return {"S" if isinstance(plain, str) else "N": str(plain)}


def item(**plain: Any) -> Document:
    return {name: value(one) for name, one in plain.items()}


def values(**plain: Any) -> Document:
    return {"ExpressionAttributeValues": {f":{name}": value(one) for name, one in plain.items()}} if plain else {}


def key_schema(*names: str) -> list[Document]:
    return [{"AttributeName": name, "KeyType": kind} for name, kind in zip(names, ("HASH", "RANGE"), strict=False)]


def index(name: str, *keys: str, projection: str = "ALL") -> Document:
    return {"IndexName": name, "KeySchema": key_schema(*keys), "Projection": {"ProjectionType": projection}}


def definition(kinds: dict[str, str] | None = None, **more: Any) -> Document:
    """Return the definition of a table whose keys are `pk`, and `sk` if `kinds` has it."""
    kinds = kinds or {"pk": "S"}
    return {
        "TableName": TABLE,
        "AttributeDefinitions": [{"AttributeName": name, "AttributeType": kind} for name, kind in kinds.items()],
        "KeySchema": key_schema(*[name for name in ("pk", "sk") if name in kinds]),
        "BillingMode": "PAY_PER_REQUEST",
        **more,
    }


class TableCluster(MembershipCluster):
    """A cluster that takes requests of DynamoDB's API."""

    def __init__(self, size: int = 3, **more: Any) -> None:
        self._parts: dict[int, tuple[Database, Catalog]] = {}
        super().__init__(size, **more)

    def parts(self, node: int) -> tuple[Database, Catalog]:
        if node not in self._parts or self._parts[node][1].node is not self.nodes[node]:
            ports = self.ports[node]
            self._parts[node] = Database(self.nodes[node], ports, ports, ports.random), Catalog(self.nodes[node])
        return self._parts[node]

    def send(
        self,
        operation: str,
        request: Any,
        node: int = 1,
        account: Account = ADMIN_ACCOUNT,
        attempt: Attempt | None = None,
    ) -> list[service.Reply]:
        """Send a request, and return a list that will receive the reply."""
        database, catalog = self.parts(node)
        target = next((name for name in service.OPERATIONS if name.endswith(f".{operation}")), operation)
        body = request if isinstance(request, bytes) else json.dumps(request).encode()
        replies: list[service.Reply] = []
        call = Call(Session(database, account), catalog, attempt=attempt)
        steps.run(service.respond(call, target, body), replies.append)
        return replies

    def until(self, condition: Callable[[], Any]) -> None:
        self.run_until(condition, step_ms=1)

    def ask(self, operation: str, node: int = 1, account: Account = ADMIN_ACCOUNT, **request: Any) -> Document:
        """Send a request, by default for `TABLE`, and return its reply. Raises `Refused` on an error."""
        replies = self.send(operation, {"TableName": TABLE, **request}, node, account)
        self.until(lambda: replies)
        if replies[0].error:
            raise Refused(replies[0])
        return json.loads(msgspec.json.encode(replies[0].document))

    def create(self, kinds: dict[str, str] | None = None, **more: Any) -> Document:
        return self.ask("CreateTable", **definition(kinds, **more))["TableDescription"]

    def pages(self, operation: str, **request: Any) -> Iterator[Document]:
        while True:
            yield (page := self.ask(operation, **request))
            if "LastEvaluatedKey" not in page:
                return
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    def items(self, operation: str = "Scan", **request: Any) -> list[Document]:
        return [one for page in self.pages(operation, **request) for one in page["Items"]]

    def records(self, arn: str, node: int = 1, kind: str = "TRIM_HORIZON", **start: Any) -> list[Document]:
        """Return the records of all shards of a stream, shard by shard."""
        found = []
        for shard in self.ask("DescribeStream", node, StreamArn=arn)["StreamDescription"]["Shards"]:
            place = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": kind, **start}
            iterator = self.ask("GetShardIterator", node, **place)["ShardIterator"]
            while (page := self.ask("GetRecords", node, ShardIterator=iterator, Limit=17))["Records"]:
                found += page["Records"]
                iterator = page["NextShardIterator"]
        return found

    def keep_up(self) -> None:
        """Run one round of background work on every node."""
        for node in [number for number in self.nodes if self.ports[number].alive]:
            ended: list[None] = []
            steps.run(TableUpkeep(self.nodes[node], *self.parts(node)).round(), ended.append)
            self.until(lambda: ended)  # noqa: B023
