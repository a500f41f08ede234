"""The journal of an import from Redis: the cursors of the copy, and a file with the names of the copied keys.

A name is recorded before its key is written. So a later run can delete the keys that Redis has deleted since, without
touching keys that came from elsewhere. Both files stay after the import, for that later run.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path

import msgspec

from quorate.base.errors import CallerError
from quorate.cli.import_export.journal import RESTART, append_durably, read_journal, writing_journal
from quorate.cli.import_export.redis.servers import RESTARTED
from quorate.server.directory.json_files import write_document


class Position(msgspec.Struct):
    cluster_id: str
    run_ids: list[str]
    database: int | None
    cursors: dict[str, str | None] = {}
    """The SCAN cursor of each shard, or None once the shard is copied."""
    copied: int = 0
    names_bytes: int = 0


class Journal:
    """Records the progress of an import from Redis. Raises `CallerError` if `path` is unwritable or another
    import's."""

    def __init__(self, path: Path, wanted: Position, restart: bool) -> None:
        found = None if restart else read_journal(path, Position)
        if found is not None and (found.cluster_id, found.database) != (wanted.cluster_id, wanted.database):
            raise CallerError(f"{path} records an import into another cluster, or of another database: {RESTART}")
        if found is not None and found.run_ids != wanted.run_ids:
            raise CallerError(f"Redis has restarted or has other primaries since the import in {path}. {RESTARTED}")
        self.path, self.position, self.resumed = path, found or wanted, found is not None
        self._names = path.with_name(path.name + ".keys")
        self.save()

    def save(self, database: int = 0, keys: list[bytes] | None = None) -> None:
        """Write the cursors to disk, and append `keys` to the list of copied keys."""
        lines = b"".join(b"%d %b\n" % (database, key.hex().encode()) for key in keys or ())
        with writing_journal(self.path):
            if self._names.exists() and self._names.stat().st_size > self.position.names_bytes:
                os.truncate(self._names, self.position.names_bytes)
            self.position.names_bytes = append_durably(self._names, lines)
            write_document(self.path, self.position)

    def names(self, count: int) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the copied keys as (database, keys), in batches of at most `count`."""
        with self._names.open() as file:
            for database, rows in groupby((line.split(" ") for line in file), itemgetter(0)):
                while batch := list(islice(rows, count)):
                    yield int(database), [bytes.fromhex(name) for _, name in batch]
