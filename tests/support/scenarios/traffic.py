"""Clients of a small cluster in virtual time, which record their replies, and the checks of that history.

A client reads a key and writes it with the context that it got, one request after the other, each through any node that
runs. Every value is written once, so what a write has replaced is known without a look into contexts: the siblings that
its reader saw, and whatever those have replaced. W + R > N: a read must find what was acknowledged before it began.
"""

import random
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import default_properties
from quorate.net.messages import PeerMessage
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster

BUCKET = b"b"
THINK_MS = 1_000.0
DELAY_MAX_MS = 200.0
TIMEOUT_MS = 10_000


class SlowNetwork(MembershipCluster):
    """Messages take 1 to `DELAY_MAX_MS` milliseconds, most of them few; those of one connection stay in order.

    Buckets are strict: if a fallback could replace a slow replica, R + W > N would guarantee nothing.
    """

    def __init__(self, size: int, seed: int = 1) -> None:
        self._delay_random = random.Random(f"delays {seed}")
        self._last_arrival_ms_by_link: dict[tuple[int, int], float] = {}
        self.delays_enabled = False
        super().__init__(size, defaults=msgspec.structs.replace(default_properties(size), strict=True))
        self.delays_enabled = True

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        now_ms = self.world.now_ms
        delay_ms = DELAY_MAX_MS ** self._delay_random.random() if self.delays_enabled else 1.0
        arrival_ms = max(now_ms + delay_ms, self._last_arrival_ms_by_link.get((sender, target), 0.0))
        self._last_arrival_ms_by_link[sender, target] = arrival_ms
        self.delay_ms = {sender: arrival_ms - now_ms}
        super().transmit(sender, target, message)


class Traffic:
    """The clients of one cluster. Each waits about a second between two rounds of requests."""

    def __init__(self, cluster: MembershipCluster, keys: Iterable[bytes], clients: int, seed: int = 1) -> None:
        self.cluster = cluster
        self.keys = list(keys)
        self.acknowledged: dict[bytes, bytes] = {}
        """Maps each acknowledged value to its key."""
        self.failures: list[Failure] = []
        self.answered = 0
        """The number of requests that were answered."""
        self._replaced_by: dict[bytes, list[bytes]] = {}
        """Maps a value to the values of the writes that had seen it, except refused writes."""
        self._newest_values_by_key: dict[bytes, dict[bytes, bool]] = {}
        """Maps a key to its acknowledged values that no acknowledged write is known to have replaced."""
        self._random = random.Random(seed)
        self._write_count = 0
        self._stopped = False
        self.pending = 0
        """The number of requests that have no reply yet."""
        for _ in range(clients):
            cluster.world.at(self._random.random() * THINK_MS, self._start_round)

    def stop(self) -> None:
        """Start no new requests, and wait for those in progress."""
        self._stopped = True
        self.cluster.run_until(lambda: self.pending == 0, "every request is answered")

    def _start_round(self) -> None:
        if self._stopped:
            return
        key = self._random.choice(self.keys)
        request = GetRequest(BUCKET, key, 2, TIMEOUT_MS)
        before = list(self._newest_values_by_key.get(key, {}))
        self._send_request(
            lambda node, reply: node.get(request, reply), lambda result: self._on_read(key, before, result)
        )

    def _on_read(self, key: bytes, before: list[bytes], result: GetResult | Failure) -> None:
        """Check a read, then write. `before` has the values that were acknowledged, and not replaced, when it began."""
        if not isinstance(result, GetResult):
            self.failures.append(result)
            self._schedule_next_round()
            return
        present = {sibling.value: True for sibling in result.siblings}
        for value in before:
            assert self._is_stored_or_replaced(value, present), (
                f"a read of {key!r} missed {value!r}, and got {list(present)}"
            )
        self._write_count += 1
        value = b"%s:%d" % (key, self._write_count)
        seen = list(present)
        for replaced in seen:
            self._replaced_by.setdefault(replaced, []).append(value)
        request = PutRequest(BUCKET, key, value, context=result.context, w=2, timeout_ms=TIMEOUT_MS)
        self._send_request(
            lambda node, reply: node.put(request, reply), lambda answer: self._on_written(key, value, seen, answer)
        )

    def _on_written(self, key: bytes, value: bytes, seen: list[bytes], result: PutResult | Failure) -> None:
        if isinstance(result, PutResult):
            self.acknowledged[value] = key
            newest = self._newest_values_by_key.setdefault(key, {})
            for replaced in seen:
                newest.pop(replaced, None)
            newest[value] = True
        else:
            self.failures.append(result)
        if isinstance(result, Failure) and result.kind != "unknown":
            for replaced in seen:
                self._replaced_by[replaced].remove(value)
        self._schedule_next_round()

    def _schedule_next_round(self) -> None:
        self.cluster.world.at(THINK_MS * (0.5 + self._random.random()), self._start_round)

    def _send_request(self, start: Callable[[Any, Callable[[Any], None]], None], done: Callable[[Any], None]) -> None:
        """Send a request through any running, connected node. If that node dies, the outcome is unknown."""
        cluster = self.cluster
        running = [number for number in cluster.running() if cluster.introduced(number)]
        if not running:
            done(Failure("unavailable", "nobody runs"))
            return
        number = self._random.choice(running)
        answers: list[Any] = []
        self.pending += 1

        def answer(result: Any) -> None:
            if not answers:
                answers.append(result)
                self.pending -= 1
                self.answered += 1
                done(result)

        def look() -> None:
            if not answers and cluster.nodes[number] is node and cluster.ports[number].alive:
                cluster.world.at(100, look)
            elif not answers:
                answer(Failure("unknown", "the node died"))

        node = cluster.nodes[number]
        start(node, answer)
        look()

    # --- Checks.

    def check_nothing_lost(self) -> None:
        """Check that every acknowledged write is stored, or was replaced by a chain of writes that ends in a stored
        one."""
        present: dict[bytes, bool] = {}
        for key in self.keys:
            answers = [self.cluster.values(number, key, r=2) for number in self.cluster.running()]
            assert all(answer == answers[0] for answer in answers), (key, answers)
            present.update(dict.fromkeys(answers[0], True))
        for value in self.acknowledged:
            assert self._is_stored_or_replaced(value, present), f"{value!r} was acknowledged and is gone"

    def _is_stored_or_replaced(self, value: bytes, present: dict[bytes, bool]) -> bool:
        reached, left = {value: True}, [value]
        while left:
            one = left.pop()
            if one in present:
                return True
            for later in self._replaced_by.get(one, []):
                if later not in reached:
                    reached[later] = True
                    left.append(later)
        return False
