"""The capacity that DynamoDB would bill for a request. Quorate reports it, and never throttles by it."""

from collections.abc import Iterable
from typing import Final

from quorate.api.dynamodb.call import Document
from quorate.api.dynamodb.shapes import ARNS, one_of
from quorate.base.limits import KIB
from quorate.data.tables.table import Index, Table
from quorate.data.tables.values import Item, item_size
from quorate.data.tables.writes import Write, Written
from quorate.values.indexes.item_keys import term_of

CAPACITY_PARAMETER: Final = {"ReturnConsumedCapacity": one_of("INDEXES", "TOTAL", "NONE")}
METRICS_PARAMETER: Final = {"ReturnItemCollectionMetrics": one_of("SIZE", "NONE")}
_READ_UNIT_BYTES: Final = 4 * KIB
_WRITE_UNIT_BYTES: Final = KIB


class CapacityMeter:
    """Adds up the capacity units of one request. Transactions pass `kind` ("Read" or "Write"), and cost double."""

    def __init__(self, request: Document, kind: str = "") -> None:
        self._detail_level = request.get("ReturnConsumedCapacity", "NONE")
        self._kind = kind
        self._units_by_table: dict[str, dict[tuple[str, str], float]] = {}
        """Table → (kind of index, name of index) → units. The table itself is listed under two empty strings."""
        self.is_wanted = self._detail_level != "NONE"
        self.labels: dict[str, str] = dict(request.get(ARNS, ()))
        """Maps a table's name to the ARN by which the request referred to it. The reply uses the same ARN."""

    def read(self, table: Table, size: int, consistent: bool, index: Index | None = None) -> None:
        units = max(1, -(-size // _READ_UNIT_BYTES))
        self._add_units(table, index, 2 * units if self._kind else units if consistent else units / 2)

    def read_item(self, table: Table, item: Item | None, consistent: bool) -> None:
        if self.is_wanted:
            self.read(table, item_size(item), consistent)

    def include(self, table: Table) -> None:
        """List the table in the result even if nothing is read from it."""
        self._add_units(table, None, 0)

    def write(self, table: Table, written: Written) -> None:
        if not self.is_wanted:
            return
        self._add_units(table, None, max(1, *map(_write_units, written)) * (2 if self._kind else 1))
        for index in table.indexes:
            old, new = [table.entry(item, index) for item in written]
            if old != new:
                attributes = index.schema.attributes
                stays = old and new and term_of(old, attributes) == term_of(new, attributes)
                self._add_units(table, index, (max if stays else sum)([_write_units(old), _write_units(new)]))

    def _add_units(self, table: Table, index: Index | None, units: float) -> None:
        part = ("", "") if index is None else ("Local" if index.local else "Global", index.name)
        parts = self._units_by_table.setdefault(table.name, {("", ""): 0.0})
        parts[part] = parts.get(part, 0.0) + units

    def for_one_table(self) -> Document:
        """Return the reply's `ConsumedCapacity` field for a single-table operation, or {} if it was not requested."""
        return {"ConsumedCapacity": self.for_all_tables()["ConsumedCapacity"][0]} if self.is_wanted else {}

    def for_all_tables(self) -> Document:
        return (
            {"ConsumedCapacity": [self._consumed_by_table(name) for name in self._units_by_table]}
            if self.is_wanted
            else {}
        )

    def _consumed_by_table(self, name: str) -> Document:
        parts = self._units_by_table[name]
        document: Document = {"TableName": self.labels.get(name, name), **self._format_units(sum(parts.values()))}
        for (kind, index), units in parts.items() if self._detail_level == "INDEXES" else ():
            if kind:
                document.setdefault(f"{kind}SecondaryIndexes", {})[index] = self._format_units(units)
            else:
                document["Table"] = self._format_units(units)
        return document

    def _format_units(self, units: float) -> Document:
        return {"CapacityUnits": units, f"{self._kind}CapacityUnits": units}


def sum_capacity(consumed: Iterable[Document]) -> list[Document]:
    """Add up several `ConsumedCapacity` documents, with one result for each table."""

    def add(total: Document, more: Document) -> None:
        for name, value in more.items():
            if isinstance(value, dict):
                add(total.setdefault(name, {}), value)
            else:
                total[name] = value if isinstance(value, str) else total.get(name, 0) + value

    totals: Document = {}
    for one in consumed:
        add(totals, {one["TableName"]: one})
    return list(totals.values())


def _write_units(item: Item | None) -> int:
    return -(-item_size(item) // _WRITE_UNIT_BYTES)


def collection_metrics(request: Document, writes: Iterable[Write]) -> Document:
    """Return the reply's `ItemCollectionMetrics` field, for each table with a local index. Quorate does not limit the
    size of an item collection, so it always reports the lowest estimate."""
    found: dict[str, list[Document]] = {}
    for write in writes if request.get("ReturnItemCollectionMetrics") == "SIZE" else ():
        if any(index.local for index in write.table.indexes):
            name, of_table = write.table.schema.partition[0].name, found.setdefault(write.table.name, [])
            metrics = {"ItemCollectionKey": {name: write.item[name]}, "SizeEstimateRangeGB": [0.0, 1.0]}
            if metrics not in of_table:
                of_table.append(metrics)
    return {"ItemCollectionMetrics": found} if found else {}
