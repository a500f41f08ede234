"""The journal of an import from Redis: how far its copy has come, and which keys it has copied."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path

import msgspec

from quorate.base.errors import CallerError
from quorate.cli.import_export.journal import RESTART_ADVICE, append_durably, read_journal, writing_journal
from quorate.cli.import_export.redis.servers import RESTARTED_ADVICE
from quorate.cli.import_export.redis.source import Shard
from quorate.server.directory.json_files import write_document


class Position(msgspec.Struct):
    """How far the copy from Redis has come. The journal stores it."""

    cluster_id: str
    run_ids: list[str]
    database: int | None
    cursors: dict[str, str | None] = {}
    """The SCAN cursor of each shard, or None once the shard is copied."""
    copied: int = 0
    names_bytes: int = 0
    """The length of the file that lists the copied keys. Bytes after it are from an interrupted write."""


class Journal:
    """Records the cursors of the copy, and in a second file the names of the copied keys. Raises `CallerError`.

    A name is recorded before its key is written. So a later run can delete the keys that Redis has deleted since,
    without touching keys that came from elsewhere. Both files stay after the import, for that later run.
    """

    def __init__(self, path: Path, wanted: Position, restart: bool) -> None:
        found = None if restart else read_journal(path, Position)
        if found is not None and (found.cluster_id, found.database) != (wanted.cluster_id, wanted.database):
            raise CallerError(
                f"{path} records an import into another cluster, or of another database: {RESTART_ADVICE}"
            )
        if found is not None and found.run_ids != wanted.run_ids:
            raise CallerError(
                f"Redis has restarted or failed over since the import that {path} records. {RESTARTED_ADVICE}"
            )
        self.path, self.position, self.resumed = path, found or wanted, found is not None
        self._key_names_path = path.with_name(path.name + ".keys")
        self.save()

    def save(self, database: int = 0, keys: list[bytes] | None = None) -> None:
        with writing_journal(self.path):
            if self._key_names_path.exists() and self._key_names_path.stat().st_size > self.position.names_bytes:
                os.truncate(self._key_names_path, self.position.names_bytes)
            self.position.names_bytes = append_durably(self._key_names_path, _encode_names(database, keys or []))
            write_document(self.path, self.position)

    def names(self, count: int) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the copied keys as (database, keys), in batches of at most `count`."""
        with self._key_names_path.open() as file:
            for database, rows in groupby((line.split(" ") for line in file), itemgetter(0)):
                while batch := list(islice(rows, count)):
                    yield int(database), [bytes.fromhex(name) for _, name in batch]

    def note_all_copied(self, shards: Iterable[Shard], count: int) -> None:
        """Let the next import begin with its comparison."""
        self.position.cursors = dict.fromkeys(map(cursor_name, shards))
        self.position.copied = count
        self.save()

    def rewrite_names(self, batches: Iterable[tuple[int, list[bytes]]]) -> None:
        """Replace the names with some of them. The file only shrinks, so an interruption leaves it valid."""
        draft = self._key_names_path.with_name(self._key_names_path.name + ".new")
        with writing_journal(self.path):
            draft.unlink(missing_ok=True)
            append_durably(draft, b"")
            for database, keys in batches:
                append_durably(draft, _encode_names(database, keys))
            draft.replace(self._key_names_path)
        self.save()


def cursor_name(shard: Shard) -> str:
    return f"{shard.address[0]}:{shard.address[1]}/{shard.database}"


def _encode_names(database: int, keys: list[bytes]) -> bytes:
    return b"".join(b"%d %b\n" % (database, key.hex().encode()) for key in keys)
