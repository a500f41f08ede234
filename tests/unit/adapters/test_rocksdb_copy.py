"""A copy of a database under load has everything that was written before the copy was requested."""

import os
import shutil
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.adapters.storage import rocksdb_copy
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Space

ROWS_PER_BATCH = 20
PAUSE_S = 0.001
COPY_COUNT = 8


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksDbEngine]:
    """An engine with small memtables, so that tables are written and compacted all the time."""
    made = RocksDbEngine(tmp_path / "store", lambda callback: callback(), write_buffer_bytes=MIB)
    yield made
    made.close()


def rows_in(copy: Path) -> dict[Space, int]:
    """Return the number of rows, which must be numbered without a gap."""
    snapshot = Snapshot(copy)
    found = {}
    for space in (Space.DATA, Space.HINTS):
        keys = [int.from_bytes(key, "big") for key, _ in snapshot.scan(space, b"", b"\xff" * 9)]
        assert keys == list(range(len(keys))), "no write is missing before another"
        found[space] = len(keys)
    snapshot.close()
    return found


@pytest.mark.slow
def test_database_copies_made_under_load_include_all_earlier_writes(engine: RocksDbEngine, tmp_path: Path) -> None:
    written = 0
    stop, wrote = threading.Event(), threading.Event()

    def write() -> None:
        nonlocal written
        while not stop.wait(PAUSE_S):
            rows = [number.to_bytes(8, "big") for number in range(written, written + ROWS_PER_BATCH)]
            engine.write([(space, row, row * 30) for row in rows for space in (Space.DATA, Space.HINTS)])
            written += ROWS_PER_BATCH
            wrote.set()

    writer = threading.Thread(target=write)
    writer.start()
    before = []
    try:
        for number in range(COPY_COUNT):
            while before and written == before[-1]:  # The writer may not have been scheduled during a whole copy.
                assert wrote.wait(60)
                wrote.clear()
            before.append(written)
            engine.copy_to(tmp_path / f"copy{number}")
    finally:
        stop.set()
        writer.join()
    found = [rows_in(tmp_path / f"copy{number}") for number in range(COPY_COUNT)]
    assert all(min(rows.values()) >= least for rows, least in zip(found, before, strict=True))
    assert before == sorted(set(before)), "else this tests nothing"


