"""The *spool*: a folder on the node's disk, in which segments wait for their upload.

`Spool.cut` reads the store's logs from the saved position, and writes segments. It saves the position after each, so a
crash repeats at most one segment. `trim` bounds the space that the spool and the unread logs take together.
"""

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate._platform import sync_file
from quorate.adapters.storage.atomic_files import replace_file
from quorate.adapters.storage.history.log_reader import LogPosition, LogReader, archived_logs
from quorate.adapters.storage.history.replay import SegmentWriter
from quorate.adapters.storage.rocksdb_space import remove_archived_log
from quorate.base.limits import MIB
from quorate.metadata.history import HistorySetting
from quorate.replica.history.net_changes import NEW_STORE, NetChanges, Progress, Second
from quorate.replica.history.rows import STANDING_KEY
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.archive import (
    DESCRIPTION_SUFFIX,
    SEGMENT_SUFFIX,
    encode_description,
    encryption_context,
    parse_segment_name,
    segment_name,
)
from quorate.server.backups.parts import read_pieces
from quorate.storage.documents import add_checksum, strip_checksum

SEGMENT_BYTES_MAX: Final = 64 * MIB
"""A segment ends with the second in which it reaches this size, before compression."""
_CHECKPOINT_NAME: Final = "position"

log = logging.getLogger("quorate.history")


class _Checkpoint(msgspec.Struct, frozen=True):
    history: int
    position: LogPosition | None = None
    progress: Progress = Progress()


def _read_checkpoint(spool: Path, history: int) -> _Checkpoint | None:
    with contextlib.suppress(FileNotFoundError):
        if body := strip_checksum((spool / _CHECKPOINT_NAME).read_bytes()):
            saved = msgspec.msgpack.decode(body, type=_Checkpoint)
            return saved if saved.history == history else None
    return None


def remove_read_logs(spool: Path, database: Path, history: int) -> int:
    """Remove the finished logs before the saved position. Return the bytes of all logs after that position."""
    saved = _read_checkpoint(spool, history)
    _, first_log, offset, _ = (saved and saved.position) or LogPosition("", 0, 0, 0)
    for file in archived_logs(database):
        if int(file.stem) < first_log:
            remove_archived_log(file)
    logs = _sizes([*database.glob("[0-9]*.log"), *archived_logs(database)])
    return sum(size_bytes for file, size_bytes in logs.items() if int(file.stem) >= first_log) - offset


def spooled_segments(spool: Path) -> list[Path]:
    """Return the segments that wait for their upload, the oldest first."""
    return sorted(spool.glob(f"*{SEGMENT_SUFFIX}"))


