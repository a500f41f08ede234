"""Faults between a node and its transport, for tests: outgoing messages are lost or late, by peer and kind.

It wraps any transport, so the hot path needs no hook for faults. The connections stay up, which makes these *gray*
failures: no peer is disconnected, but messages are lost or late. For a clean cut, cut the connection.
"""

from collections.abc import Sequence
from typing import Protocol

from quorate.base.members import Departed, Member
from quorate.base.ports import Scheduler, Transport
from quorate.net.messages import PeerMessage

DELAYED_MESSAGES_MAX = 65_536
"""The most messages that can be delayed at the same time. Further ones are dropped."""


class Faults(Protocol):
    def delay_ms(self, member: int, message: PeerMessage) -> float | None:
        """Return how long to delay `message` for `member`: 0 for no delay, None to drop it."""
        ...


class FaultyTransport:
    """A `Transport` that drops or delays the messages sent through `inner`. Start and stop `inner` directly."""

    def __init__(self, inner: Transport, scheduler: Scheduler, faults: Faults) -> None:
        self._inner = inner
        self._scheduler = scheduler
        self._faults = faults
        self._delayed_count = 0

    def send(self, member: int, message: PeerMessage) -> bool:
        if not self._inner.connected(member):
            return False
        delay_ms = self._faults.delay_ms(member, message)
        if delay_ms is None or self._delayed_count >= DELAYED_MESSAGES_MAX:
            return True
        if delay_ms <= 0:
            return self._inner.send(member, message)

        def arrive() -> None:
            self._delayed_count -= 1
            self._inner.send(member, message)

        self._delayed_count += 1
        self._scheduler.call_later(delay_ms, arrive)
        return True

    def flush(self, member: int) -> None:
        self._inner.flush(member)

    def set_preface(self, message: PeerMessage) -> None:
        self._inner.set_preface(message)

    def connected(self, member: int) -> bool:
        return self._inner.connected(member)

    def heard_ms(self, member: int) -> float:
        return self._inner.heard_ms(member)

    def is_overdue(self, member: int) -> bool:
        return self._inner.is_overdue(member)

    def exchanged(self, member: int) -> tuple[int, int]:
        return self._inner.exchanged(member)

    def waiting_bytes(self, member: int) -> int:
        return self._inner.waiting_bytes(member)

    def arriving_bytes(self, member: int) -> int:
        return self._inner.arriving_bytes(member)

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        self._inner.set_members(members, departed, lingering)
