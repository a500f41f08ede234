"""Simulate queries of a DynamoDB table's global index: their messages, their rate and their latency.

    python -m benchmarks.scaling.index_queries [--shape 3x16] [--loads 1:768,1:48,1:1,1000:4]

A load is HITS:CLIENTS: the items that each query finds, and the queries in flight. Each goes to a random worker. The
production nodes run in this process, each on a virtual core (see `requests.py`). The simulated store seeks at no cost,
so each seek in an index is charged what it takes in a cached RocksDB.
"""

import argparse
import gc
import statistics
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from benchmarks.scaling.hosts import parse_shapes
from benchmarks.scaling.simulated_hosts import SimulatedHosts
from benchmarks.scaling.workloads import SETTLE_MS, VALUE, Application
from benchmarks.shared.local_nodes import say, say_table
from quorate._compiled import BUILD
from quorate.base.ports import Space

SEEK_US = 8
TABLE = "indexed"
ITEMS_MIN = 200
WRITERS = 20
QUERIES_PER_CLIENT = 6
HITS_MEASURED_MIN = 200


class Load(NamedTuple):
    hits: int
    clients: int


class Figures(NamedTuple):
    messages: float
    """The messages between nodes for each query."""
    per_second: float
    median_ms: float


class IndexedTable:
    """A table with a global index. Each term belongs to as many items as its name says."""

    def __init__(self, hosts: SimulatedHosts) -> None:
        self._hosts = hosts
        self._application = Application(hosts)
        self._terms_by_hits: dict[int, list[str]] = {}
        hosts.run(self._create())
        hosts.wait(SETTLE_MS)
        hosts.settle()

    async def _create(self) -> None:
        index = {"IndexName": "by_term", "KeySchema": [{"AttributeName": "term", "KeyType": "HASH"}]}
        await self._application.call_dynamodb(
            "CreateTable",
            TableName=TABLE,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "term")],
            GlobalSecondaryIndexes=[index | {"Projection": {"ProjectionType": "ALL"}}],
            BillingMode="PAY_PER_REQUEST",
        )

    def _terms(self, hits: int) -> list[str]:
        """Return terms with `hits` items each. The first call writes the items."""
        if hits not in self._terms_by_hits:
            terms = self._terms_by_hits[hits] = [f"{hits}-{number}" for number in range(max(1, ITEMS_MIN // hits))]
            items = iter([(f"{term}-{number}", term) for term in terms for number in range(hits)])
            self._hosts.run(*[self._put(items) for _ in range(WRITERS)])
            self._hosts.wait(1_000)
        return self._terms_by_hits[hits]

    async def _put(self, items: Iterator[tuple[str, str]]) -> None:
        for key, term in items:
            item = {"id": {"S": key}, "term": {"S": term}, "value": {"S": VALUE}}
            await self._application.call_dynamodb("PutItem", TableName=TABLE, Item=item)

    def _query(self, load: Load, count: int) -> list[tuple[int, int]]:
        """Send `count` queries, and return when each has begun and ended, in microseconds."""
        terms, numbers, loop = self._terms(load.hits), iter(range(count)), self._hosts.cluster.loop
        times: list[tuple[int, int]] = []

        async def client() -> None:
            for number in numbers:
                began_us = loop.now_us
                reply = await self._application.call_dynamodb(
                    "Query",
                    TableName=TABLE,
                    IndexName="by_term",
                    KeyConditionExpression="term = :term",
                    ExpressionAttributeValues={":term": {"S": terms[number % len(terms)]}},
                )
                assert reply["Count"] == load.hits, reply
                times.append((began_us, loop.now_us))

        self._hosts.run(*[client() for _ in range(load.clients)])
        return times

    def measure(self, load: Load) -> Figures:
        hosts, members = self._hosts, self._hosts.shape.members
        count = max(QUERIES_PER_CLIENT * load.clients, HITS_MEASURED_MIN // load.hits)
        self._terms(load.hits)
        idle = hosts.usage_of(partial(hosts.wait, 500))
        self._query(Load(1, members), 4 * members)  # Lets the workers cache the table's description.
        times: list[tuple[int, int]] = []
        busy = hosts.usage_of(lambda: times.extend(self._query(load, count)))
        return Figures(
            messages=(busy.messages.total() - idle.messages.total() * busy.duration_s / idle.duration_s) / count,
            per_second=1e6 * count / (times[-1][1] - times[0][0]),
            median_ms=statistics.median([ended - began for began, ended in times]) / 1000,
        )


def charge_seeks(hosts: SimulatedHosts) -> None:
    def scan(plain_scan: Any, space: Space, *bounds: Any) -> Any:
        hosts.cluster.loop.spend(SEEK_US if space == Space.META else 0)
        return plain_scan(space, *bounds)

    for machine in hosts.cluster.machines.values():
        engine = machine.node.ports.engine
        engine.scan = partial(scan, engine.scan)


def parse_loads(text: str) -> list[Load]:
    return [Load(*map(int, load.split(":"))) for load in text.split(",")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shape", type=parse_shapes, default="3x16", help="HOSTSxWORKERS")
    parser.add_argument("--loads", type=parse_loads, default="1:768,1:48,1:1,1000:4", help="separated by commas")
    options = parser.parse_args()
    (shape,) = options.shape
    gc.disable()  # A collection of all nodes' objects would count as one node's work.
    hosts = SimulatedHosts(shape)
    charge_seeks(hosts)
    table = IndexedTable(hosts)
    rows = []
    for load in options.loads:
        found = table.measure(load)
        rows.append([*map(str, load), f"{found.messages:.1f}", f"{found.per_second:,.0f}", f"{found.median_ms:.1f}"])
    say(f"{shape}, {BUILD}")
    say_table(["hits", "in flight", "messages", "a second", "median, ms"], rows)


if __name__ == "__main__":
    main()
