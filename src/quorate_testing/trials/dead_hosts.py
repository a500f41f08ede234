"""The one-fault check on real hosts, of which two die for good. No command is given after `auto-replace`."""

import asyncio
import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from quorate_testing.processes import WAIT_S
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import Words
from quorate_testing.sim.one_fault.clients import Exchange
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.dialogues import exchange
from quorate_testing.trials.hosts import Host, new_hosts
from quorate_testing.trials.namespaces import Namespaces
from quorate_testing.trials.one_fault import Connection, OneFaultTrial

DEATHS: Final = 2
COPIES: Final = 3
DELAY_S: Final = 20
_LOAD_BETWEEN_DEATHS_MS: Final = 10_000


class DeadHostsTrial(OneFaultTrial):
    """The cluster gets only as many spares as it needs to keep three hosts. `network` needs `DEATHS` more places."""

    def __init__(
        self, folder: Path, network: Namespaces, redis: Connection, shape: Sequence[int], as_redis: bool
    ) -> None:
        super().__init__(folder, network, redis, shape, as_redis)
        spares = shape[: max(0, COPIES + DEATHS - len(shape))]
        hosts = new_hosts(folder, network, shape, as_redis, self._password, spares=spares)
        self._hosts = hosts[: len(shape)]
        self._spares = hosts[len(shape) :]
        self._keys: set[tuple[int, str]] = set()

    async def send(self, rng: SeededRng, database: int, pipeline: list[Words]) -> Exchange:
        self._keys.update((database, words[1]) for words in pipeline)
        return await super().send(rng, database, pipeline)

    async def _inject_faults(self, rng: SeededRng, goes_on: Callable[[int, float], bool]) -> None:
        try:
            for spare in self._spares:
                spare.start()
            await ask(self._address(), self._password, "KV.AUTOREPLACE", "SET", str(DELAY_S), timeout_s=WAIT_S)
            for host in rng.sample(self._hosts, DEATHS):
                await self._sleep_until_change(_LOAD_BETWEEN_DEATHS_MS)
                self._faulty = host
                self._hosts.remove(host)
                self._note(f"death of {host.name}")
                await asyncio.to_thread(host.wipe)
                self.faults["dead host"] += 1
                await self._wait_for(partial(self._is_replaced, host), f"{host.name} was not replaced")
                await self._wait_ready()
                if not goes_on(self.faults.total(), self.now_ms() / 60_000):
                    break
            await self.sleep(_LOAD_BETWEEN_DEATHS_MS)
            self.clients.is_stopping = True
            await self._wait_for(self._have_all_copies, f"some keys lack one of their {COPIES} copies")
        finally:
            for spare in self._spares:
                spare.kill()

    def _address(self) -> str:
        return f"{self._hosts[0].ip}:7401"

    async def _is_replaced(self, dead: Host) -> bool:
        """True if the ring no longer has `dead`. Clients then also use the spare that has joined."""
        ring = await ask(self._address(), self._password, "KV.RING", timeout_s=WAIT_S)
        names = {member["host"] for member in ring["members"]}
        if dead.name in names:
            return False
        self._hosts += [spare for spare in self._spares if spare.name in names]
        self._spares = [spare for spare in self._spares if spare.name not in names]
        return True

    async def _have_all_copies(self) -> bool:
        """Look at the replicas of each unchecked key. Unlike a read, that repairs nothing."""
        reader, writer = await asyncio.open_connection(self._hosts[0].ip, 7401)
        try:
            for database, key in sorted(self._keys):
                commands = [("AUTH", self._password), ("SELECT", str(database)), ("KV.WHERE", key)]
                replicas = json.loads((await exchange(reader, writer, commands, WAIT_S))[-1])["replicas"]
                hosts = {one["node"].partition(".")[0] for one in replicas if one["state"] in ("holds", "absent")}
                if len(hosts) == COPIES and len({one.get("digest") for one in replicas}) == 1:
                    self._keys.remove((database, key))
                    self.clients.counts["keys with three equal copies"] += "digest" in replicas[0]
        finally:
            writer.close()
        return not self._keys
