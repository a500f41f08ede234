"""An always-writable bucket with an index and a change feed. In the end, both must agree with a listing."""

import json
from functools import partial
from typing import Final

from quorate.data import indexes
from quorate.data.session import Session
from quorate.interface.store import KeysRequest
from quorate.node.node import Node
from quorate.values.indexes.declarations import FEED, Index, IndexChange
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.copies import FeedCopy
from quorate_testing.sim.tables.ports import TablePorts
from quorate_testing.sim.transactions.dialogue import Table

KEYS: Final = [b"k%d" % number for number in range(12)]
CITIES: Final = ("a", "b", "c")


Values = dict[bytes, list[bytes]]


class Profiles:
    """The clients' operations on the bucket of profiles, and the audit of its index and feed."""

    def __init__(self, ports: TablePorts, table: Table, bucket: bytes) -> None:
        self.bucket = bucket
        self.index_declarations = IndexChange(bucket, create=[Index("city", "city"), FEED])
        self._ports = ports
        self._table = table
        self.feed = FeedCopy(ports, table, self.bucket)

    async def take_turn(self, rng: SeededRng) -> None:
        name = self._table.pad(f"user{next(self._table.numbers)}")
        value = json.dumps({"city": rng.choice(CITIES), "name": name}).encode()
        key = rng.choice(KEYS)
        request = PutRequest(self.bucket, key, delete=True) if rng.chance(0.25) else PutRequest(self.bucket, key, value)
        result = await self._ports.perform(
            rng, f"put {key!r} {request.value!r}", lambda session, _: session.put(request)
        )
        self._table.count(f"put {'failed' if result is None else 'ok'}")

    async def audit(self, rng: SeededRng) -> bool:
        """Compare the index and the feed with a listing, in each region. Returns False if a read has failed, or the
        replicas are still converging."""
        before = await self._ports.result_at_all_members(rng, "read the profiles", partial(_read_all, self.bucket))
        if before is None or not await self.feed.read(rng):
            return False
        if await self._ports.perform(rng, "read the profiles", partial(_read_all, self.bucket)) != before:
            return False
        values, hits = before
        if self.feed.values != values:
            self._table.report_violation("feed", f"the copy has {self.feed.values}, and the bucket {values}")
        for city, found in hits.items():
            wanted = sorted(key for key in values if any(json.loads(one)["city"] == city for one in values[key]))
            if found != wanted:
                self._table.report_violation("index", f"the index has {found} for {city}, and a listing has {wanted}")
        return True


async def _read_all(bucket: bytes, session: Session, node: Node) -> tuple[Values, dict[str, list[bytes]]]:
    """Return the values from a listing, and the keys of each city from the index."""
    values: Values = {}
    hits: dict[str, list[bytes]] = {city: [] for city in CITIES}
    cursor = None
    while cursor != "":
        page = await session.keys(KeysRequest(bucket, cursor=cursor or "", values=True))
        values |= {
            key: sorted(one.value for one in found.siblings) for key, found in zip(page.keys, page.results, strict=True)
        }
        cursor = page.cursor
    for city in CITIES:
        cursor = None
        while cursor != "":
            page = await indexes.query(session, node, indexes.Query(bucket, "city", city.encode(), cursor=cursor or ""))
            hits[city], cursor = hits[city] + page.keys, page.cursor
    return values, hits