@pytest.mark.extended
def test_a_log_file_that_is_deleted_during_a_copy_is_still_copied(
    engine: RocksDbEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once the log is deleted, its data is in a table file that the copied manifest does not list."""
    engine.write([(Space.DATA, bytes(8), b"v")])
    logs = list((tmp_path / "store" / "rocksdb").glob("*.log"))
    copy_file = shutil.copyfile

    def flush_after(source: Path, target: Path) -> Path:
        copied = copy_file(source, target)
        for family in engine._families:
            family.flush()
        return copied

    monkeypatch.setattr(rocksdb_copy.shutil, "copyfile", flush_after)
    rocksdb_copy.copy_running_database(tmp_path / "store" / "rocksdb", tmp_path / "copy")
    assert not any(log.exists() for log in logs), "else this tests nothing"
    assert rows_in(tmp_path / "copy")[Space.DATA] == 1


@pytest.mark.extended
def test_a_copy_without_a_flush_has_the_latest_writes(engine: RocksDbEngine, tmp_path: Path) -> None:
    engine.write([(Space.DATA, bytes(8), b"v"), (Space.HINTS, bytes(8), b"v")])
    engine.copy_to(tmp_path / "copy", flushes=False)
    assert not any((tmp_path / "store" / "rocksdb").glob("*.sst"))
    assert rows_in(tmp_path / "copy") == {Space.DATA: 1, Space.HINTS: 1}


@pytest.mark.slow
def test_a_database_copy_is_retried_if_it_lacks_a_table_file(
    engine: RocksDbEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine.write([(Space.DATA, bytes(8), b"v")])
    copy_files, attempts = rocksdb_copy._copy_files, []

    def lose_a_table(database: Path, copy: Path) -> None:
        copy_files(database, copy)
        attempts.append(copy)
        if len(attempts) < 3:
            next(copy.glob("*.sst")).unlink()

    monkeypatch.setattr(rocksdb_copy, "_copy_files", lose_a_table)
    engine.copy_to(tmp_path / "copy")
    assert len(attempts) == 3 and rows_in(tmp_path / "copy")[Space.DATA] == 1
    monkeypatch.setattr(rocksdb_copy, "ATTEMPTS_MAX", 2)
    attempts.clear()
    with pytest.raises(StorageError, match=r"\.sst"):
        engine.copy_to(tmp_path / "copy")


@pytest.mark.extended
def test_a_backup_copy_leaves_out_table_files_that_are_not_needed(engine: RocksDbEngine, tmp_path: Path) -> None:
    engine.write([(Space.DATA, bytes(8), b"v")])
    (tmp_path / "store" / "rocksdb" / "999999.sst").write_bytes(b"half of a table")
    engine.copy_to(tmp_path / "copy")
    assert not (tmp_path / "copy" / "999999.sst").exists() and rows_in(tmp_path / "copy")[Space.DATA] == 1


@pytest.mark.extended
def test_a_copy_needs_no_folder_for_temporary_files(
    engine: RocksDbEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A container with a read-only file system has no folder for temporary files."""
    monkeypatch.setenv("TMPDIR", "/proc")
    python = tmp_path / "python"
    python.write_text(f"""#!/bin/sh\n[ "$TMPDIR" = "{tmp_path}" ] && exec {sys.executable} "$@"\n""")
    python.chmod(0o755)
    monkeypatch.setattr(rocksdb_copy.sys, "executable", str(python))
    engine.write([(Space.DATA, bytes(8), b"v")])
    engine.copy_to(tmp_path / "copy")
    assert rows_in(tmp_path / "copy")[Space.DATA] == 1


def files_containing(directory: Path, text: bytes) -> list[str]:
    return [file.name for file in directory.rglob("*") if file.is_file() and text in file.read_bytes()]


@pytest.mark.extended
def test_a_backup_copy_contains_no_cluster_secrets(engine: RocksDbEngine, tmp_path: Path) -> None:
    """The secrets are in the ring, which each store holds. One copy may be in a table file, and one still in the
    log."""
    secrets = [os.urandom(32).hex().encode() for _ in range(3)]
    for number, secret in enumerate(secrets):
        engine.write([(Space.META, b"ring", secret), (Space.DATA, number.to_bytes(8, "big"), b"v" * 100)])
        if number < 2:
            engine._families[Space.META].flush()
    assert all(files_containing(tmp_path / "store", secret) for secret in secrets[1:]), "else this tests nothing"
    tables = {file.name for file in (tmp_path / "store" / "rocksdb").glob("*.sst")}
    engine.copy_to(tmp_path / "copy")
    assert [files_containing(tmp_path / "copy", secret) for secret in secrets] == [[], [], []]
    assert rows_in(tmp_path / "copy")[Space.DATA] == 3
    assert engine.get(Space.META, b"ring") == secrets[-1], "the store itself keeps it"
    assert all((tmp_path / "store" / "rocksdb" / name).exists() for name in tables)
    kinds = {
        file.name.partition("-")[0] for file in (tmp_path / "copy").iterdir() if file.suffix not in (".sst", ".log")
    }
    assert kinds == {"CURRENT", "MANIFEST", "rocksdict"}


def test_replaced_values_can_be_purged_from_the_disk(tmp_path: Path) -> None:
    """A detached copy must not keep the secrets of its original."""
    secret = os.urandom(32).hex().encode()
    for value in (secret, b"another"):
        engine = RocksDbEngine(tmp_path / "store", lambda callback: callback())
        engine.write([(Space.META, b"ring", value)])
        if value != secret:
            assert files_containing(tmp_path / "store", secret), "else this tests nothing"
            engine.purge(Space.META)
        engine.close()
    assert not files_containing(tmp_path / "store", secret)
