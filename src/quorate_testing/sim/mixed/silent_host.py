"""Freezes one host of a healthy cluster, or drops its packets, beside two kinds of clients.

*Payers* set an order to "pending" and then to "paid". They time out, reconnect to any node and retry, and each order
must end as "paid". *Shoppers* use the other hosts and an always-writable bucket, and never time out. They must get each
reply within `REPLY_MS_MAX`, and no GET, SET or DEL may fail.

The model cannot check this, because it lets a write with an unknown outcome take effect at any time.
"""

from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.base.steps import Wait, run
from quorate.net.waits import together
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.clients import TWIN_BUCKET, Clients
from quorate_testing.sim.mixed.redis_port import NOT_DONE, UNKNOWN, Words, to_model_reply

BUCKET: Final = "orders"
REPLY_MS_MAX: Final = 2_000
_PAYERS: Final = 12
_SHOPPERS: Final = 6
_ATTEMPTS_MAX: Final = 100
_BEYOND_CLOCK_SKEW_MS: Final = 100.0
"""With fallbacks, the quorums of two writes need not overlap. Their timestamps then order them."""
_START_MS: Final = 20.0
"""The clients start within this time, and the silence begins in its first half."""


class SilentHost:
    def __init__(self, cluster: Cluster, clients: Clients, rng: SeededRng) -> None:
        self._cluster = cluster
        self._clients = clients
        self._rng = rng
        numbers = cluster.present_machines()
        host = cluster.machines[rng.choice(numbers)].own.host
        self._victims = [number for number in numbers if cluster.machines[number].own.host == host]
        self._others = [number for number in numbers if number not in self._victims]
        self._is_frozen = rng.chance(0.5)
        self._silence_ms = fault_length_ms(rng)
        self.violations: list[Violation] = []
        self.retries = 0
        self.is_done = False

    async def check(self) -> None:
        # A node that has just resumed waits longer for its peers on purpose, so it is not a healthy one yet.
        while any(one.node and one.node.router.pressure.is_reconnecting() for one in self._cluster.machines.values()):
            await self._sleep(100.0)
        work: list[Coroutine[Any, Any, None]] = [self._fall_silent()]
        work += [self._pay(number) for number in range(_PAYERS)]
        work += [self._shop(number) for number in range(_SHOPPERS)]
        await together([Wait[None](partial(run, one)) for one in work])
        self.is_done = True

    async def _fall_silent(self) -> None:
        cluster = self._cluster
        await self._sleep(self._rng.uniform(0.0, _START_MS / 2))
        if self._is_frozen:
            until_us = cluster.loop.now_us + 1000 * self._silence_ms
            for victim in self._victims:
                process = cluster.machines[victim].process
                assert process is not None, "the cluster is healthy"
                process.pause(until_us)
                cluster.network.process_paused(victim, until_us)
            return
        links = [pair for pair in cluster.network.links if (pair[0] in self._victims) != (pair[1] in self._victims)]
        for pair in links:
            cluster.network.block(*pair)
        await self._sleep(self._silence_ms)
        for pair in links:
            cluster.network.unblock(*pair)

    async def _pay(self, number: int) -> None:
        rng = self._rng
        key = f"{rng.choice((BUCKET, BUCKET, TWIN_BUCKET))}:order{number}"
        write, read = rng.choice(((["SET", key], ["GET", key]), (["HSET", key, "s"], ["HGET", key, "s"])))
        timeout_ms = rng.choice((100, 200, 700, 2_000))
        await self._sleep(rng.uniform(0.0, _START_MS))
        for status in ("pending", "paid"):
            for _ in range(_ATTEMPTS_MAX):
                node = rng.choice([*self._others, *self._victims])
                if await self._call(node, [*write, status], timeout_ms) not in (UNKNOWN, NOT_DONE):
                    break
                self.retries += 1
                await self._sleep(100.0)
            await self._sleep(_BEYOND_CLOCK_SKEW_MS)
        await self._sleep(self._silence_ms + COMMAND_WAIT_MS_MAX / 2)
        found = await self._call(rng.choice(self._others), read)
        if found != "paid":
            self.violations.append(Violation(Check.WRITE_ORDER, f"{key} was paid, and is now {found!r}"))

    async def _shop(self, number: int) -> None:
        loop = self._cluster.loop
        node = self._rng.choice(self._others)
        key = f"{BUCKET}:cart{number}"
        steps: list[tuple[Words, object]] = [(("SET", key, "a"), "OK"), (("GET", key), "a"), (("DEL", key), 1)]
        steps += [(("GET", key), None), (("INCR", f"{key}.views"), None)]
        for words, expected in steps * 4:
            began_us = loop.now_us
            reply = await self._call(node, words)
            waited_ms = (loop.now_us - began_us) / 1000
            if waited_ms > REPLY_MS_MAX or (words[0] != "INCR" and reply != expected):
                problem = f"{' '.join(words)} at n{node} → {reply!r} after {waited_ms:.0f} ms"
                self.violations.append(Violation(Check.AVAILABILITY, f"{problem}, while {self._victims} were silent"))

    async def _call(self, node: int, words: Words, timeout_ms: float = 0) -> object:
        replies = await Wait[list[Any]](partial(self._clients.call, node, [words], timeout_ms=timeout_ms))
        return to_model_reply(words, replies[0])

    def _sleep(self, delay_ms: float) -> Wait[None]:
        def start(resume: Any) -> None:
            self._cluster.loop.after_ms(delay_ms, partial(resume, None))

        return Wait(start)
