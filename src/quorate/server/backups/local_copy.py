"""Copies a backup to a temporary folder, if RocksDB cannot open it where it is: in object storage, or encrypted."""

import shutil
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import MIB
from quorate.server.backups.encryption import NotAuthentic
from quorate.server.backups.parts import Archive, Backup, StoredFile, UnreadableFile
from quorate.server.directory.json_files import raise_os_errors_as

_READS_IN_FLIGHT: Final = 8
_ADVICE: Final = "Set TMPDIR to a larger folder"


def fetch_backup(archive: Archive, backup: Backup, folder: Path, on_bytes: Callable[[int], None]) -> None:
    """Copy the `local_files` of `backup` into the empty `folder`, and make that its path. Verify it afterwards."""
    needed = backup.local_bytes
    if shutil.disk_usage(folder).free < needed:
        raise CallerError(f"the backup needs {needed // MIB:,} MiB of temporary space in {folder.parent}. {_ADVICE}")
    backup.path = folder
    lock = threading.Lock()
    ended = threading.Event()

    def on_piece(size: int) -> None:
        if ended.is_set():
            raise CancelledError
        with lock:
            on_bytes(size)

    pool = ThreadPoolExecutor(_READS_IN_FLIGHT)
    try:
        copies = [
            pool.submit(_fetch_file, archive, backup, node, file, on_piece, 1)
            for node, part in backup.parts.items()
            for file in backup.local_files(part)
        ]
        for copy in as_completed(copies):
            copy.result()
    finally:
        ended.set()  # After an error or Ctrl-C, the other copies stop at their next piece.
        pool.shutdown(cancel_futures=True)


def fetch_table(archive: Archive, backup: Backup, node: str, name: str) -> None:
    """Implement `Backup.fetch_table`. The reader waits, so the pieces of the file are fetched in parallel."""
    file = next((one for one in backup.readable[node].files if one.name == name), None)
    if file is None or (backup.store_of(node) / name).exists():
        return
    _fetch_file(archive, backup, node, file, lambda size: None, _READS_IN_FLIGHT)
    if problem := backup.fetch_problems.get((node, name)):
        backup.problems.setdefault(node, problem)


def _fetch_file(
    archive: Archive, backup: Backup, node: str, file: StoredFile, on_bytes: Callable[[int], None], in_flight: int
) -> None:
    """Copy and decrypt one file. If it is unreadable or not authentic, its copy stays empty."""
    path = backup.store_of(node) / file.name
    pieces = archive.pieces(backup.id, node, file, in_flight)
    if backup.key is not None:
        pieces = backup.key.decrypt(pieces, file.context)
    with raise_os_errors_as(CallerError, f"cannot write to {backup.path.parent}", _ADVICE):
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("xb") as out:
            try:
                for piece in pieces:
                    out.write(piece)
                    on_bytes(len(piece))
            except (NotAuthentic, UnreadableFile) as error:
                out.truncate(0)
                backup.fetch_problems[node, file.name] = f"{path} is damaged: {error}"


def drop_redundant_parts(backup: Backup, room_bytes: int) -> None:
    """Leave out parts, largest first, until `backup` fits in `room_bytes`. A part is left out only if the others still
    have every acknowledged write."""
    for node in sorted(backup.parts, key=lambda node: -backup.parts[node].size_bytes):
        if backup.size_bytes <= room_bytes or backup.uncovered()[0]:
            return
        rest = replace(backup, parts={name: part for name, part in backup.parts.items() if name != node})
        if not rest.uncovered()[0] and rest.newest.cluster().ring.version == backup.newest.cluster().ring.version:
            backup.exclude(node, "TMPDIR has no room for it")
