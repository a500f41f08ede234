"""Remembers which versions the recent deletes at this coordinator have reported as found.

A DEL of several keys that yields to a later MSET counts as the earlier command, and so reports the version that it has
read (`values.versions.shared_times`). But a racing delete may have reported that version already, and the MSET's value
has replaced all trace of it in the record. One replica coordinates all deletes of a key, so its memory can decide.
"""

from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.dynamo.versions.record import VersionVector
from quorate.dynamo.versions.version_vectors import descends

GENERATION_KEYS_MAX: Final = 4_096
"""The most keys in each of the two tables. An entry is needed only while a racing delete is in flight."""


class CountedVersions:
    """Maps the hash of a key to the vector clock of the latest version that a delete has found."""

    def __init__(self) -> None:
        self._clocks: dict[int, VersionVector] = {}
        self._older_clocks: dict[int, VersionVector] = {}

    def add(self, key: bytes, clock: VersionVector) -> None:
        if len(self._clocks) >= GENERATION_KEYS_MAX:
            self._older_clocks = self._clocks
            self._clocks = {}
        self._clocks[xxh3_64_intdigest(key)] = clock

    def try_add(self, key: bytes, clock: VersionVector) -> bool:
        """Add a version. Returns False if a delete has already found it, or a later one."""
        name = xxh3_64_intdigest(key)
        counted = self._clocks.get(name) or self._older_clocks.get(name)
        if counted is not None and descends(counted, clock):
            return False
        self.add(key, clock)
        return True
