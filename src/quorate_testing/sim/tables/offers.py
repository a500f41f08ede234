"""Items with a TTL in the ledger's table. Expired items go, and renewed ones stay.

The ledger's audit checks that their deletes reach the indexes, the stream and the feed.
"""

from collections.abc import Callable
from typing import Final

from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from quorate.data.tables.expiry import Expiry, Share
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.copies import item_name
from quorate_testing.sim.tables.ledger import BUCKET, INDEX_GROUPS, NAME, update_request
from quorate_testing.sim.tables.ports import Server, TablePorts
from quorate_testing.sim.tables.sdk import Sdk
from quorate_testing.sim.transactions.dialogue import Table

_DISTANT_END: Final = {"N": str(2**40)}


class Offers:
    """Writes and renews items with short TTLs, while random nodes delete the expired ones."""

    def __init__(self, ports: TablePorts, table: Table, wall_ms: Callable[[], int]) -> None:
        self._ports = ports
        self._sdk = Sdk(ports, table)
        self._table = table
        self._wall_ms = wall_ms
        self._open: list[str] = []
        self._renewed: list[str] = []

    async def enable(self, rng: SeededRng) -> bool:
        request = {"TableName": NAME, "TimeToLiveSpecification": {"Enabled": True, "AttributeName": "ends"}}
        answer = await self._sdk.call(rng, "UpdateTimeToLive", request, expected="ValidationException")
        return answer.ok or answer.value == "ValidationException"

    async def take_turn(self, rng: SeededRng) -> None:
        await rng.choice((self._create, self._create, self._renew, self._expire))(rng)

    async def _create(self, rng: SeededRng) -> None:
        name = f"{rng.choice('pqrs')}/offer{next(self._table.numbers)}"
        ends = {"N": str(self._wall_ms() // 1000 - rng.below(5))}
        # A delayed attempt must not undo a renewal.
        expression = "SET ends = if_not_exists(ends, :ends), g = :g, n = :ends"
        request = update_request(name, expression, ends=ends, g={"S": rng.choice(INDEX_GROUPS)})
        await self._sdk.call(rng, "UpdateItem", request)
        self._open.append(name)

    async def _renew(self, rng: SeededRng) -> None:
        if self._open:
            name = self._open.pop()
            request = update_request(name, "SET ends = :ends", ends=_DISTANT_END)
            if (await self._sdk.call(rng, "UpdateItem", request)).ok:
                self._renewed.append(name)

    async def _expire(self, rng: SeededRng) -> None:
        async def step(server: Server) -> object:
            session = Session(server.database)
            return await outcome_of(session, Expiry(server.catalog, BUCKET, Share(0, 1)).step(session))

        await self._ports.run_at(self._ports.any_node(rng), rng, "delete expired items", step)

    async def audit(self, rng: SeededRng) -> bool:
        """Returns False if a read failed, or expired items remain."""
        await self._expire(rng)
        items = await self._sdk.items(rng, "Scan", {"TableName": NAME, "ConsistentRead": True})
        if items is None or any(item.get("ends", _DISTANT_END) != _DISTANT_END for item in items):
            return False
        if lost := sorted(set(self._renewed).difference(map(item_name, items))):
            self._table.report_violation("ttl", f"{lost} were renewed, but are gone")
        return True
