"""Readers that rebuild a table from its stream, and a bucket from its change feed."""

from typing import Final

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.sdk import Document, Link, Sdk
from quorate_testing.sim.transactions.dialogue import Table

PAGE_SIZES: Final = (3, 10, 100)
_EXPIRED_ITERATOR_ERROR: Final = "ExpiredIteratorException"


def item_name(item: Document) -> str:
    return f"{item['pk']['S']}/{item['sk']['S']}"


class StreamCopy:
    """A copy of a table, built from its stream. Each record must continue from the previous one of its item, which
    shows that none is missing, repeated or out of order.
    """

    def __init__(self, sdk: Sdk, table: Table, arn: str, shards: list[str]) -> None:
        self._sdk = sdk
        self._table = table
        self._iterator_requests: dict[str, Document] = {
            shard: {"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"} for shard in shards
        }
        self._iterators: dict[str, str] = {}
        self.items: dict[str, Document] = {}

    async def read(self, rng: SeededRng) -> bool:
        """Read one page of each shard. Returns True if there was nothing more."""
        return all([await self._read_shard(rng, shard) for shard in self._iterator_requests])

    async def _read_shard(self, rng: SeededRng, shard: str) -> bool:
        if shard not in self._iterators:
            start = await self._sdk.call(rng, "GetShardIterator", self._iterator_requests[shard])
            if not start.ok:
                return False
            self._iterators[shard] = start.value["ShardIterator"]
        request = {"ShardIterator": self._iterators[shard], "Limit": rng.choice(PAGE_SIZES)}
        page = await self._sdk.call(rng, "GetRecords", request, expected=_EXPIRED_ITERATOR_ERROR)
        if page.value == _EXPIRED_ITERATOR_ERROR:  # A node's clock has jumped.
            del self._iterators[shard]
        if not page.ok:
            return False
        self._iterators[shard] = page.value["NextShardIterator"]
        for change in [record["dynamodb"] for record in page.value["Records"]]:
            name = item_name(change["Keys"])
            if (before := self.items.pop(name, None)) != change.get("OldImage"):
                self._table.report_violation("stream", f"the record {change} does not follow {before}")
            if "NewImage" in change:
                self.items[name] = change["NewImage"]
            after = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": change["SequenceNumber"]}
            self._iterator_requests[shard] |= after
            self._table.count("stream records")
        return not page.value["Records"]


class FeedCopy:
    """A copy of a bucket, built from its change feed."""

    def __init__(self, link: Link, table: Table, bucket: bytes) -> None:
        self._link = link
        self._table = table
        self._bucket = bucket
        self._cursor = ""
        self.values: dict[bytes, list[bytes]] = {}

    async def read(self, rng: SeededRng) -> bool:
        """Read one page. Returns True if there was nothing more."""
        page = await self._link.changes(rng, self._bucket, self._cursor, rng.choice(PAGE_SIZES))
        if page is None:
            return False
        if not page.cursor:
            self.values.clear()
            self._table.count("feed restarts")
        for key, values in page.values:
            self.values.pop(key, None)
            if values:
                self.values[key] = sorted(values)
            self._table.count("feed changes")
        self._cursor = page.cursor
        return not page.more and not page.values
