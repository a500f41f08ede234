"""Finds the shape of a MULTI, which decides how it runs in always-writable buckets."""

from enum import Enum, auto

from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.traffic.pipeline import NO_KEYS
from quorate.data.keys import Key


class Shape(Enum):
    """Commands that use no key, such as PUBLISH and PING, fit every shape."""

    ORDINARY = auto()
    """The queued commands name no always-writable key, or only one uses keys, and so means the same as alone."""
    TRANSACTION = auto()
    """Ordinary queued commands, in which EXEC's plan has found a transaction on `conflicts=none` keys."""
    ONE_KEY = auto()
    """All its commands name the same always-writable key, and no other."""
    OVERWRITES = auto()
    """It only replaces or deletes whole keys, and sets the TTLs of those keys."""
    READS = auto()
    """It only reads the keys that it names."""
    NOT_ATOMIC = auto()
    """It would need a transaction."""


class ShapeFinder:
    """Collects the queued commands, in order."""

    def __init__(self, is_watched: bool) -> None:
        self.available_key: Key | None = None
        """The first key of an always-writable bucket."""
        self.places: list[int] = []
        """The positions of the commands that use keys."""
        self.publishing: list[int] = []
        """The positions of the PUBLISH commands."""
        self._is_watched = is_watched
        self._command_count = 0
        self._has_other_key = False
        self._has_consensus_key = False
        self._only_reads = True
        self._only_overwrites = True
        self._only_deletes = True
        self._overwritten: set[Key] = set()

    def add(
        self, place: int, command: Command, arguments: list[bytes], keys: list[Key], transactional: set[bytes]
    ) -> None:
        """`transactional` has the `conflicts=none` buckets among those of `keys`."""
        self._command_count += 1
        if command.is_message:
            self.publishing.append(place)
            return
        uses_unnamed_keys = _uses_unnamed_keys(command, arguments, keys)
        if not keys and not uses_unnamed_keys:
            return
        self.places.append(place)
        for key in keys:
            if key[0] in transactional:
                self._has_consensus_key = True
            elif self.available_key is None:
                self.available_key = key
            elif key != self.available_key:
                self._has_other_key = True
        self._has_other_key = self._has_other_key or uses_unnamed_keys
        is_read = command.reads_keys and command.run is not None and BLOCKING not in command.flags
        self._only_reads = self._only_reads and is_read and not command.lists
        self._only_deletes = self._only_deletes and command.name in ("del", "unlink")
        self._only_overwrites = self._only_overwrites and self._overwrites(command, arguments, keys)

    def _overwrites(self, command: Command, arguments: list[bytes], keys: list[Key]) -> bool:
        overwrites = command.traits.get("overwrites")
        if overwrites is None:
            has_condition = len(arguments) > 3  # As in EXPIRE key seconds NX.
            return "overwrite_steps" in command.traits and not has_condition and keys[0] in self._overwritten
        self._overwritten.update(keys)
        return overwrites if isinstance(overwrites, bool) else overwrites(arguments)

    def shape(self) -> Shape:
        if self.available_key is None:
            return Shape.ORDINARY
        if self._is_watched:
            return Shape.NOT_ATOMIC
        if self._command_count == 1:
            return Shape.ORDINARY
        if not self._has_other_key and not self._has_consensus_key:
            return Shape.ONE_KEY
        if self._only_overwrites and (self._only_deletes or not self._has_consensus_key):
            return Shape.OVERWRITES
        if len(self.places) == 1:
            return Shape.ORDINARY
        return Shape.READS if self._only_reads else Shape.NOT_ATOMIC


def _uses_unnamed_keys(command: Command, arguments: list[bytes], keys: list[Key]) -> bool:
    """True for a command on all keys, a script that declares none, and a SORT with patterns."""
    if command.first_key:
        find_patterns = command.traits.get("find_patterns")
        return bool(find_patterns(arguments)) if find_patterns else not keys and command.script is not None
    return command.kind != NO_KEYS and "pubsub" not in command.flags and command.group != "scripting"
