"""The journal of an import from Redis: how far its copy has come, and in a second file what it has written."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.errors import CallerError
from quorate.cli.import_export.journal import RESTART_ADVICE, read_journal, writing_journal
from quorate.cli.import_export.redis.copied_keys import CopiedKeys
from quorate.cli.import_export.redis.import_options import NameSelection
from quorate.cli.import_export.redis.servers import RESTARTED_ADVICE
from quorate.cli.import_export.redis.source import Shard
from quorate.server.directory.json_files import write_document

_BATCH_KEYS: Final = 10_000


class Position(msgspec.Struct):
    """How far the copy from Redis has come. The journal stores it."""

    cluster_id: str
    run_ids: list[str]
    database: int | None
    selection: NameSelection = NameSelection()
    replication_ids: list[str] | None = None
    """As in `Source`. Journals of 0.16 lack them."""
    cursors: dict[str, str | None] = {}
    """The SCAN cursor of each shard, or None once the shard is copied."""
    copied: int = 0
    libraries: dict[bytes, str] = {}
    """The hash of each function library that was copied, by its name."""


class Journal:
    """Both files stay after the import, for a later run. Raises `CallerError`."""

    def __init__(self, path: Path, copied: CopiedKeys, wanted: Position, restart: bool) -> None:
        self.path = path
        self.copied = copied
        try:
            found = read_journal(path, Position)
        except CallerError:
            if not restart:
                raise
            found = None
        self.resumed = found is not None and not restart
        if found is not None and self.resumed:
            _check_same_import(path, found, wanted)
            wanted.cursors, wanted.copied = found.cursors, found.copied
        self._convert_names_of_0_16()
        if found is not None and found.cluster_id == wanted.cluster_id:
            wanted.libraries = found.libraries
            if restart:
                copied.start_over(keeps_former=True)
        else:
            copied.start_over(keeps_former=False)
        self.position = wanted
        self.save()

    def save(self) -> None:
        with writing_journal(self.path):
            write_document(self.path, self.position)

    def note_all_copied(self, shards: Iterable[Shard]) -> None:
        """Let the next import begin with its comparison."""
        self.position.cursors = dict.fromkeys(map(cursor_name, shards))
        self.position.copied = self.copied.count
        self.save()

    def _convert_names_of_0_16(self) -> None:
        """That release listed only the names, each as a line with its database and in hexadecimal."""
        names_path = self.path.with_name(self.path.name + ".keys")
        if not names_path.exists():
            return
        with writing_journal(self.path):
            with names_path.open() as file:
                rows = (line.split(" ") for line in file if line.endswith("\n"))
                for database, group in groupby(rows, itemgetter(0)):
                    while batch := list(islice(group, _BATCH_KEYS)):
                        self.copied.record(int(database), {bytes.fromhex(name): None for _, name in batch})
            names_path.unlink()


@contextmanager
def open_journal(path: Path, wanted: Position, restart: bool) -> Iterator[Journal]:
    """Open and lock the journal of the import that `wanted` describes, or create it. Raises `CallerError`."""
    copies_path = path.with_name(path.name + ".copies")
    with writing_journal(path):
        copies_path.touch(mode=0o600)
    try:
        with closing(CopiedKeys(copies_path)) as copied:
            yield Journal(path, copied, wanted, restart)
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise CallerError(f"another import is using {path}. Wait until it ends") from None
        raise CallerError(
            f"cannot record the copied keys in {copies_path}: {error}. Make room there and in TMPDIR, or choose "
            "another file with --journal"
        ) from None


def _check_same_import(path: Path, found: Position, wanted: Position) -> None:
    if (found.cluster_id, found.database) != (wanted.cluster_id, wanted.database):
        raise CallerError(f"{path} records an import into another cluster, or of another database: {RESTART_ADVICE}")
    if found.selection != wanted.selection:
        raise CallerError(
            f"{path} records an import with another --bucket or --prefix. Repeat those options, give this import "
            f"its own --journal, or {RESTART_ADVICE}"
        )
    if found.run_ids != wanted.run_ids or found.replication_ids not in (None, wanted.replication_ids):
        raise CallerError(
            f"Redis or its primary has restarted or failed over since the import that {path} records. "
            f"{RESTARTED_ADVICE}"
        )


def cursor_name(shard: Shard) -> str:
    return f"{shard.address[0]}:{shard.address[1]}/{shard.database}"
