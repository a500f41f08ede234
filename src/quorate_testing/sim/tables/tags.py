"""Documents with an array of tags, in a `conflicts=none` bucket. Concurrent queries of its index share their rounds.

| check | meaning |
|---|---|
| index | A query returns each key that had a matching tag throughout, once, and no key that had none at any time. |
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.data import indexes
from quorate.data.fan_out import for_each
from quorate.data.session import Operation, Session
from quorate.node.node import Node
from quorate.values.indexes.declarations import ELEMENTS_MAX, Index, IndexChange
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.ports import TablePorts
from quorate_testing.sim.transactions.dialogue import Table

FEATURE: Final = "tags"
"""With `--features tags`, the clients do nothing else."""
BUCKET: Final = b"tagged"
DECLARATION: Final = IndexChange(BUCKET, create=[Index("tags", "tags")])
TAGS: Final = ("a", "b", "c", "d", "e")
TAGGED_KEYS_MAX: Final = 12
OVERSIZED_SHARE: Final = 0.005


class Tags:
    """Each key is written twice: first with its tags, and later without them."""

    def __init__(self, ports: TablePorts, table: Table) -> None:
        self._ports = ports
        self._table = table
        self._certain: dict[bytes, list[str]] = {}
        """The tags of the keys whose first write was acknowledged, and whose second has not begun."""
        self._possible: dict[bytes, list[str]] = {}
        """The tags of the keys whose first write has begun, and whose second has not been acknowledged."""
        self._written: dict[bytes, list[str]] = {}

    async def take_turn(self, rng: SeededRng) -> None:
        if len(self._certain) >= TAGGED_KEYS_MAX:
            key = rng.choice(list(self._certain))
            del self._certain[key]
            await self._ports.perform(rng, f"untag {key!r}", partial(self._untag, key))
        key, tags = b"k%d" % next(self._table.numbers), rng.sample(TAGS, 1 + rng.below(2))
        self._written[key] = self._possible[key] = tags
        padding = ["z"] * ELEMENTS_MAX * rng.chance(OVERSIZED_SHARE)
        await self._ports.perform(rng, f"tag {key!r} {tags}", partial(self._tag_between_queries, key, padding))
        await self.query(rng)

    async def _tag_between_queries(self, key: bytes, padding: list[str], session: Session, node: Node) -> None:
        """Query a tag during the write, and again after it. The first query's round may then still be in flight."""
        tags = self._written[key]
        query = partial(self._check_query, session, node, indexes.Query(BUCKET, "tags", tags[0].encode()))

        async def tag_and_query() -> None:
            await self._put(session, key, [*padding, *tags])
            self._certain[key] = tags
            await query()

        steps: list[Callable[[], Operation[None]]] = [query, tag_and_query]
        await for_each(session, steps, lambda step: step())

    async def _untag(self, key: bytes, session: Session, node: Node) -> None:
        await self._put(session, key, [])
        del self._possible[key]

    async def _put(self, session: Session, key: bytes, tags: list[str]) -> None:
        await session.put(PutRequest(BUCKET, key, json.dumps({"tags": tags}).encode()))
        self._table.count("put ok")

    async def query(self, rng: SeededRng) -> bool:
        """Send several queries to one node together. Returns False if one has failed."""
        queries = [_draw_query(rng) for _ in range(1 + rng.below(4))]

        async def run_all(session: Session, node: Node) -> list[None]:
            return await for_each(session, queries, partial(self._check_query, session, node))

        return await self._ports.perform(rng, f"{len(queries)} queries of tags", run_all) is not None

    async def _check_query(self, session: Session, node: Node, query: indexes.Query) -> None:
        def selected(tags_by_key: dict[bytes, list[str]]) -> list[bytes]:
            return [key for key, tags in tags_by_key.items() if any(_selects(query, tag.encode()) for tag in tags)]

        certain = selected(self._certain)
        untagged = self._written.keys() - self._possible.keys()
        page = await indexes.query(session, node, query)
        found = page.keys
        while page.cursor:
            page = await indexes.query(session, node, query._replace(cursor=page.cursor))
            found = found + page.keys
        self._table.count("tags queried")
        allowed = selected(self._written)
        if missed := [key for key in certain if key in self._certain and key not in found]:
            self._table.report_violation("index", f"{query} misses the acknowledged {missed}")
        if wrong := [key for key in found if key in untagged or key not in allowed or found.count(key) > 1]:
            self._table.report_violation("index", f"{query} returns {wrong} wrongly or twice: {found}")


def _draw_query(rng: SeededRng) -> indexes.Query:
    query = indexes.Query(BUCKET, "tags", reverse=rng.chance(0.1), limit=3 if rng.chance(0.1) else 100)
    if rng.chance(0.8):
        return query._replace(value=rng.choice(TAGS).encode())
    return query._replace(start=rng.choice(TAGS).encode(), stop=b"y")


def _selects(query: indexes.Query, tag: bytes) -> bool:
    return tag == query.value if query.start is None else tag >= query.start
