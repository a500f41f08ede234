"""Bounds the memory that all clients of a node use together, and chooses which connection to close when it runs out.

It counts incoming commands, unread replies, and large values that gets hold while they wait for replicas. A connection
below `CLIENT_UNCOUNTED_BYTES` is not counted, so small requests are served even when the memory is used up.

- A connection starts no further command while it holds more than its share. The share shrinks as the memory fills, so
  one greedy client leaves room for others (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).
- If there is no room, the connection that has freed nothing for the longest time is closed. But if even that connection
  has freed memory within `CLIENT_STALLED_MS`, the connection that needs the room is closed instead.

Redis closes the largest client instead, but under overload that is the one whose upload is nearly done. Making all
connections wait could deadlock, because incomplete commands can fill the memory.
"""

from typing import Protocol

from quorate.base.limits import CLIENT_HELD_BYTES_MAX, CLIENT_STALLED_MS, CLIENT_UNCOUNTED_BYTES, CLIENTS_HELD_BYTES_MAX
from quorate.base.ports import Clock


class MemoryHolder(Protocol):
    """A client's connection, as `ClientMemory` sees it: it holds memory, and can be made to free it."""

    def give_way(self) -> None:
        """Free all memory of this connection immediately."""


class ClientMemory:
    """Accounts for the memory that a node's clients use.

    `bytes_max` limits all connections together, and `connection_bytes_max` limits each one.
    """

    def __init__(
        self,
        clock: Clock,
        bytes_max: int = CLIENTS_HELD_BYTES_MAX,
        connection_bytes_max: int = CLIENT_HELD_BYTES_MAX,
    ) -> None:
        self._clock = clock
        self._connection_bytes_max = connection_bytes_max
        self._holders: dict[MemoryHolder, tuple[int, float]] = {}
        """Maps each connection to (bytes held, time since which it has freed none), with the earliest time first."""
        self.bytes_max = bytes_max
        self.held_bytes = 0
        """The bytes that all connections hold."""
        self.reading_bytes = 0
        """The bytes that running gets hold."""
        self.share_bytes = min(connection_bytes_max, bytes_max)
        """The current limit for each connection. One that holds this much starts no further command."""

    def hold(self, holder: MemoryHolder, size: int) -> bool:
        """Record that `holder` now holds `size` bytes. Returns False if there is no room; `holder` must then free
        them."""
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
        self._update_share()
        return fits

    def begin_read(self, size: int) -> bool:
        """Count `size` bytes that a get holds while it waits for replicas. Returns False if there is no room."""
        fits = self._make_room(size, None)
        if fits:
            self.reading_bytes += size
        return fits

    def end_read(self, size: int) -> None:
        self.reading_bytes -= size

    def _make_room(self, size: int, asking: MemoryHolder | None) -> bool:
        """True if there is room for `size` more bytes, if necessary after closing stalled connections."""
        excess = self.held_bytes + self.reading_bytes + size - self.bytes_max
        if excess <= 0:
            return True
        latest_ms = self._clock.monotonic_ms() - CLIENT_STALLED_MS
        stalled: list[MemoryHolder] = []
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
        self._update_share()
        return True

    def _update_share(self) -> None:
        free_bytes = self.bytes_max - self.held_bytes
        self.share_bytes = max(CLIENT_UNCOUNTED_BYTES, min(self._connection_bytes_max, free_bytes))
