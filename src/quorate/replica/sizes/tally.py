"""The counters of one bucket in one partition."""

from typing import Final

from quorate.replica.sizes.meter import DELETED, NEVER

NO_SLOT: Final = (1 << 62) - 1
SavedTally = tuple[bytes, list[int]]


class _Slot:
    __slots__ = ("keys", "size_bytes", "time_ms")

    def __init__(self, time_ms: int) -> None:
        self.time_ms = time_ms
        self.keys = 0
        self.size_bytes = 0


class Tally:
    """Counts live keys, live bytes and dead bytes.

    A key expires without a write. So keys with a TTL are also counted by *slot* (`Meter.slot_ms`), and `expire` turns a
    whole slot into dead bytes.
    """

    def __init__(self, prefix: bytes) -> None:
        self.prefix: Final = prefix
        """The start of the storage keys: the partition and the bucket."""
        self.bucket: Final = prefix[3:]
        self.keys = 0
        self.live_bytes = 0
        self.dead_bytes = 0
        self.expiring = 0
        """The number of live keys with a TTL."""
        self.expiring_bytes = 0
        self.expired_ms = DELETED
        """The latest slot that counts as dead."""
        self.due_ms = NO_SLOT
        """No live slot is earlier than this."""
        self._slots: dict[int, _Slot] = {}
        self._newest: _Slot | None = None
        """The slot that was created last. Most new keys go there, which saves a look-up."""

    def add(self, slot_ms: int, keys: int, size_bytes: int) -> None:
        """Count records, or take them out with negative numbers."""
        if NEVER < slot_ms <= self.expired_ms:
            self.dead_bytes += size_bytes
            return
        self.keys += keys
        self.live_bytes += size_bytes
        if slot_ms == NEVER:
            return
        self.expiring += keys
        self.expiring_bytes += size_bytes
        slot = self._newest
        if slot is None or slot.time_ms != slot_ms or not slot.keys:
            slot = self._slots.get(slot_ms)
        if slot is None:
            slot = _Slot(slot_ms)
            self._newest = slot
            self._slots[slot_ms] = slot
            self.due_ms = min(self.due_ms, slot_ms)
        slot.keys += keys
        slot.size_bytes += size_bytes
        if not slot.keys:
            del self._slots[slot_ms]

    def expire(self, now_ms: int) -> None:
        if now_ms < self.due_ms:
            return
        for slot_ms in [one for one in self._slots if one <= now_ms]:
            slot = self._slots.pop(slot_ms)
            self.keys -= slot.keys
            self.expiring -= slot.keys
            self.expiring_bytes -= slot.size_bytes
            self.live_bytes -= slot.size_bytes
            self.dead_bytes += slot.size_bytes
            self.expired_ms = max(self.expired_ms, slot_ms)
        self.due_ms = min(self._slots) if self._slots else NO_SLOT

    def total_ttl_ms(self, now_ms: int) -> int:
        return sum([slot.keys * (slot_ms - now_ms) for slot_ms, slot in self._slots.items()])

    def saved(self) -> SavedTally:
        """The latest expired slot, followed by the arguments of the calls of `add` that rebuild this tally."""
        numbers = [self.expired_ms, DELETED, 0, self.dead_bytes]
        for slot_ms, slot in self._slots.items():
            numbers += [slot_ms, slot.keys, slot.size_bytes]
        return self.prefix, [*numbers, NEVER, self.keys - self.expiring, self.live_bytes - self.expiring_bytes]

    def subtract(self, part: Tally) -> None:
        """Take out the records of `part`, whose `expired_ms` must not be later."""
        numbers = part.saved()[1]
        for at in range(1, len(numbers), 3):
            self.add(numbers[at], -numbers[at + 1], -numbers[at + 2])

    def load(self, numbers: list[int]) -> None:
        self.expired_ms = numbers[0]
        for at in range(1, len(numbers), 3):
            self.add(numbers[at], numbers[at + 1], numbers[at + 2])
