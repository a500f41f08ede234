"""The workload `last-host`: carts with `when_alone=accept`, while one host is faulty, or is the only one left.

A write may be acknowledged with one copy only by a host that cannot reach any other, and its reply must say so. Such a
host must accept additions. After the heal, no acknowledged write is missing, and no removed article is back.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

from quorate.base import steps
from quorate.base.limits import PEER_PING_INTERVAL_MS, PEER_SILENCE_TIMEOUT_MS
from quorate.base.ports import Space
from quorate.dynamo.store.hint import hint_key
from quorate.node.common.peers.outages import QUIET_MS
from quorate.values.versions.context_tokens import ALONE_SUFFIX
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.mixed.redis_port import UNKNOWN, Words
from quorate_testing.sim.one_fault.run import OneFaultSimulation

COPIES_CHECK: Final = "copies"
CART_CHECK: Final = "cart"
BUCKET: Final = "carts"
_CARTS: Final = [f"{BUCKET}:cart{number}" for number in range(4)]
_NETWORK_FAULTS: Final = ("isolate", "loss", "flap")
_FAULTS_OF_OTHERS: Final = ("kill", "restart", "pause")
_NOTICE_MS_MIN: Final = QUIET_MS - PEER_PING_INTERVAL_MS
"""A silence can have begun one ping before the fault."""
_NOTICE_MS_MAX: Final = 2 * PEER_SILENCE_TIMEOUT_MS


class Isolation(NamedTuple):
    """A fault that may leave the host with these `workers` alone. It lasts until the cluster is ready again."""

    workers: list[int]
    began_ms: float
    possible_from_ms: float
    certain_ms: tuple[float, float]
    """The period in which the host must know that it is alone."""


class Shoppers:
    """Each article and key is new, so the final state shows what became of every write."""

    def __init__(self, world: LastHostSimulation) -> None:
        self._world = world
        self._numbers = count()
        self.kept: list[tuple[str, str]] = []
        """The acknowledged (cart, article) that no client has tried to remove."""
        self.removed: list[tuple[str, str]] = []
        self.keys: list[str] = []
        self.is_stopping = False
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []

    async def run_client(self, rng: SeededRng) -> None:
        while not self.is_stopping:
            await self._world.think(rng)
            await rng.choice((self._put, self._put, self._add, self._add, self._remove))(rng)

    def check_availability(self) -> None:
        """`_write` has checked each request."""

    async def _put(self, rng: SeededRng) -> None:
        world, key = self._world, f"key{next(self._numbers)}"
        number, sent_ms = world.choose_worker(rng), world.now_ms()
        context = await self._write(number, [("KV.PUT", f"{BUCKET}:{key}", "v")])
        if context is None:
            return
        self.keys.append(f"{BUCKET}:{key}")
        is_marked = (context.decode() if isinstance(context, bytes) else context).endswith(ALONE_SUFFIX)
        self.counts["acknowledged alone"] += is_marked
        if is_marked and not (world.may_be_alone(number) or world.may_have_reached_lone_host(sent_ms)):
            self.violations.append(Violation(COPIES_CHECK, f"n{number} wrote {key} alone, but could reach a host"))
        elif not is_marked and world.count_hosts_with(key) < 2:
            self.violations.append(Violation(COPIES_CHECK, f"{key} has one copy, and n{number} did not say so"))

    async def _add(self, rng: SeededRng) -> None:
        cart, articles = rng.choice(_CARTS), [f"a{next(self._numbers)}" for _ in range(rng.choice((1, 1, 3)))]
        commands: list[Words] = [("SADD", cart, article) for article in articles]
        if len(commands) > 1 and rng.chance(0.5):
            commands = [("MULTI",), *commands, ("EXEC",)]
        if await self._write(self._world.choose_worker(rng), commands) is not None:
            self.kept += [(cart, article) for article in articles]

    async def _remove(self, rng: SeededRng) -> None:
        if self.kept:
            entry = self.kept.pop(rng.below(len(self.kept)))
            if await self._world.send_to(self._world.choose_worker(rng), [("SREM", *entry)]) == [1]:
                self.removed.append(entry)

    async def _write(self, number: int, commands: list[Words]) -> Any:
        """Send commands that every side must accept. Return the last reply, or None if any has failed."""
        sent_ms = self._world.now_ms()
        replies = await self._world.send_to(number, commands)
        if not _has_failed(replies):
            self.counts["right"] += 1
            return replies[-1]
        self.counts["failed"] += 1
        if self._world.must_be_alone(number, sent_ms):
            self.violations.append(Violation(Check.AVAILABILITY, f"n{number} answered {commands} with {replies}"))
        return None


def _has_failed(reply: Any) -> bool:
    return any(map(_has_failed, reply)) if isinstance(reply, list) else reply is UNKNOWN or isinstance(reply, Exception)


class LastHostSimulation(OneFaultSimulation):
    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript)
        self._clients = self._shoppers = Shoppers(self)
        self._isolation: Isolation | None = None
        self._wiped: list[int] = []

    def _boot(self) -> None:
        super()._boot()
        operator = Operator(self.cluster)
        operator.set_bucket(BUCKET, conflicts=self._rng.choice(("siblings", "lww")), when_alone="accept")
        self._wait(lambda: not operator.pending and self._is_ready(), "the bucket was not created")

    def _inject(self, kind: str, workers: list[int], length_ms: int) -> None:
        now_ms = self.now_ms()
        hits_others = kind in _FAULTS_OF_OTHERS and self._rng.chance(0.5)
        self._isolation, self._wiped = None, workers if kind == "wipe" else []
        if hits_others or kind in _NETWORK_FAULTS:
            ends_ms = now_ms if kind in ("loss", "flap") else now_ms + length_ms
            notice_ms = 0 if kind in ("kill", "restart") else _NOTICE_MS_MIN
            self._isolation = Isolation(workers, now_ms, now_ms + notice_ms, (now_ms + _NOTICE_MS_MAX, ends_ms))
        if hits_others:
            self._faulty = workers = [number for number in self.cluster.machines if number not in workers]
        super()._inject(kind, workers, length_ms)

    def _is_ready(self) -> bool:
        """Also wait for the second copies, because the next fault may wipe the host that was alone."""
        nodes = [machine.node for machine in self.cluster.machines.values() if machine.node is not None]
        return super()._is_ready() and not any(node.router.lone_copies.count for node in nodes)

    def _run_clients(self) -> None:
        super()._run_clients()
        self._wait(self._is_ready, "some writes still have one copy")
        self._wait(self._are_hints_delivered, "some hints were not delivered")
        shoppers = self._shoppers
        expected: list[tuple[Words, int]] = [(("EXISTS", key), 1) for key in shoppers.keys]
        expected += [(("SISMEMBER", *entry), 1) for entry in shoppers.kept]
        expected += [(("SISMEMBER", *entry), 0) for entry in shoppers.removed]
        answers: list[list[Any]] = []
        steps.run(self._exchange(self._hosts[0][0], 0, [words for words, _ in expected]), answers.append)
        self._wait(partial(bool, answers), "a request was never answered")
        for (words, wanted), reply in zip(expected, answers[0], strict=True):
            if reply != wanted:
                self._violations.append(Violation(CART_CHECK, f"after the heal, {' '.join(words)} is {reply}"))

    def _are_hints_delivered(self) -> bool:
        return not any(one.node and one.node.storage.hints.backlog_by_replica for one in self.cluster.machines.values())

    # --- The shoppers' world ---

    def choose_worker(self, rng: SeededRng) -> int:
        """Prefer the host that may be alone."""
        ready = [one.number for one in self.cluster.machines.values() if one.ready]
        usable = [number for number in ready if number not in self._unreachable]
        lone = [number for number in usable if self._isolation and number in self._isolation.workers]
        return rng.choice(lone if lone and rng.chance(0.6) else usable)

    async def send_to(self, number: int, commands: list[Words]) -> list[Any]:
        self._note(KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, commands))}")
        replies = await self._exchange(number, 0, commands)
        self._note(KIND_RESULT, f"n{number} → {replies!r:.300}")
        return [UNKNOWN] if number in self._unreachable else replies

    def may_be_alone(self, number: int) -> bool:
        found = self._isolation
        return found is not None and number in found.workers and self.now_ms() >= found.possible_from_ms

    def may_have_reached_lone_host(self, sent_ms: float) -> bool:
        """True if another node may have forwarded a request to the host before the fault left it alone."""
        found = self._isolation
        return found is not None and sent_ms <= found.began_ms and self.now_ms() >= found.possible_from_ms

    def must_be_alone(self, number: int, since_ms: float) -> bool:
        found = self._isolation
        if found is None or number not in found.workers:
            return False
        return found.certain_ms[0] <= since_ms and self.now_ms() < found.certain_ms[1]

    def count_hosts_with(self, key: str) -> int:
        """Count the hosts whose disks have the key, or a hint of it. A wiped host may have had it."""
        stored, machines = self.cluster.locate(BUCKET.encode(), key.encode()), self.cluster.machines

        def has_key(number: int) -> bool:
            values = machines[number].disk.values
            is_hinted = any(hint_key(replica, stored) in values[Space.HINTS] for replica in machines)
            return number in self._wiped or is_hinted or stored in values[Space.DATA]

        return sum(any(map(has_key, workers)) for workers in self._hosts)
