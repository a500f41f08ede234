"""Records a real node's disk writes in *side files* outside its store, so that the simulator's checks can inspect them.

The checks need the dots of every write, which the simulator reads from its disks (`sim/observers/observer.py`). Here a
wrapper around the production engine appends each write batch to a side file before storing it, and appends a mark once
it is stored. Each append is one `write` call, so a killed process loses at most part of its last entry.

Invariants:
- A side file has every change of DATA and HINTS that the engine may hold, in order.
- A new process checks whether its predecessor's last batch was stored, before it writes anything. The answer is the
  first entry of its own file. A batch that was marked as stored, but is missing, counts as lost.
- Times come from CLOCK_MONOTONIC, which all processes share, and are taken before the batch is stored. So a replicated
  write has a later time on the receiver than on the sender.

META is not recorded, because no check needs it. Rejected: polling the stores (it misses overwritten records), and
RocksDB's own log (its format is private, and it is deleted as it goes).
"""

import os
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Engine, OpenReport, Space, WriteOperation

RECORDED_SPACES: Final = (Space.DATA, Space.HINTS)
ENTRY_BYTES_MAX: Final = 256 * MIB
_HEADER: Final = struct.Struct(">IBQ")
"""The header of an entry: the length of its body, its kind, and its time in nanoseconds."""


class Kind(IntEnum):
    """The type of an entry in a side file."""

    BATCH = 1
    """A batch is passed to the engine. The body is [(space, key, value or None) …]."""
    DONE = 3
    """The engine stored the preceding batch."""
    REFUSED = 4
    """The engine failed on the preceding batch, which may or may not be stored."""
    VERDICT = 5
    """The first entry of a process. The body names the last earlier process that wrote anything, and says whether its
    last batch was stored."""


class Change(msgspec.Struct, frozen=True):
    """A batch that was passed to the engine."""

    time_ns: int
    batch: list[WriteOperation]


class Incarnation(msgspec.Struct):
    """The writes of one process of a node. `finished` is true if the engine stored the last of them."""

    number: int
    changes: list[Change]
    finished: bool
    torn: bool
    """True if the file ends within an entry, as it may after a kill."""
    verdict: tuple[int, bool] | None = None
    """(number of an earlier process, whether its last batch was stored), as this process found at startup."""


class RecordingEngine:
    """An `Engine` that also appends each batch to a file in `folder`, which must not be on the node's own disk."""

    def __init__(self, engine: Engine, folder: Path, name: str) -> None:
        self._engine = engine
        earlier = incarnation_numbers(folder, name)
        number = earlier[-1] + 1 if earlier else 1
        self._file = os.open(
            incarnation_path(folder, name, number), os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o600
        )
        for previous in reversed(earlier):
            incarnation = read_incarnation(folder, name, previous)
            if incarnation.changes:
                self._append_entry(
                    Kind.VERDICT,
                    msgspec.msgpack.encode((previous, engine_holds_change(engine, incarnation.changes[-1]))),
                )
                break
        self.get = engine.get
        self.scan = engine.scan
        self.bulk_scan = engine.bulk_scan
        self.reads = engine.reads
        self.pin = engine.pin
        self.get_many = engine.get_many
        self.sync = engine.sync
        self.write_count = engine.write_count
        self.data_bytes = engine.data_bytes
        self.free_fraction = engine.free_fraction

    @property
    def report(self) -> OpenReport:
        return self._engine.report

    def write(self, batch: Sequence[WriteOperation]) -> None:
        recorded = [operation for operation in batch if operation[0] in RECORDED_SPACES]
        if not recorded:
            self._engine.write(batch)
            return
        self._append_entry(Kind.BATCH, msgspec.msgpack.encode(recorded))
        self._record_outcome(lambda: self._engine.write(batch))

    def delete_range(self, space: Space, start: bytes, end: bytes, size_bytes: int = 0) -> None:
        if space not in RECORDED_SPACES:
            self._engine.delete_range(space, start, end, size_bytes)
            return
        recorded = [(space, key, None) for key, _ in self.scan(space, start, end)]
        self._append_entry(Kind.BATCH, msgspec.msgpack.encode(recorded))
        self._record_outcome(lambda: self._engine.delete_range(space, start, end, size_bytes))

    def close(self) -> None:
        self._engine.close()

    def _record_outcome(self, change: Callable[[], None]) -> None:
        try:
            change()
        except StorageError:
            self._append_entry(Kind.REFUSED)
            raise
        self._append_entry(Kind.DONE)

    def _append_entry(self, kind: Kind, body: bytes = b"") -> None:
        entry = _HEADER.pack(len(body), kind, time.monotonic_ns()) + body
        written = os.write(self._file, entry)
        assert written == len(entry), "the trial's own disk is full; what its nodes do cannot be recorded"


def engine_holds_change(engine: Engine, change: Change) -> bool:
    """True if `engine` holds what `change` wrote. A batch is atomic, so it is stored entirely or not at all."""
    last = {(space, key): value for space, key, value in change.batch}
    return all(engine.get(space, key) == value for (space, key), value in last.items())


def incarnation_path(folder: Path, name: str, number: int) -> Path:
    return folder / f"{name}-{number:06d}.side"


def incarnation_numbers(folder: Path, name: str) -> list[int]:
    """Return the numbers of a node's processes that have a side file, in ascending order."""
    return sorted(int(path.stem.rpartition("-")[2]) for path in folder.glob(f"{name}-*.side"))


def read_incarnation(folder: Path, name: str, number: int) -> Incarnation:
    """Read the side file of one process. Raises `AssertionError` if it is damaged anywhere but at its end."""
    incarnation = Incarnation(number, [], finished=True, torn=False)
    for kind, time_ns, body in _read_entries(incarnation_path(folder, name, number).read_bytes(), incarnation):
        if kind == Kind.VERDICT:
            incarnation.verdict = msgspec.msgpack.decode(body, type=tuple[int, bool])
        elif kind == Kind.BATCH:
            incarnation.changes.append(Change(time_ns, msgspec.msgpack.decode(body, type=list[WriteOperation])))
            incarnation.finished = False
        elif kind == Kind.DONE:
            incarnation.finished = True
    return incarnation


def _read_entries(data: bytes, incarnation: Incarnation) -> Iterator[tuple[Kind, int, bytes]]:
    """Yield (kind, nanoseconds, body) of each complete entry. Marks `incarnation` as torn if the last one is
    incomplete.
    """
    offset = 0
    while offset < len(data):
        if offset + _HEADER.size > len(data):
            incarnation.torn = True
            return
        length, kind, time_ns = _HEADER.unpack_from(data, offset)
        assert length <= ENTRY_BYTES_MAX, f"a side file claims an entry of {length} bytes"
        start = offset + _HEADER.size
        offset = start + length
        if offset > len(data):
            incarnation.torn = True
            return
        yield Kind(kind), time_ns, data[start:offset]
