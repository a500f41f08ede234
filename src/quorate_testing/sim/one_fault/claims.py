"""The workload `claims`: many clients race for the same numbers, members and keys, while one host at a time is faulty.

A majority is always reachable, so no two clients may get the same *claim*: a number from an increment, "added" for a
member, or "removed" for a member or key. The run ends with a partition, in which both sides must accept writes.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base import steps
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_FAULT
from quorate_testing.sim.mixed.redis_port import NOT_DONE, UNKNOWN, Words, to_model_reply
from quorate_testing.sim.one_fault.clients import FAILED_SHARE_MAX, World
from quorate_testing.sim.one_fault.run import OneFaultSimulation

CHECK_NAME: Final = "claim"
_BUCKETS: Final = ("siblings", "lww")
_INCREMENTS: Final = ("INCR {key}", "INCRBYFLOAT {key} 0.5", "HINCRBY {key} f 1", "ZINCRBY {key} 1 m")
_ADDITIONS: Final = ("SADD {key} {n}", "HSET {key} {n} v", "ZADD {key} 1 {n}", "ZADD {key} NX 1 {n}")
_SETUP_BY_REMOVAL: Final = {
    "DEL {key}{n}": "SET {key}{n} v",
    "DEL {key}{n} {key}absent": "SET {key}{n} v",
    "UNLINK {key}{n}": "SADD {key}{n} m",
    "SREM {key} {n}": "SADD {key} {n}",
    "HDEL {key} {n}": "HSET {key} {n} v",
    "ZREM {key} {n}": "ZADD {key} 1 {n}",
}
_STOCK: Final = 8
"""How many things are kept ready for the clients to remove."""
_PARTITION_SETTLES_MS: Final = 8_000
_WRITES_IN_PARTITION: Final = ("SET {key} v", "INCR {key}", "SADD {key} m", "HINCRBY {key} f 1")


class Race:
    """One command that all clients send. For a member or key, they move on to the next once it has been claimed."""

    def __init__(self, form: str, key: str) -> None:
        self.form: Final = form
        self.key: Final = key
        self.next = 0
        self.created = 0
        self.stock: list[int] = []
        """What has been created, and no client has removed so far."""
        self.winners: dict[object, str] = {}

    def words(self, form: str, number: int) -> Words:
        return tuple(form.format(key=self.key, n=number).split())


class RacingClients:
    def __init__(self, world: World, rng: SeededRng) -> None:
        self._world = world
        forms = [rng.choice(_INCREMENTS), rng.choice(_ADDITIONS), rng.choice(list(_SETUP_BY_REMOVAL))]
        self._races = [Race(form, f"{rng.choice(_BUCKETS)}:race{place}-") for place, form in enumerate(forms)]
        self.is_stopping = False
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []

    async def run_client(self, rng: SeededRng) -> None:
        while not self.is_stopping:
            await self._world.think(rng)
            race = rng.choice(self._races)
            for _ in range(rng.choice((1, 4, 8))):
                await self._take_turn(rng, race)

    def check_availability(self) -> None:
        failed, right = self.counts["failed at a healthy host"], self.counts["right"]
        if failed >= FAILED_SHARE_MAX * right:
            self.violations.append(Violation(Check.AVAILABILITY, f"healthy hosts failed {failed} times in {right}"))

    async def _take_turn(self, rng: SeededRng, race: Race) -> None:
        setup = _SETUP_BY_REMOVAL.get(race.form)
        if setup is not None and (not race.stock or (len(race.stock) < _STOCK and rng.chance(0.5))):
            race.created = number = race.created + 1
            if (await self._send(rng, race.words(setup, number)))[0] is not None:
                race.stock.append(number)
            return
        number = race.next if setup is None else race.stock[0]
        words = race.words(race.form, number)
        reply, when = await self._send(rng, words)
        if race.form in _INCREMENTS:
            claim = reply
        else:
            claim = number if reply == 1 else None
            race.next = max(race.next, number + 1)
            race.stock = [one for one in race.stock if one != number]
        if claim is not None and race.winners.setdefault(claim, when) is not when:
            text = f"{' '.join(words)} replied {reply} twice: {race.winners[claim]}, and {when}"
            self.violations.append(Violation(CHECK_NAME, text))

    async def _send(self, rng: SeededRng, words: Words) -> tuple[Any, str]:
        """Return the reply, or None if the command has failed, and a description of the exchange."""
        sent_ms = self._world.now_ms()
        exchange = await self._world.send(rng, 0, [words])
        reply = to_model_reply(words, exchange.replies[0])
        when = f"{sent_ms:.0f}-{self._world.now_ms():.0f} ms at {exchange.worker}"
        if reply not in (UNKNOWN, NOT_DONE):
            self.counts["right"] += 1
            return reply, when
        self.counts[f"failed at a {'healthy' if exchange.is_healthy else 'faulty'} host"] += 1
        self.counts["raced"] += "raced with" in str(exchange.replies[0])
        return None, when


class ClaimSimulation(OneFaultSimulation):
    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript)
        self._clients = RacingClients(self, self._rng)
        self._has_crowds = False

    def _run_clients(self) -> None:
        super()._run_clients()
        self._check_partition()

    def _check_partition(self) -> None:
        """Split the hosts in two. Each side that has two hosts must accept every write that merges."""
        hosts = self._rng.sample(self._hosts, len(self._hosts))
        sides = [hosts[:2], hosts[2:]]
        self._note(KIND_FAULT, f"FAULT partition of {sides}")
        links = self._links_of([number for host in sides[0] for number in host])
        for pair in links:
            self.cluster.network.block(*pair)
        self._advance_to_change(_PARTITION_SETTLES_MS)
        for side in [side for side in sides if len(side) > 1]:
            for place, form in enumerate(_WRITES_IN_PARTITION * 2):
                words = tuple(form.format(key=f"{self._rng.choice(_BUCKETS)}:apart{place}").split())
                self._check_accepted(self._rng.choice(self._rng.choice(side)), words)
        for pair in links:  # The check for leaks needs a whole cluster.
            self.cluster.network.unblock(*pair)

    def _check_accepted(self, number: int, words: Words) -> None:
        answers: list[list[Any]] = []
        steps.run(self._exchange(number, 0, [words]), answers.append)
        self._wait(partial(bool, answers), "a request was never answered")
        self._clients.counts["written in a partition"] += 1
        if to_model_reply(words, answers[0][0]) in (UNKNOWN, NOT_DONE):
            text = f"in a partition, n{number} answered {' '.join(words)} with {answers[0][0]!r}"
            self._violations.append(Violation(Check.AVAILABILITY, text))
