"""The one-fault check, for the simulator and for real processes.

Each key has one client, which waits for each reply and then picks any worker. So the key's history is a sequence, and
each command has exactly one right reply: that of a single Redis. A command that was refused as "not done" must have
done nothing. After a write with an unknown outcome, the client abandons the key.
"""

from collections import Counter
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final, NamedTuple, Protocol

from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import NOT_DONE, UNKNOWN, Words, to_model_reply
from quorate_testing.sim.one_fault import commands
from quorate_testing.sim.one_fault.single_redis import ModelKey

CHECK_NAME: Final = "reply"
SHAPES: Final = ((2, 2, 2), (1, 1, 1, 1, 1), (1, 2, 2), (3, 2, 1, 1))
"""The number of workers on each host."""
FAULTS: Final = ("pause", "kill", "restart", "wipe", "isolate", "loss", "flap")
LOSS_PERCENTS: Final = (5, 15, 30, 50)
"""How many of the packets to and from a host are lost in the fault `loss`."""
FLAP_MAX_MS: Final = 2_000
"""In the fault `flap`, the host's link is down and up in turn, each for at most this long."""
CONFLICTS: Final = ("siblings", "lww", "none")
"""Each is also the name of a bucket of that kind."""
FAILED_SHARE_MAX: Final = 0.05
"""The share of the commands at healthy hosts that may fail, because they were on their way to the faulty one."""
_KEYS_PER_CLIENT: Final = 4
_COMMANDS_PER_KEY: Final = 60
_CLOCK_SKEW_MS: Final = 500
_HISTORY_SHOWN: Final = 12


class Exchange(NamedTuple):
    worker: str
    is_healthy: bool
    """False if the worker's host was faulty, or had not recovered, at the request or at the reply."""
    replies: list[Any]


class World(Protocol):
    """A cluster and its time, either simulated or real."""

    def now_ms(self) -> float: ...

    async def sleep(self, delay_ms: float) -> None: ...

    async def think(self, rng: SeededRng) -> None:
        """Wait between two requests of a client."""

    async def send(self, rng: SeededRng, database: int, pipeline: list[Words]) -> Exchange:
        """Send a pipeline to any worker. A missing reply is `UNKNOWN`."""

    async def right_reply(self, key: Key, words: Words) -> Any:
        """Run a command on a single Redis."""


@dataclass
class Key:
    name: str
    conflicts: str
    model: ModelKey
    history: list[str] = field(default_factory=list)
    expired_at_ms: float = 0.0
    """When the key's short TTL has ended by every clock. It is not used before then."""
    is_abandoned: bool = False


class Clients:
    def __init__(self, world: World, as_redis: bool) -> None:
        self._world = world
        self._default_conflicts = "none" if as_redis else "siblings"
        self._numbers = count(1)
        self.is_stopping = False
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []

    async def run_client(self, rng: SeededRng) -> None:
        """Use a few keys until `is_stopping`. Read each once more long after its last use, to notice late writes."""
        world = self._world
        database = rng.choice((0, 0, 0, 1, 14))
        keys = [self._new_key(rng, database) for _ in range(_KEYS_PER_CLIENT)]
        retired: list[Key] = []
        while not self.is_stopping:
            await world.think(rng)
            chosen = rng.sample(keys, rng.choice((1, 1, 3)))
            # Most races need a key's next command to follow immediately.
            for _ in range(rng.choice((1, 2, 4))):
                if pipeline := self._draw_pipeline(rng, chosen):
                    await self._send_and_check(rng, database, pipeline)
            for place, key in enumerate(keys):
                if key.is_abandoned or len(key.history) >= _COMMANDS_PER_KEY:
                    del key.history[:-_HISTORY_SHOWN]
                    retired.append(key)
                    keys[place] = self._new_key(rng, database)
            if len(retired) > _KEYS_PER_CLIENT:
                await self._read_whole(rng, database, retired.pop(0))
        for key in retired + keys:
            await self._read_whole(rng, database, key)

    def check_availability(self) -> None:
        """Check that the other hosts have kept serving. Refusing everything would give no wrong reply either."""
        failed = self.counts["failed at a healthy host"]
        right = self.counts["right"]
        if failed >= FAILED_SHARE_MAX * right:
            self.violations.append(Violation(Check.AVAILABILITY, f"healthy hosts failed {failed} times in {right}"))

    def _new_key(self, rng: SeededRng, database: int) -> Key:
        bucket = "default" if database else rng.choice(("default", *CONFLICTS))
        conflicts = bucket if bucket in CONFLICTS else self._default_conflicts
        return Key(f"{bucket}:k{next(self._numbers)}", conflicts, ModelKey(commands.draw_type(rng, conflicts)))

    def _draw_pipeline(self, rng: SeededRng, keys: list[Key]) -> list[tuple[Key, Words]]:
        keys = [key for key in keys if not key.is_abandoned and key.expired_at_ms <= self._world.now_ms()]
        pipeline: list[tuple[Key, Words]] = []
        length = rng.choice((1, 1, 3)) * len(keys)
        while keys and len(pipeline) < length:
            key = rng.choice(keys)
            words = commands.draw_command(rng, key.name, key.model.type, key.conflicts, next(self._numbers))
            pipeline.append((key, words))
            if commands.sets_short_ttl(words):
                keys.remove(key)
        return pipeline

    async def _read_whole(self, rng: SeededRng, database: int, key: Key) -> None:
        if not key.is_abandoned:
            await self._world.sleep(max(0.0, key.expired_at_ms - self._world.now_ms()))
            reads = commands.read_whole(key.name, key.model.type)
            await self._send_and_check(rng, database, [(key, words) for words in reads])

    async def _send_and_check(self, rng: SeededRng, database: int, pipeline: list[tuple[Key, Words]]) -> None:
        world = self._world
        sent_ms = world.now_ms()
        exchange = await world.send(rng, database, [words for _, words in pipeline])
        when = f"{sent_ms:.0f}-{world.now_ms():.0f} ms at {exchange.worker}"
        for (key, words), raw in zip(pipeline, exchange.replies, strict=True):
            if key.is_abandoned:
                continue
            key.history.append(f"{when}: {' '.join([word[:24] for word in words])} → {raw!r:.160}")
            reply = to_model_reply(words, raw)
            if reply in (UNKNOWN, NOT_DONE):
                self.counts[f"failed at a {'healthy' if exchange.is_healthy else 'faulty'} host"] += 1
                key.is_abandoned = reply == UNKNOWN and words[0] not in commands.READS
                continue
            self._compare(key, words, reply, await world.right_reply(key, words))
            if commands.sets_short_ttl(words):
                key.expired_at_ms = world.now_ms() + commands.SHORT_TTL_MS + _CLOCK_SKEW_MS

    def _compare(self, key: Key, words: Words, reply: Any, right: Any) -> None:
        if commands.comparable(words, reply) == commands.comparable(words, right):
            self.counts["right"] += 1
            return
        self.counts["wrong"] += 1
        key.is_abandoned = True
        lines = [f"Redis replies {right!r:.160} to the last of these commands", *key.history[-_HISTORY_SHOWN:]]
        self.violations.append(Violation(CHECK_NAME, "\n    ".join(lines)))
