"""The one-fault check on real hosts, of which each in turn is stopped, wiped and replaced.

While a host is down, the others must flush a bucket and change its settings.
"""

import asyncio
import json
from collections.abc import Callable
from itertools import product
from typing import Final

from quorate_testing.processes import WAIT_S, LaunchError
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.dialogues import exchange
from quorate_testing.trials.hosts import RECOVERY_S, Host
from quorate_testing.trials.one_fault import OneFaultTrial

KINDS: Final = ("restart", "wipe", "replace")
_FLUSHED_DATABASE: Final = "5"
"""A database that the clients do not use."""
_FLUSHED_BYTES: Final = 50_000
_LOAD_BETWEEN_FAULTS_MS: Final = 3_000


class EachHostTrial(OneFaultTrial):
    """The network needs two places for each host: the second is for its replacement."""

    async def _inject_faults(self, rng: SeededRng, goes_on: Callable[[int, float], bool]) -> None:
        for kind, place in product(KINDS, rng.sample(range(len(self._hosts)), len(self._hosts))):
            await self._sleep_until_change(_LOAD_BETWEEN_FAULTS_MS)
            host = self._faulty = self._hosts[place]
            healthy = self._hosts[place - 1]
            await asyncio.to_thread(host.stop if kind == "restart" else host.wipe)
            await self._change_ring(healthy)
            if kind == "replace":
                await self._replace(place, healthy)
            else:
                # A wiped host returns on a machine with one core, and must still run all its members.
                host.start(*(("--workers", "1") if kind == "wipe" else ()))
            await self._wait_ready()
            self._faulty = None
            self.faults[kind] += 1
            if not goes_on(self.faults.total(), self.now_ms() / 60_000):
                return

    async def _change_ring(self, host: Host) -> None:
        commands = [("AUTH", self._password), ("SELECT", _FLUSHED_DATABASE), ("SET", "k", "v" * _FLUSHED_BYTES)]
        commands += [("FLUSHDB",), ("EXISTS", "k")]
        reader, writer = await asyncio.open_connection(host.ip, 7400)
        try:
            replies = await exchange(reader, writer, commands, WAIT_S)
        finally:
            writer.close()
        if replies[2:] != [replies[0], replies[0], 0]:
            raise LaunchError(f"{host.name} could not write and flush while another host was down: {replies}")
        await host.run("bucket", "set", "unused", f"ttl={1_000 + self.faults.total()}", "--yes")

    async def _replace(self, place: int, healthy: Host) -> None:
        dead = self._hosts[place]
        new = dead.replacement(self._network, len(self._hosts) + place + 1, healthy)
        self._hosts[place] = self._faulty = new
        new.start()
        ends_ms = self.now_ms() + 1000 * RECOVERY_S
        address = f"{healthy.ip}:7401"
        while len((await ask(address, self._password, "KV.MEMBERS", timeout_s=WAIT_S))["candidates"]) < new.workers:
            if self.now_ms() > ends_ms:
                raise LaunchError(f"the workers of {new.name} did not ask to join")
            await self.sleep(1_000)
        command = ("replace", dead.name, "--by", new.name, "--stopped")
        if losses := json.loads(await healthy.run(*command, "--plan-only", "--json")).get("losses"):
            raise LaunchError(f"replacing {dead.name} would lose writes: {losses}")
        await healthy.run(*command, "--yes")
