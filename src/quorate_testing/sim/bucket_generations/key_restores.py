"""Restores single keys under faults, while clients write some of them. Each such write must stay."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from quorate.base.keyspace import stored_bucket
from quorate.data.database import Database
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.types.restored_keys import delete_key, restore_key
from quorate.interface.store import Admin
from quorate.node.node import Node
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.bucket_generations.orders import Orders
from quorate_testing.sim.bucket_generations.single_keys import put
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.operator import Reply

BUCKET: Final = b"damaged"
KEYS: Final = [b"%d" % number for number in range(12)]
BACKED_UP: Final = KEYS[:8]
RACE_MS: Final = 20


class KeyRestoreChecker:
    """Does what `quorate restore --written-between` asks of the nodes."""

    def __init__(self, cluster: Cluster, orders: Orders, rng: SeededRng) -> None:
        self._cluster = cluster
        self._orders = orders
        self._rng = rng
        self._times: dict[bytes, int] = {}
        self._values: dict[bytes, bytes | None] = {}

    def run(self, inject_faults: Callable[[], None], heal: Callable[[], None]) -> list[str]:
        """Returns the problems found."""
        orders = self._orders
        orders.give(lambda node, reply: node.admin.epochs.take(BUCKET, "stage", 0, reply))
        orders.finish()
        heal()
        staged = self._cluster.rings.newest.metadata.bucket_epochs.entry(BUCKET).staged or 0
        source = stored_bucket(BUCKET, staged)
        for key in BACKED_UP:
            orders.give(partial(put, PutRequest(source, key, b"good")))
        for key in KEYS:
            orders.give(partial(put, PutRequest(BUCKET, key, b"bad")))
        self._read_all()
        inject_faults()
        raced = self._rng.sample(KEYS, len(KEYS) // 2)
        for key in KEYS:
            self._give(partial(self._restore, source, key))
        for key in raced:
            write = partial(put, PutRequest(BUCKET, key, b"new"))
            self._cluster.loop.after_ms(self._rng.uniform(0, RACE_MS), partial(orders.give, write))
        loop = self._cluster.loop
        loop.run_until(loop.now_us + 1000 * RACE_MS)  # The faults may end sooner.
        heal()
        self._read_all()
        orders.give(lambda node, reply: node.admin.epochs.take(BUCKET, "cancel", staged, reply))
        orders.finish()
        expected = dict.fromkeys(BACKED_UP, b"good") | dict.fromkeys(raced, b"new")
        return [
            f"{key!r} holds {value!r} instead of {expected.get(key)!r} after a restore"
            for key, value in self._values.items()
            if value != expected.get(key)
        ]

    async def _restore(self, source: bytes, key: bytes, session: Session) -> None:
        if key in BACKED_UP:
            await restore_key(session, (source, key), (BUCKET, key), self._times[key])
        else:
            await delete_key(session, (BUCKET, key), self._times[key])

    def _read_all(self) -> None:
        async def read(key: bytes, session: Session) -> None:
            found = await session.get((BUCKET, key), r=3)
            self._times[key] = found.context.time
            self._values[key] = found.siblings[-1].value if found.siblings else None

        self._orders.finish()
        for key in KEYS:
            self._give(partial(read, key))
        self._orders.finish()

    def _give(self, work: Callable[[Session], Coroutine[Any, Any, None]]) -> None:
        def attempt(node: Node, reply: Reply) -> None:
            session = Session(Database(node, node.ports.clock, node.ports.scheduler, self._rng.random))
            run_command(session, work(session), lambda failure: reply(failure or Admin()))

        self._orders.give(attempt)
