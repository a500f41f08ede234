"""How much memory the clients of a node take up together, on both ports, and who gives way when it is used up.

What counts: commands and bodies that arrive, and replies that the client has not read yet. Each connection says how
much that is when it changes, unless it is less than `CLIENT_UNCOUNTED_BYTES`. So small requests cost nothing here, and
are served even when everything is used up. A large value that a get has read counts while the get waits for other
replicas, and so does the reply that it will become.

Two rules:
- A connection begins no further command while it holds more than its share. That is the less the more is in use, so one
  greedy client leaves room for others (after Choudhury and Hahne, "Dynamic queue length thresholds", 1998).
- If there is no room, the connection gives way that has given nothing back for the longest time. If that is less than
  `CLIENT_STALLED_MS`, the one that needs the room gives way instead.

Rejected: closing the connection that holds the most, as Redis does (`maxmemory-clients`). In an overload that is the
one whose upload is nearly done. Rejected: to let all wait. Half-sent commands can fill the memory, and would wait for
each other.
"""

from __future__ import annotations

from typing import Protocol

from quorate.base.limits import CLIENT_HELD_BYTES_MAX, CLIENT_STALLED_MS, CLIENT_UNCOUNTED_BYTES, CLIENTS_HELD_BYTES_MAX
from quorate.base.ports import Clock


class Holder(Protocol):
    """A client's connection."""

    def give_way(self) -> None:
        """Let go of everything immediately: the memory is needed."""
        ...


class ClientMemory:
    """Of one node. `bytes_max` is for all connections, `connection_bytes_max` for each."""

    __slots__ = (
        "_clock",
        "_connection_bytes_max",
        "_holders",
        "bytes_max",
        "held_bytes",
        "reading_bytes",
        "share_bytes",
    )

    def __init__(
        self,
        clock: Clock,
        bytes_max: int = CLIENTS_HELD_BYTES_MAX,
        connection_bytes_max: int = CLIENT_HELD_BYTES_MAX,
    ) -> None:
        self._clock = clock
        self._connection_bytes_max = connection_bytes_max
        self._holders: dict[Holder, tuple[int, float]] = {}
        """How much a connection holds, and since when it has given nothing back; the longest time is first."""
        self.bytes_max = bytes_max
        self.held_bytes = 0
        """Of all connections."""
        self.reading_bytes = 0
        """Of gets that wait for other replicas."""
        self.share_bytes = min(connection_bytes_max, bytes_max)
        """A connection that holds as much as this begins no further command."""

    def hold(self, holder: Holder, size: int) -> bool:
        """`holder` holds `size` bytes now. False: there is no room for them, and it has to let go of everything."""
        before, since_ms = self._holders.get(holder, (0, 0.0))
        if size <= CLIENT_UNCOUNTED_BYTES:
            size = 0
        self.held_bytes -= before
        fits = size <= before or self._make_room(size, holder)
        if not fits:
            size = 0
        if size < before:
            del self._holders[holder]
        if size:
            self._holders[holder] = (size, since_ms if size >= before > 0 else self._clock.monotonic_ms())
            self.held_bytes += size
        self._share()
        return fits

    def begin_read(self, size: int) -> bool:
        """A get has read `size` bytes, and waits for other replicas. False: there is no room for them."""
        fits = self._make_room(size, None)
        if fits:
            self.reading_bytes += size
        return fits

    def end_read(self, size: int) -> None:
        self.reading_bytes -= size

    def _make_room(self, size: int, asking: Holder | None) -> bool:
        """Is there room for `size` more bytes, now or after others have given way?"""
        excess = self.held_bytes + self.reading_bytes + size - self.bytes_max
        if excess <= 0:
            return True
        latest_ms = self._clock.monotonic_ms() - CLIENT_STALLED_MS
        stalled: list[Holder] = []
        for holder, (held, since_ms) in self._holders.items():
            if excess <= 0 or since_ms > latest_ms:
                break
            if holder is not asking:
                stalled.append(holder)
                excess -= held
        if excess > 0:
            return False
        for holder in stalled:
            self.held_bytes -= self._holders.pop(holder)[0]
            holder.give_way()
        self._share()
        return True

    def _share(self) -> None:
        free_bytes = self.bytes_max - self.held_bytes
        self.share_bytes = max(CLIENT_UNCOUNTED_BYTES, min(self._connection_bytes_max, free_bytes))
