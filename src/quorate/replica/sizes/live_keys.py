"""Lists in memory the keys that eviction may take, where a scan would read mostly other records.

A busy cache stores many tombstones for each live key, in between the live ones. So eviction scans such a bucket's
partition once, and from then on writes keep its list complete. A list may also name keys that have expired since.
"""

from typing import Final

from quorate.base.limits import MIB
from quorate.replica.sizes.meter import DELETED, NEVER

LISTS_BYTES_MAX: Final = 64 * MIB
ENTRY_OVERHEAD_BYTES: Final = 80


class KeyList:
    """The live storage keys of one tally."""

    def __init__(self, only_expiring: bool) -> None:
        self.only_expiring: Final = only_expiring
        self.keys: dict[bytes, None] = {}
        self.size_bytes = 0
        self.is_complete = False
        """False until the first scan has ended."""


class LiveKeys:
    """All lists of a node, by `Tally.prefix`. If they outgrow their memory, the one that grows is dropped."""

    def __init__(self) -> None:
        self.lists: dict[bytes, KeyList] = {}
        self._size_bytes = 0

    def begin(self, prefix: bytes, only_expiring: bool, keys: int) -> KeyList | None:
        """Start an empty list, if there is ample room for this many keys."""
        self.drop(prefix)
        if self._size_bytes + 2 * keys * ENTRY_OVERHEAD_BYTES < LISTS_BYTES_MAX:
            self.lists[prefix] = KeyList(only_expiring)
        return self.lists.get(prefix)

    def note(self, prefix: bytes, key: bytes, expiry_ms: int) -> None:
        """Add or remove a key. `expiry_ms` is a time, `NEVER` or `DELETED`."""
        found = self.lists.get(prefix)
        if found is None:
            return
        count = len(found.keys)
        if expiry_ms == DELETED or (expiry_ms == NEVER and found.only_expiring):
            found.keys.pop(key, None)
        else:
            found.keys[key] = None
        growth_bytes = (len(found.keys) - count) * (len(key) + ENTRY_OVERHEAD_BYTES)
        found.size_bytes += growth_bytes
        self._size_bytes += growth_bytes
        if self._size_bytes > LISTS_BYTES_MAX:
            self.drop(prefix)

    def drop(self, prefix: bytes) -> None:
        found = self.lists.pop(prefix, None)
        if found is not None:
            self._size_bytes -= found.size_bytes

    def clear(self) -> None:
        self.lists = {}
        self._size_bytes = 0
