"""Checks reads without `ConsistentRead`, in a cluster with several regions.

Appends only extend a list. So a read that shows only committed writes, however old, returns a prefix of the final list.
In the end, the local reads of every member must agree with a consistent scan.
"""

from typing import Final

from quorate.data.session import Session
from quorate.data.tables.storage import ITEM_DECODER, decoded
from quorate.interface.store import KeysRequest
from quorate.node.node import Node
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.copies import item_name
from quorate_testing.sim.tables.ledger import BUCKET, LIST_KEYS, NAME, key_of
from quorate_testing.sim.tables.ports import TablePorts
from quorate_testing.sim.tables.sdk import Document, Sdk
from quorate_testing.sim.transactions.dialogue import Table

CHECK_NAME: Final = "local"


class LocalReads:
    """Reads the ledger's lists in every way that may be local."""

    def __init__(self, ports: TablePorts, table: Table) -> None:
        self._ports = ports
        self._sdk = Sdk(ports, table)
        self._table = table
        self._seen: list[Document] = []

    async def take_turn(self, rng: SeededRng) -> None:
        items = await self._read(rng, key_of(rng.choice(LIST_KEYS)))
        self._seen += [item for item in items if "marks" in item]

    async def _read(self, rng: SeededRng, key: Document) -> list[Document]:
        operation = rng.choice(("GetItem", "BatchGetItem", "Query", "Scan"))
        if operation == "GetItem":
            answer = await self._sdk.call(rng, operation, {"TableName": NAME, "Key": key})
            return [answer.value.get("Item", {})] if answer.ok else []
        if operation == "BatchGetItem":
            answer = await self._sdk.call(rng, operation, {"RequestItems": {NAME: {"Keys": [key]}}})
            return list(answer.value["Responses"][NAME]) if answer.ok else []
        request: Document = {"TableName": NAME}
        if operation == "Query":
            request |= {"KeyConditionExpression": "pk = :v", "ExpressionAttributeValues": {":v": key["pk"]}}
        return await self._sdk.items(rng, operation, request) or []

    async def audit(self, rng: SeededRng, scanned: dict[str, Document]) -> bool:
        """Compare all reads with a consistent scan. Returns False while some member's copies differ from it."""
        while self._seen:
            item = self._seen.pop()
            marks = item["marks"]["L"]
            final = scanned[item_name(item)]["marks"]["L"] if item_name(item) in scanned else []
            self._table.count("local reads checked")
            if marks != final[: len(marks)]:
                self._table.report_violation(CHECK_NAME, f"a read returned {marks}, but {final} was committed")
        return await self._ports.result_at_all_members(rng, "scan the local copies", _scan_locally) == scanned


async def _scan_locally(session: Session, node: Node) -> dict[str, Document]:
    session.adjust(local_reader=node.local_reader)
    items: dict[str, Document] = {}
    cursor = None
    while cursor != "":
        page = await session.keys(KeysRequest(BUCKET, b"i", cursor=cursor or "", values=True))
        items |= {item_name(item): item for found in page.results if (item := decoded(found, ITEM_DECODER))}
        cursor = page.cursor
    return items