class Spool:
    """Cuts the logs of `database` into segments for the node's `folder`. Raises `OSError` or `StorageError`."""

    def __init__(self, path: Path, database: Path, folder: str, setting: HistorySetting) -> None:
        self._path = path
        self._database = database
        self._folder = folder
        self._key_id = setting.key_id
        self._key = BackupKey(setting.key) if setting.key_id else None
        self._saved = self._reached = self._load_checkpoint(setting.id)

    @property
    def is_broken(self) -> bool:
        """True if writes were lost, so that nothing is archived until the next backup."""
        return self._saved.position is not None and self._saved.progress.previous is None

    def _load_checkpoint(self, history: int) -> _Checkpoint:
        if (saved := _read_checkpoint(self._path, history)) is not None:
            return saved
        for segment in spooled_segments(self._path):  # These were meant for another destination.
            segment.unlink(missing_ok=True)
        return _Checkpoint(history)

    def cut(self) -> Iterator[None]:
        """Turn the logs up to their latest mark into segments, and yield after each."""
        writer: SegmentWriter | None = None
        first = last = None
        end = self._reached = self._saved
        for second in self._read_seconds():
            if writer and first and last and (writer.size_bytes >= SEGMENT_BYTES_MAX or not second.follows(last)):
                self._finish_segment(writer, first, last, end)
                writer = None
                yield
            if writer is None:
                writer, first = SegmentWriter(self._path / "new"), second
            writer.add(msgspec.msgpack.encode(second.step))
            last, end = second, self._reached
        if writer and first and last:
            self._finish_segment(writer, first, last, end)
        self._save(self._reached)
        yield

    def _read_seconds(self) -> Iterator[Second]:
        """Yield the seconds after the saved position, and keep `_reached` at the last place to continue from."""
        reader, history, position = LogReader(self._database), self._saved.history, self._saved.position
        changes = NetChanges(history, self._saved.progress if position else NEW_STORE)
        if position is not None and not reader.has(position):
            changes.note_loss()
            position = None
        expected = 1 if position is None else position.sequence
        for encoded, first, end in reader.batches(position):
            if first != expected:
                changes.note_loss()
            expected, second, before = end.sequence, None, changes.progress
            if not changes.is_broken or STANDING_KEY in encoded:
                second = _add_batch(changes, reader, encoded)
            if changes.progress is not before or changes.is_broken:
                self._reached = _Checkpoint(history, end, changes.progress)
            if second is not None:
                yield second

    def _finish_segment(self, writer: SegmentWriter, first: Second, last: Second, end: _Checkpoint) -> None:
        writer.finish()
        description, finished = first.description, self._path / "new"
        if self._key is not None:
            replication = description.standing.replication.with_names(self._key.pseudonym)
            standing = replace(description.standing, replication=replication)
            description = replace(description, standing=standing, key_id=self._key_id)
        described_in, body = encode_description(description)
        name = segment_name(first.after_s, last.step.second, described_in)
        if self._key is not None:
            plain, finished = finished, self._path / "encrypted"
            with finished.open("wb") as out:
                out.writelines(self._key.encrypt(read_pieces(plain), encryption_context(self._folder, name)))
                out.flush()
                sync_file(out.fileno())
            plain.unlink()
        replace_file(self._path / described_in, body)
        finished.replace(self._path / name)
        self._save(end)

    def _save(self, checkpoint: _Checkpoint) -> None:
        """Save the position, and remove the descriptions of uploaded segments."""
        if checkpoint.position is None or checkpoint == self._saved:
            return
        replace_file(self._path / _CHECKPOINT_NAME, add_checksum(msgspec.msgpack.encode(checkpoint)))
        self._saved = checkpoint
        needed = {parsed[2] for one in spooled_segments(self._path) if (parsed := parse_segment_name(one.name))}
        for file in self._path.glob(f"*{DESCRIPTION_SUFFIX}"):
            if file.name not in needed:
                file.unlink()


def _add_batch(changes: NetChanges, reader: LogReader, encoded: bytes) -> Second | None:
    try:
        writes, ranges = reader.decode(encoded)
        for deleted in ranges:
            changes.delete_range(*deleted)
        return changes.add(writes, len(encoded))
    except ValueError as error:
        log.error("the store's log is damaged, so the history has a gap: %s", error)
        changes.note_loss()
        return None


def held_files(spool: Path, database: Path) -> tuple[dict[Path, int], dict[Path, int]]:
    """Return the sizes of the spooled segments and of the finished logs, the oldest first."""
    return _sizes(spooled_segments(spool)), _sizes(archived_logs(database))


def _sizes(files: list[Path]) -> dict[Path, int]:
    found = {}
    for file in files:
        with contextlib.suppress(FileNotFoundError):  # Another process has just moved or removed it.
            found[file] = file.stat().st_size
    return found


def trim(segments: dict[Path, int], logs: dict[Path, int], bytes_max: int) -> int:
    """Remove files, from the disk and from these dicts, until they fit in `bytes_max`. Returns their number.

    The newest segments go first, because only those before a gap are of use. The oldest logs go first, because the
    next backup needs only the newest.
    """
    removed, segment_bytes, log_bytes = 0, sum(segments.values()), sum(logs.values())
    while segment_bytes + log_bytes > max(0, bytes_max):
        if segment_bytes > log_bytes:
            file, size_bytes = segments.popitem()
            segment_bytes -= size_bytes
        else:
            file = next(iter(logs))
            log_bytes -= logs.pop(file)
        file.unlink(missing_ok=True)
        removed += 1
    return removed
