"""Versioned items in a table without a stream, where an uncontended change needs no workspace.

| check | meaning |
|---|---|
| once | An edit is in its item once if it was acknowledged, never if it was refused, and never twice. |
| reply | A condition on the version fails only if the item has another version. |
| index | A query of the table, or of an index, finds an edit that was acknowledged. |
"""

from collections import Counter
from typing import Final

from quorate_testing.sim.base.history import FAILED, OK, Outcome
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.ledger import key_of, key_schema
from quorate_testing.sim.tables.sdk import Document, Link, Sdk
from quorate_testing.sim.transactions.dialogue import Table

NAME: Final = "documents"
KEYS: Final = [f"{'de'[number % 2]}/document{number}" for number in range(8)]
_CONDITION_FAILED: Final = "ConditionalCheckFailedException"
_APPEND: Final = "SET marks = list_append(if_not_exists(marks, :none), :marks) ADD version :one"


def _version_of(item: Document) -> int:
    return int(item["version"]["N"]) if item else 0


def _marks_in(items: list[Document]) -> list[str]:
    return [mark["S"] for item in items if item for mark in item["marks"]["L"]]


class Documents:
    """Adds a mark to an item with each edit: under an optimistic lock, or with an update that must not run twice."""

    def __init__(self, link: Link, table: Table) -> None:
        self._sdk = Sdk(link, table)
        self._table = table
        self._outcomes: dict[str, Outcome] = {}

    async def create(self, rng: SeededRng) -> bool:
        types = {"pk": "S", "sk": "S", "version": "N"}
        index = {"IndexName": "by_version", "KeySchema": key_schema("pk", "version")}
        request = {
            "TableName": NAME,
            "AttributeDefinitions": [{"AttributeName": name, "AttributeType": kind} for name, kind in types.items()],
            "KeySchema": key_schema("pk", "sk"),
            "LocalSecondaryIndexes": [index | {"Projection": {"ProjectionType": "ALL"}}],
            "BillingMode": "PAY_PER_REQUEST",
        }
        answer = await self._sdk.call(rng, "CreateTable", request, expected="ResourceInUseException")
        return answer.ok or answer.value == "ResourceInUseException"

    async def take_turn(self, rng: SeededRng) -> None:
        key = key_of(rng.choice(KEYS))
        item = await (self._append(rng, key) if rng.chance(0.4) else self._get(rng, key))
        # Edit again immediately, so that a node whose copy lacks the previous edit may get the next one.
        for _ in range(rng.below(3)):
            if item is not None:
                item = await self._edit_if_unchanged(rng, key, item)
        if item:
            await self._check_query_finds(rng, key, _marks_in([item])[-1])

    async def _append(self, rng: SeededRng, key: Document) -> Document | None:
        """Return the edited item, or None if the edit has failed."""
        mark = f"m{next(self._table.numbers)}"
        values = {":none": {"L": []}, ":marks": {"L": [{"S": mark}]}, ":one": {"N": "1"}}
        request = {"TableName": NAME, "Key": key, "UpdateExpression": _APPEND, "ExpressionAttributeValues": values}
        answer = await self._sdk.call(rng, "UpdateItem", request)
        self._outcomes[mark] = answer.outcome
        return await self._get(rng, key) if answer.ok else None

    async def _edit_if_unchanged(self, rng: SeededRng, key: Document, old: Document) -> Document | None:
        """Return the edited item, or None if the edit has failed."""
        mark = f"m{next(self._table.numbers)}"
        marks = {"L": [{"S": one} for one in (*_marks_in([old]), mark)]}
        version = {"N": str(_version_of(old) + 1)}
        values: Document = {":old": {"N": str(_version_of(old))}}
        condition = "version = :old" if old else "version = :old OR attribute_not_exists(pk)"
        new = key | {"marks": marks, "version": version}
        request: Document
        if rng.chance(0.5):
            operation, request = "PutItem", {"Item": new}
        else:
            operation, request = "UpdateItem", {"Key": key, "UpdateExpression": "SET marks = :marks, version = :new"}
            values |= {":marks": marks, ":new": version}
        request |= {"TableName": NAME, "ConditionExpression": condition, "ExpressionAttributeValues": values}
        answer = await self._sdk.call(rng, operation, request, expected=_CONDITION_FAILED)
        self._outcomes[mark] = answer.outcome
        if answer.value == _CONDITION_FAILED and await self._get(rng, key) == old:
            self._table.report_violation("reply", f"the condition of {mark} failed, although the item is still {old}")
        return new if answer.ok else None

    async def _get(self, rng: SeededRng, key: Document) -> Document | None:
        """Return the item, {} if it is absent, or None if the read has failed."""
        answer = await self._sdk.call(rng, "GetItem", {"TableName": NAME, "Key": key, "ConsistentRead": True})
        return answer.value.get("Item", {}) if answer.ok else None

    async def _check_query_finds(self, rng: SeededRng, key: Document, mark: str) -> None:
        request: Document = {"TableName": NAME, "ConsistentRead": True, "ExpressionAttributeValues": {":pk": key["pk"]}}
        if rng.chance(0.5):
            request |= {"KeyConditionExpression": "pk = :pk", "IndexName": "by_version"}
        else:
            request["KeyConditionExpression"] = "pk = :pk AND sk = :sk"
            request["ExpressionAttributeValues"][":sk"] = key["sk"]
        page = await self._sdk.call(rng, "Query", request)
        if page.ok and "LastEvaluatedKey" not in page.value:
            self._table.count("edits queried")
            if mark not in _marks_in(page.value["Items"]):
                self._table.report_violation("index", f"{request} lacks the acknowledged {mark}: {page.value}")

    async def audit(self, rng: SeededRng) -> bool:
        """Returns False if a read has failed."""
        items = await self._sdk.items(rng, "Scan", {"TableName": NAME, "ConsistentRead": True})
        if items is None:
            return False
        counts = Counter(_marks_in(items))
        for mark, outcome in self._outcomes.items():
            if not (outcome == OK) <= counts[mark] <= (outcome != FAILED):
                self._table.report_violation("once", f"the edit {mark} is {outcome}, and was done {counts[mark]} times")
        return True
