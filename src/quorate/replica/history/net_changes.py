"""Reduces a store's write batches to the net changes between its marks: the last value of each row that was written.

If batches are lost, the changes up to the next run are discarded. No restore could use them, and each backup begins a
run.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.interface.backups.history import EMPTY_STORE, Description, Position, Standing
from quorate.replica.consensus.tail_store import PREFIX as TAIL_PREFIX
from quorate.replica.history.rows import ARCHIVED_PREFIXES, MARK_KEY, STANDING_KEY, decode_mark

Rows = dict[bytes, bytes | None]

STEP_BYTES_MAX: Final = 512 * MIB
"""A node cannot write this much in a second, so only one that has stopped writing marks reaches it."""
FIRST_STEP_BYTES_MAX: Final = 16 * MIB
"""A store with more writes before its first mark is older than the history, and gets a base instead."""
_META: Final = int(Space.META)


class Step(msgspec.Struct, array_like=True):
    """The net changes up to the mark `second`. Apply the deleted `ranges` first."""

    second: int
    ranges: list[tuple[int, bytes, bytes]]
    rows: tuple[Rows, Rows, Rows]
    """For each `Space`, the new values. None deletes a row."""

    def has_writes(self) -> bool:
        """True if it changes any record, or adds a hint or an entry of a tail."""
        entries = (
            row
            for key, row in self.rows[Space.META].items()
            if key.startswith(TAIL_PREFIX) and b" " in key[len(TAIL_PREFIX) :]
        )
        return bool(self.ranges or self.rows[Space.DATA] or any(self.rows[Space.HINTS].values()) or any(entries))


class Progress(msgspec.Struct, frozen=True):
    """What `NetChanges` needs to continue after a mark."""

    previous: Position | None = None
    """The latest mark. None if batches were lost since."""
    standing: Standing | None = None


NEW_STORE: Final = Progress(EMPTY_STORE)


class Second(NamedTuple):
    """A step, with its place in the history."""

    after_s: int
    description: Description
    step: Step

    def follows(self, other: Second) -> bool:
        """True if both can be in one segment."""
        return self.after_s == other.step.second and self.description == other.description


class NetChanges:
    """Collects the batches of one store, in the order of its log, for the history with the id `history`."""

    def __init__(self, history: int, progress: Progress) -> None:
        self._history = history
        self._begin_step(progress)

    def _begin_step(self, progress: Progress) -> None:
        self.progress = progress
        self._step = Step(0, [], ({}, {}, {}))
        self._new_standing: bytes | None = None
        self._room_bytes = FIRST_STEP_BYTES_MAX if progress == NEW_STORE else STEP_BYTES_MAX

    @property
    def is_broken(self) -> bool:
        """True while only batches with `STANDING_KEY` matter."""
        return self.progress.previous is None

    def note_loss(self) -> None:
        """Record that batches are missing before the next one."""
        self._begin_step(Progress())

    def delete_range(self, space: int, start: bytes, end: bytes) -> None:
        rows = self._step.rows[space]
        for key in [key for key in rows if start <= key < end]:
            del rows[key]
        self._step.ranges.append((space, start, end))

    def add(self, batch: Iterable[tuple[int, bytes, bytes | None]], size_bytes: int) -> Second | None:
        """Add a batch. If it is a mark, and nothing was lost since the last one, return the changes in between."""
        self._room_bytes -= size_bytes
        if self._room_bytes < 0:
            self.note_loss()
        rows = self._step.rows
        for space, key, value in batch:
            if space != _META:
                rows[space][key] = value
            elif key.startswith(ARCHIVED_PREFIXES):
                rows[space][key] = value
                if key == MARK_KEY and value is not None:
                    return self._end_step(value)
            elif key == STANDING_KEY:
                self._new_standing = value
        return None

    def _end_step(self, row: bytes) -> Second | None:
        mark, step, previous, standing = decode_mark(row), self._step, self.progress.previous, self.progress.standing
        if self._new_standing is not None:
            standing = msgspec.msgpack.decode(self._new_standing, type=Standing)
        if mark.history != self._history or standing is None:
            self.note_loss()
            return None
        self._begin_step(Progress(mark.position, standing))
        if previous is None:
            return None
        run, step.second = mark.position.run, mark.position.second
        if previous.run == run:
            return Second(previous.second, Description(run, None, standing), step)
        is_idle = msgspec.UNSET if step.has_writes() else True
        return Second(step.second, Description(run, previous, standing, is_idle=is_idle), step)
