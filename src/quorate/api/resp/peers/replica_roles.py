"""Presents nodes as replicas, but only to the clients that have asked a Sentinel for replicas.

ioredis and Predis reject a replica whose role is `master`. But StackExchange.Redis does not write to a node whose role
is `slave`, and any node must stay usable without Sentinel. So before a Sentinel lists a node, it sends that node the
client's host. The node then reports `slave` on that host's next connections. It still accepts their writes.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.base.ports import Clock, Scheduler
from quorate.interface.store import Store

READER_QUESTION: Final = b"SENTINEL-READER"
_EXPECTED_FOR_MS: Final = 5_000
_CONFIRMATION_MS: Final = 500
"""A frozen node delays the list of replicas by this much, which is below clients' usual timeouts for Sentinels."""


class ReplicaRoles:
    """The hosts that expect this node to be a replica."""

    def __init__(self, store: Store, clock: Clock, scheduler: Scheduler) -> None:
        self._store = store
        self._clock = clock
        self._scheduler = scheduler
        self._until_ms_by_host: dict[bytes, float] = {}

    def announce_reader(self, address: str, replicas: list[Member], resume: Callable[[list[Member]], None]) -> None:
        """Prepare `replicas` for the client at `address`, and call `resume` with those that have confirmed in time."""
        if not replicas:
            resume([])
            return
        awaited = {member.number for member in replicas}
        confirmed = set()

        def finish() -> None:
            timer.cancel()
            awaited.clear()
            resume([member for member in replicas if member.number in confirmed])

        def on_answer(number: int, answer: list[bytes] | Failure) -> None:
            if answer == [b"OK"]:
                confirmed.add(number)
            if awaited == {number}:
                finish()
            awaited.discard(number)

        timer = self._scheduler.call_later(_CONFIRMATION_MS, finish)
        host = _host_of(address)
        for number in sorted(awaited):
            if number == self._store.self_number():
                on_answer(number, self.expect_reader(host))
            else:
                self._store.notifications.ask([READER_QUESTION, host], partial(on_answer, number), number)

    def expect_reader(self, host: bytes) -> list[bytes]:
        """Answer `READER_QUESTION`."""
        if self._store.unready_reason():
            return []
        hosts = self._until_ms_by_host
        hosts.pop(host, None)
        hosts[host] = self._clock.monotonic_ms() + _EXPECTED_FOR_MS
        if len(hosts) > limits.CLIENT_CONNECTIONS_MAX:
            del hosts[next(iter(hosts))]
        return [b"OK"]

    def is_expected(self, address: str) -> bool:
        until_ms = self._until_ms_by_host.get(_host_of(address))
        return until_ms is not None and self._clock.monotonic_ms() < until_ms


def _host_of(address: str) -> bytes:
    return address.rpartition(":")[0].encode()
