"""The clients' operations on one DynamoDB table, and the checks of their results.

| check | meaning |
|---|---|
| bank | Transfers keep the sum of the accounts. |
| once | An append is in its list once if it was acknowledged, never if it was refused, and never twice. |
| index | A query finds a write that was acknowledged. In the end, every index equals a scan. |
| stream, feed | A copy of the table that a reader has built from the stream or feed equals a scan. |
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

from quorate.data.tables.table import bucket_of
from quorate_testing.sim.base.history import FAILED, OK, Outcome
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.copies import FeedCopy, StreamCopy, item_name
from quorate_testing.sim.tables.sdk import Document, Link, Sdk
from quorate_testing.sim.transactions.dialogue import Table

NAME: Final = "ledger"
"""The name of the table."""
BUCKET: Final = bucket_of(NAME)
INDEX_GROUPS: Final = ("a", "b", "c")
ACCOUNT_KEYS: Final = [f"{'pq'[number % 2]}/account{number}" for number in range(4)]
LIST_KEYS: Final = ["r/list0", "s/list1"]
OTHER_KEYS: Final = [f"{'pqrs'[number % 4]}/other{number}" for number in range(12)]
INDEXES: Final = {"by_group": ("g", "n"), "local": ("pk", "n"), "added": ("g", "sk")}
SMALL_TABLES_MAX: Final = 2
_ATTRIBUTE_TYPES: Final = {"pk": "S", "sk": "S", "g": "S", "n": "N"}
_ATTRIBUTE_DEFINITIONS: Final = [
    {"AttributeName": name, "AttributeType": kind} for name, kind in _ATTRIBUTE_TYPES.items()
]


def key_of(name: str) -> Document:
    return {attribute: {"S": part} for attribute, part in zip(("pk", "sk"), name.split("/"), strict=True)}


def key_schema(*names: str) -> list[Document]:
    return [{"AttributeName": name, "KeyType": kind} for name, kind in zip(names, ("HASH", "RANGE"), strict=True)]


def _provisioned_throughput(shards: int) -> Document:
    return {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1_000 * max(1, shards)}}


def _index_definition(name: str) -> Document:
    return {"IndexName": name, "KeySchema": key_schema(*INDEXES[name]), "Projection": {"ProjectionType": "ALL"}}


def update_request(name: str, expression: str, **values: Any) -> Document:
    given = {f":{placeholder}": value for placeholder, value in values.items()}
    return {"TableName": NAME, "Key": key_of(name), "UpdateExpression": expression, "ExpressionAttributeValues": given}


def _query_request(index: str, value: Document, limit: int) -> Document:
    condition = {"KeyConditionExpression": f"{INDEXES[index][0]} = :v", "ExpressionAttributeValues": {":v": value}}
    return {"TableName": NAME, "IndexName": index, "Limit": limit, **condition}


class Ledger:
    """The clients' operations on the table, and the audit of its indexes, stream and feed."""

    def __init__(self, link: Link, table: Table, shards: int) -> None:
        """`shards` is the number of shards of the table's stream, or 0 if it has no stream."""
        self._sdk = Sdk(link, table)
        self._table = table
        self._shards = shards
        self._append_outcomes: dict[str, Outcome] = {}
        self._small_table_count = 0
        self._indexes = ["by_group", "local"]
        self._stream: StreamCopy | None = None
        self._feed = FeedCopy(link, table, BUCKET)
        self.audit_copies: Callable[[SeededRng, dict[str, Document]], Awaitable[bool]] | None = None
        """Set if reads may be local, and therefore old (`local_reads`)."""

    async def create(self, rng: SeededRng) -> bool:
        """Create the table, and return True if it now exists. The caller turns its change feed on."""
        request: Document = {
            "TableName": NAME,
            "AttributeDefinitions": _ATTRIBUTE_DEFINITIONS,
            "KeySchema": key_schema("pk", "sk"),
        }
        request |= _provisioned_throughput(self._shards) | {"LocalSecondaryIndexes": [_index_definition("local")]}
        request["GlobalSecondaryIndexes"] = [_index_definition("by_group") | _provisioned_throughput(1)]
        if self._shards:
            request["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
        created = await self._sdk.call(rng, "CreateTable", request, expected="ResourceInUseException")
        if created.outcome == FAILED and created.value != "ResourceInUseException":
            return False
        described = await self._sdk.call(rng, "DescribeTable", {"TableName": NAME}, "ResourceNotFoundException")
        if not described.ok or not self._shards:
            return described.ok
        arn = described.value["Table"]["LatestStreamArn"]
        stream = await self._sdk.call(rng, "DescribeStream", {"StreamArn": arn})
        if stream.ok:
            shards = [shard["ShardId"] for shard in stream.value["StreamDescription"]["Shards"]]
            self._stream = StreamCopy(self._sdk, self._table, arn, shards)
        return stream.ok

    async def add_index(self, rng: SeededRng) -> None:
        updates = [{"Create": _index_definition("added") | _provisioned_throughput(1)}]
        request = {
            "TableName": NAME,
            "AttributeDefinitions": _ATTRIBUTE_DEFINITIONS,
            "GlobalSecondaryIndexUpdates": updates,
        }
        if (await self._sdk.call(rng, "UpdateTable", request, expected="ValidationException")).ok:
            self._indexes.append("added")

    async def take_turn(self, rng: SeededRng) -> None:
        forms = [
            *[self._transfer_money] * 3,
            *[self._append] * 2,
            *[self._overwrite] * 2,
            self._read_total,
            self._check_new_item_is_indexed,
        ]
        if self._small_table_count < SMALL_TABLES_MAX and rng.chance(0.03):
            await self._create_and_describe_table(rng)
        else:
            await rng.choice(forms)(rng)

    def _new_append(self, rng: SeededRng) -> tuple[str, Document]:
        mark = f"m{next(self._table.numbers)}"
        expression = "SET marks = list_append(if_not_exists(marks, :none), :mark)"
        return mark, update_request(rng.choice(LIST_KEYS), expression, none={"L": []}, mark={"L": [{"S": mark}]})

    async def _append(self, rng: SeededRng) -> None:
        mark, update = self._new_append(rng)
        self._append_outcomes[mark] = (await self._sdk.call(rng, "UpdateItem", update)).outcome

    async def _transfer_money(self, rng: SeededRng) -> None:
        amount, (mark, append) = 1 + rng.below(50), self._new_append(rng)
        updates = [
            update_request(name, "ADD n :n SET g = :g", n={"N": str(change)}, g={"S": rng.choice(INDEX_GROUPS)})
            for name, change in zip(rng.sample(ACCOUNT_KEYS, 2), (-amount, amount), strict=True)
        ]
        request = {"TransactItems": [{"Update": one} for one in (*updates, append)], "ClientRequestToken": mark}
        self._append_outcomes[mark] = (await self._sdk.call(rng, "TransactWriteItems", request)).outcome

    async def _overwrite(self, rng: SeededRng) -> None:
        key = key_of(rng.choice(OTHER_KEYS))
        if rng.chance(0.3):
            await self._sdk.call(rng, "DeleteItem", {"TableName": NAME, "Key": key})
        else:
            more = {
                "g": {"S": rng.choice(INDEX_GROUPS)},
                "n": {"N": str(rng.below(9))},
                "note": {"S": self._table.pad("x")},
            }
            item = key | {name: value for name, value in more.items() if rng.chance(0.8)}
            await self._sdk.call(rng, "PutItem", {"TableName": NAME, "Item": item})

    async def _read_total(self, rng: SeededRng) -> None:
        gets = [{"Get": {"TableName": NAME, "Key": key_of(name)}} for name in ACCOUNT_KEYS]
        answer = await self._sdk.call(rng, "TransactGetItems", {"TransactItems": gets})
        if answer.ok:
            self._check_total_balance([one["Item"] for one in answer.value["Responses"] if one])

    def _check_total_balance(self, accounts: list[Document]) -> None:
        self._table.count("sums checked")
        if total := sum([int(account["n"]["N"]) for account in accounts]):
            self._table.report_violation("bank", f"the accounts hold {total}, not 0: {accounts}")

    async def _check_new_item_is_indexed(self, rng: SeededRng) -> None:
        name, index = f"new{next(self._table.numbers)}", rng.choice(self._indexes)
        item = key_of(f"{name}/item") | {"g": {"S": name}, "n": {"N": "1"}}
        if (await self._sdk.call(rng, "PutItem", {"TableName": NAME, "Item": item})).ok:
            request = _query_request(index, {"S": name}, 10) | {"ConsistentRead": index == "local"}
            found = await self._sdk.items(rng, "Query", request)
            is_old = found == [] and self.audit_copies is not None and not request["ConsistentRead"]
            if found not in (None, [item]) and not is_old:
                self._table.report_violation("index", f"{index} has {found}, and not {item}")

    async def _create_and_describe_table(self, rng: SeededRng) -> None:
        self._small_table_count += 1
        named = {"TableName": f"small{self._small_table_count}"}
        request = (
            named
            | _provisioned_throughput(1)
            | {"AttributeDefinitions": _ATTRIBUTE_DEFINITIONS[:2], "KeySchema": key_schema("pk", "sk")}
        )
        if (await self._sdk.call(rng, "CreateTable", request, expected="ResourceInUseException")).ok:
            for _ in range(3):
                await self._sdk.call(rng, "DescribeTable", named)

    async def follow(self, rng: SeededRng) -> bool:
        """Read the next pages of the stream and the feed. Returns True if neither has more. Calls must not overlap."""
        has_all = self._stream is None or await self._stream.read(rng)
        return await self._feed.read(rng) and has_all

    async def audit(self, rng: SeededRng) -> bool:
        """Compare all indexes and copies with a scan. Returns False if a read failed, or a timed-out request changed
        the table during the comparison."""
        scanned = await self._scan_table(rng)
        if scanned is None or not await self.follow(rng):
            return False
        if self.audit_copies is not None and not await self.audit_copies(rng, scanned):
            return False
        copies = {"stream": self._stream.items if self._stream else scanned, "feed": self._items_from_feed()}
        queries = [
            (index, {"S": value}) for index in self._indexes for value in ("pqrs" if index == "local" else INDEX_GROUPS)
        ]
        results = [await self._sdk.items(rng, "Query", _query_request(index, value, 3)) for index, value in queries]
        if None in results or await self._scan_table(rng) != scanned:
            return False
        for check, copy in copies.items():
            for name in sorted(name for name in copy | scanned if copy.get(name) != scanned.get(name)):
                self._table.report_violation(
                    check, f"the copy has {copy.get(name)} for {name}, not {scanned.get(name)}"
                )
        for (index, value), found in zip(queries, results, strict=True):
            self._check_query(index, value, found or [], scanned)
        self._check_total_balance([scanned[name] for name in ACCOUNT_KEYS if name in scanned])
        self._check_appends(scanned)
        return True

    async def _scan_table(self, rng: SeededRng) -> dict[str, Document] | None:
        items = await self._sdk.items(rng, "Scan", {"TableName": NAME, "ConsistentRead": True})
        return None if items is None else {item_name(item): item for item in items}

    def _items_from_feed(self) -> dict[str, Document]:
        """Return the items in the copy built from the feed, without the table's metadata, receipts and stream."""
        items = [json.loads(values[0]) for key, values in self._feed.values.items() if key.startswith(b"i")]
        return {item_name(item): item for item in items}

    def _check_query(self, index: str, value: Document, found: list[Document], scanned: dict[str, Document]) -> None:
        partition_key, sort_key = INDEXES[index]
        wanted = [item for item in scanned.values() if item.get(partition_key) == value and sort_key in item]
        order = [int(item["n"]["N"]) if sort_key == "n" else item["sk"]["S"] for item in found]
        if sorted(found, key=item_name) != sorted(wanted, key=item_name) or order != sorted(order):
            self._table.report_violation("index", f"{index} has {found} for {value}, and a scan has {wanted}")

    def _check_appends(self, scanned: dict[str, Document]) -> None:
        counts = Counter([mark["S"] for name in LIST_KEYS if name in scanned for mark in scanned[name]["marks"]["L"]])
        for mark, outcome in self._append_outcomes.items():
            if not (outcome == OK) <= counts[mark] <= (outcome != FAILED):
                self._table.report_violation(
                    "once", f"the append of {mark} is {outcome}, and was done {counts[mark]} times"
                )
