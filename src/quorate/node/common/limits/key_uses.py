"""Remembers roughly when clients have last used keys at this node, so that eviction spares those in use.

A record shows when its values were written, but not a read, a pop or a new TTL. Storing those would turn reads into
writes. So they are kept in memory, in two generations. A forgotten key is as old as its record.
"""

from typing import Final

from quorate.base.limits import MIB

GENERATION_BYTES_MAX: Final = 8 * MIB
MISDATED_MS: Final = 100
"""A write that is dated further in the future does not show when it happened."""
_ENTRY_OVERHEAD_BYTES: Final = 80


class KeyUses:
    """The times of the latest uses, by storage key."""

    def __init__(self) -> None:
        self._time_ms: object = None
        """The time for new entries, or None while nothing evicts. As an `object`, it is not allocated for each."""
        self.needs_all_writes = False
        """True while this node's writes are misdated."""
        self._young: dict[bytes, object] = {}
        self._young_bytes = 0
        self._old: dict[bytes, object] = {}

    def set_time(self, time_ms: int) -> None:
        """Date further uses `time_ms`. That is cheaper than reading the clock for each."""
        self._time_ms = time_ms

    def stop(self) -> None:
        self._time_ms = None
        self._young = {}
        self._young_bytes = 0
        self._old = {}

    def note(self, key: bytes) -> None:
        if self._time_ms is not None:
            self._store(key, self._time_ms)

    def merge(self, keys: list[bytes], times_ms: list[int]) -> None:
        """Add the uses that another replica has seen."""
        for key, time_ms in zip(keys, times_ms, strict=False):
            if time_ms and self._time_ms is not None and time_ms > self.used_ms(key):
                self._store(key, time_ms)

    def _store(self, key: bytes, time_ms: object) -> None:
        count = len(self._young)
        self._young[key] = time_ms
        if len(self._young) > count:
            self._young_bytes += len(key) + _ENTRY_OVERHEAD_BYTES
            if self._young_bytes > GENERATION_BYTES_MAX:
                self._old = self._young
                self._young = {}
                self._young_bytes = 0

    def used_ms(self, key: bytes) -> int:
        found = self._young.get(key) or self._old.get(key)
        return found if isinstance(found, int) else 0
