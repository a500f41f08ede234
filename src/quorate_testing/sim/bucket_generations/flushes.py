"""Flushes one team's buckets under faults, and rolls them back.

A rollback must return exactly the keys that were live at the flush: none that was deleted before it, and none that was
written after it. Smaller flushes before and after it must not take its place, even if they have more keys.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.data.database import Database
from quorate.data.flush import Flush, Flushed
from quorate.data.key_patterns import KeyPattern
from quorate.data.keys import Key
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.dynamo.requests import GetRequest
from quorate.interface.store import Admin
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.users import Account, User
from quorate.node.node import Node
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import HASH
from quorate.values.requests import ChangeElements, PutRequest
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.bucket_generations.orders import Orders
from quorate_testing.sim.bucket_generations.single_keys import WaitFor, put
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.operator import Operator, Reply

OTHER_TEAM_BUCKET: Final = b"neighbour"
KEYS_PER_ROUND: Final = 12
SMALL_FLUSH_KEYS: Final = 3
LARGE_BYTES: Final = (2_000, 200_000)


class FlushChecker:
    """Runs rounds of a flush and its rollback. `heal` waits for the faults to end."""

    def __init__(
        self, cluster: Cluster, operator: Operator, rng: SeededRng, wait: WaitFor, heal: Callable[[], None]
    ) -> None:
        self._cluster = cluster
        self._operator = operator
        self._rng = rng
        self._orders = Orders(cluster, operator, wait)
        self._heal = heal
        names = draw_buckets(cluster.streams, ["team-a", "team-b"])
        self._buckets = [name.encode() for name in names]
        self._account = Account("team", User(write=rng.choice([["team*", "redis-db-*"], names])))
        self._written: list[Key] = []
        self._live: list[Key] = []
        self.counts: Counter[str] = Counter()
        self.problems: list[str] = []

    def switch_undo_on(self) -> None:
        self._operator.set_bucket("", undo="3600")
        self._orders.finish()
        if not self._cluster.defaults.uses_consensus and self._rng.chance(0.5):
            self._operator.convert(self._buckets[1].decode(), "none")
            self._orders.finish()

    def run_round(self, inject_faults: Callable[[], None]) -> None:
        rng = self._rng
        has_one_key = rng.chance(0.5)
        if has_one_key:
            self._flush()
            self._prune()
            self._flush_small_keys()
            self._write_large_key()
        else:
            self._write([rng.choice(self._buckets) for _ in range(KEYS_PER_ROUND)])
        inject_faults()
        for key in rng.sample(self._team_keys(), 0 if has_one_key else KEYS_PER_ROUND // 3):
            self._live.remove(key)
            self._orders.give(partial(put, PutRequest(*key, delete=True)))
        self._orders.finish()
        flushed = self._team_keys()
        version = self._cluster.ring.version
        self._flush()
        self._heal()
        self._check_keys("a flush")
        undos = self._cluster.rings.newest.metadata.bucket_epochs.undos or {}
        found = [number for number in undos if number > version]
        if not found:
            self.problems.append("a flush has kept nothing for its rollback")
            self._prune()
            return
        self._flush_small_keys()
        self._write([rng.choice(self._buckets), OTHER_TEAM_BUCKET])
        inject_faults()
        self._orders.give(partial(self._roll_back, min(found)))
        self._orders.finish()
        self._heal()
        self._live = [key for key in self._live if key[0] not in self._buckets] + flushed
        self._check_keys("a rollback")
        self.counts["flush undone"] += 1

    def _prune(self) -> None:
        self._orders.give(lambda node, reply: node.admin.epochs.take(ALL_BUCKETS, "prune", 0, reply))
        self._orders.finish()

    def _flush_small_keys(self) -> None:
        for _ in range(self._rng.below(3)):
            self._write([self._rng.choice(self._buckets) for _ in range(SMALL_FLUSH_KEYS)])
            self._flush()

    def _write_large_key(self) -> None:
        """Write a string or a hash, whose size is even in its logarithm."""
        low, high = LARGE_BYTES
        size_bytes = int(low * (high / low) ** self._rng.random())
        key = self._new_key(self._rng.choice(self._buckets))
        fields = tuple(Change(ASSIGN, HASH + b"%04d" % at, b"v" * 200) for at in range(size_bytes // 200))
        request = ChangeElements(*key, fields) if self._rng.chance(0.5) else PutRequest(*key, b"v" * size_bytes)
        self._orders.give(partial(put, request))
        self._orders.finish()

    def _new_key(self, bucket: bytes) -> Key:
        key = (bucket, b"%d" % len(self._written))
        self._written.append(key)
        self._live.append(key)
        return key

    def _team_keys(self) -> list[Key]:
        return [key for key in self._live if key[0] in self._buckets]

    def _write(self, buckets: list[bytes]) -> None:
        for bucket in buckets:
            self._orders.give(partial(put, PutRequest(*self._new_key(bucket), b"v")))
        self._orders.finish()

    def _flush(self) -> None:
        """Repeat FLUSHALL until it succeeds."""

        def flush(node: Node, reply: Reply) -> None:
            def end(result: Flushed | Failure) -> None:
                reply(result if isinstance(result, Failure) else Admin())

            session = Session(Database(node, node.ports.clock, node.ports.scheduler, self._rng.random), self._account)
            run_command(session, Flush(session, node, KeyPattern(b"*", None), Author("FLUSHALL", "team")).run(), end)

        self._orders.give(flush)
        self._orders.finish()
        self._live = [key for key in self._live if key[0] not in self._buckets]

    def _roll_back(self, number: int, node: Node, reply: Reply) -> None:
        if number in (self._cluster.rings.newest.metadata.bucket_epochs.undos or {}):
            node.admin.undo.roll_back(ALL_BUCKETS, number, Author("rollback"), reply)
        else:
            reply(Admin())

    def _check_keys(self, after: str) -> None:
        def read(key: Key, node: Node, reply: Reply) -> None:
            def judge(result: Any) -> None:
                if not isinstance(result, Failure) and result.found != (key in self._live):
                    self.problems.append(f"{key} {'has returned' if result.found else 'is missing'} after {after}")
                reply(result if isinstance(result, Failure) else Admin())

            node.get(GetRequest(*key), judge)

        for key in self._written:
            self._orders.give(partial(read, key))
        self._orders.finish()
