"""Opens a backup for `backup verify` and `restore`, and checks it before any of it reaches a cluster."""

import shutil
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from quorate.base.errors import QuorateError
from quorate.cli.import_export.s3 import temporary_folder, transfer_bar
from quorate.cli.output.jobs import local_job
from quorate.cli.output.tables import show_message
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.in_s3 import S3Archive
from quorate.server.backups.local_copy import drop_redundant_parts, fetch_backup, fetch_table
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Archive, Backup, BackupFolder, chosen_backup, read_existing, verify
from quorate.server.backups.sealed_parts import unseal_backup
from quorate.server.backups.selection import EVERYTHING, Selection
from quorate.server.backups.verdicts import judge_only

_OTHER_BACKUPS_READ_MAX: Final = 20


def open_archive(place: Path | ObjectStore) -> Archive:
    return BackupFolder(place) if isinstance(place, Path) else S3Archive(place)


@contextmanager
def verified_backup(
    place: Path | ObjectStore,
    backup_id: str | None,
    keys: Sequence[BackupKey],
    needs_all: bool = True,
    selection: Selection = EVERYTHING,
    now_ms: int = 0,
) -> Iterator[Backup]:
    """Verify and yield the backup `backup_id`, or the latest. If it is in S3 or encrypted, that is a temporary copy.

    If disk space is short and `needs_all` is false, redundant parts are not copied. Only the records in `selection` are
    read, and only the table files that may hold them are copied. `now_ms` is as in `read_records`.
    """
    archive = open_archive(place)
    backup = chosen_backup(archive, backup_id)
    unseal_backup(backup, keys)
    if keys and backup.parts and backup.key is None:
        show_message(f"warning: backup {backup.id} is not encrypted, so the key cannot show who wrote it", err=True)
    if isinstance(place, Path) and backup.key is None:
        _verify_files_and_records(backup, selection, now_ms)
        yield backup
        return
    with termination_as_interrupt(), temporary_folder() as folder:
        if not needs_all:
            drop_redundant_parts(backup, shutil.disk_usage(folder).free)
        if selection != EVERYTHING:
            backup.fetch_table = partial(fetch_table, archive, backup)
        with transfer_bar(backup.local_bytes, "decrypted" if isinstance(place, Path) else "downloaded") as on_bytes:
            fetch_backup(archive, backup, folder, on_bytes)
        _verify_files_and_records(backup, selection, now_ms)
        backup.problems = {node: text.replace(f"{folder}/", "") for node, text in backup.problems.items()}
        yield backup


def other_backup_advice(place: Path | ObjectStore, unusable_id: str) -> str:
    """Name the latest other backup that lists every acknowledged write. Its files are not read."""
    archive = open_archive(place)
    others = [one for one in reversed(archive.ids()) if one != unusable_id]
    for backup_id in others[:_OTHER_BACKUPS_READ_MAX]:
        with suppress(QuorateError):
            if not read_existing(archive, backup_id).uncovered()[0]:
                return f"To restore another backup, add `--id {backup_id}`"
    return f"No other recent backup in {archive} has every acknowledged write"


@contextmanager
def termination_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that they leave no plaintext in the temporary folder."""
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, signal.default_int_handler)
                stack.callback(signal.signal, number, signal.SIG_DFL)
        yield


def _verify_files_and_records(backup: Backup, selection: Selection, now_ms: int) -> None:
    with transfer_bar(backup.local_bytes, "verified") as on_bytes:
        verify(backup, on_bytes, reads_tables=selection == EVERYTHING)
    read_selected_records(backup, selection, now_ms)


def read_selected_records(backup: Backup, selection: Selection, now_ms: int) -> None:
    from quorate.server.backups.reader import read_records  # noqa: PLC0415 - loads RocksDB

    with local_job("checked", "records") as show:
        read_records(backup, show, selection, now_ms)
    judge_only(backup, selection)
