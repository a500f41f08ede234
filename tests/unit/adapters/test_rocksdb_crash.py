"""What the RocksDB adapter recovers and reports after its process or its machine has crashed."""

import asyncio
import gc
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate._platform import remove_memory_file
from quorate.adapters.storage import high_water_mark
from quorate.adapters.storage import shutdown_marker as marker_module
from quorate.adapters.storage.high_water_mark import high_water_mark_file, read_high_water_mark
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.shutdown_marker import read_marker
from quorate.base.errors import StorageError
from quorate.base.ports import OpenReport, Space, Witness
from tests.support.disks.live_copies import copy_at_rest
from tests.support.disks.shared_memory import needs_shared_memory

SCAN_END_KEY = b"\xff" * 64
BATCH_COUNT = 50
WRITER_SCRIPT = f"""
import os, signal, sys
from pathlib import Path
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space
engine = RocksDbEngine(Path(sys.argv[1]), lambda callback: None)
for number in range({BATCH_COUNT}):
    engine.write([(space, b"%03d" % number, b"v" * 100) for space in Space])
print(engine.report.fresh, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    yield made
    made.close()


def open_engine(path: Path, loop: asyncio.AbstractEventLoop) -> RocksDbEngine:
    return RocksDbEngine(path, loop.call_soon_threadsafe)


def sync_and_wait(engine: RocksDbEngine, loop: asyncio.AbstractEventLoop) -> None:
    future: asyncio.Future[StorageError | None] = loop.create_future()
    engine.sync(future.set_result)
    assert loop.run_until_complete(asyncio.wait_for(future, 20)) is None


def write_and_be_killed(path: Path) -> str:
    ended = subprocess.run(
        [sys.executable, "-c", WRITER_SCRIPT, str(path)], capture_output=True, text=True, check=False
    )
    assert ended.returncode == -signal.SIGKILL, ended.stderr
    return ended.stdout.strip()


def abandon_engine(engine: RocksDbEngine) -> None:
    """Abandon the engine as a dying process does: no close, and no marker."""
    engine._syncer.stop()
    engine._release()


def largest_log(path: Path) -> Path:
    return max((path / "rocksdb").glob("*.log"), key=lambda log: log.stat().st_size)


def pretend_reboot(path: Path) -> None:
    """Delete the store's high-water mark from shared memory, as a reboot does."""
    assert read_high_water_mark(path) is not None
    remove_memory_file(high_water_mark_file(path))


@pytest.mark.extended
def test_a_killed_process_loses_nothing_that_was_written(tmp_path: Path, loop: asyncio.AbstractEventLoop) -> None:
    assert write_and_be_killed(tmp_path / "n1") == "True"
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report == OpenReport(fresh=False, clean=False, may_have_lost_writes=False)
    for space in Space:
        assert len(list(engine.scan(space, b"", SCAN_END_KEY))) == BATCH_COUNT
    engine.close()
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(fresh=False, clean=True, may_have_lost_writes=False)
    again.close()


@pytest.mark.extended
def test_an_unclean_stop_of_the_machine_is_reported_as_possible_data_loss(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    write_and_be_killed(tmp_path / "n1")
    pretend_reboot(tmp_path / "n1")
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report == OpenReport(False, False, may_have_lost_writes=True, witness=Witness.SILENT)
    engine.close()


@needs_shared_memory
def test_a_reboot_after_a_clean_stop_loses_nothing(tmp_path: Path, loop: asyncio.AbstractEventLoop) -> None:
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"v")])
    engine.close()
    pretend_reboot(tmp_path / "n1")
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(False, True, may_have_lost_writes=False, witness=Witness.SILENT)
    again.close()


@pytest.mark.sources
def test_without_shared_memory_an_unclean_stop_is_reported_as_possible_data_loss(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(high_water_mark, "MEMORY", tmp_path / "absent")
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"v")])
    abandon_engine(engine)
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(False, False, may_have_lost_writes=True, witness=Witness.SILENT)
    again.close()


@pytest.mark.extended
def test_possible_data_loss_is_reported_at_each_start_until_a_sync_completes(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    """A node that stops, even cleanly, before it has handled the possible data loss is warned again at its next
    start."""
    write_and_be_killed(tmp_path / "n1")
    pretend_reboot(tmp_path / "n1")
    open_engine(tmp_path / "n1", loop).close()
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report == OpenReport(False, True, may_have_lost_writes=True, witness=Witness.SILENT)
    sync_and_wait(engine, loop)
    engine.close()
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(fresh=False, clean=True, may_have_lost_writes=False)
    again.close()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("damage", ["flip", "cut", "flip-last"])
def test_recovery_from_a_torn_log_keeps_a_prefix_of_the_writes(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, damage: str
) -> None:
    """Whatever the log looks like, the node starts, returns no wrong value, and learns that writes are missing."""
    write_and_be_killed(tmp_path / "n1")
    log = largest_log(tmp_path / "n1")
    content = bytearray(log.read_bytes())
    if damage == "cut":
        del content[len(content) // 2 :]
    else:
        content[len(content) // 2 if damage == "flip" else -1] ^= 0x10
    log.write_bytes(content)
    engine = open_engine(tmp_path / "n1", loop)
    assert not engine.report.clean
    assert engine.report.may_have_lost_writes
    found = [list(engine.scan(space, b"", SCAN_END_KEY)) for space in Space]
    expected = [(b"%03d" % number, b"v" * 100) for number in range(len(found[0]))]
    assert found == [expected] * len(Space), "whole batches only, over all spaces, from the first on"
    assert 0 < len(expected) < BATCH_COUNT
    engine.close()


@needs_shared_memory
def test_a_store_that_lost_its_last_writes_after_a_clean_stop_is_detected(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    """The shutdown marker records a higher sequence number than the database has."""
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"v")])
    engine.close()
    marker = (tmp_path / "n1" / marker_module.MARKER_NAME).read_bytes()
    for file in sorted((tmp_path / "n1" / "rocksdb").iterdir()):
        file.unlink()
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(True, True, may_have_lost_writes=True, witness=Witness.DISAGREES)
    again.close()
    assert (tmp_path / "n1" / marker_module.MARKER_NAME).read_bytes() != marker


@needs_shared_memory
def test_a_store_that_never_held_data_opens_as_new(tmp_path: Path, loop: asyncio.AbstractEventLoop) -> None:
    open_engine(tmp_path / "n1", loop).close()
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report == OpenReport(fresh=True, clean=True, may_have_lost_writes=False)
    engine.write([(Space.META, b"k", b"v")])
    engine.close()
    again = open_engine(tmp_path / "n1", loop)
    assert not again.report.fresh
    again.close()


@needs_shared_memory
def test_the_marker_file_and_shared_memory_name_the_same_incarnation(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    engine = open_engine(tmp_path / "n1", loop)
    marker = read_marker(tmp_path / "n1")
    assert marker is not None
    assert marker.state == "open"
    reached = read_high_water_mark(tmp_path / "n1")
    assert reached is not None and reached.incarnation == marker.incarnation != 0
    engine.close()


# --- copies ---


def copy_store(path: Path, name: str = "copy") -> Path:
    """A copy of a store's directory, as it is at this moment."""
    return copy_at_rest(path, path.with_name(name))


def restore_copy(path: Path, copy: Path) -> None:
    shutil.rmtree(path)
    copy.rename(path)


@pytest.mark.parametrize("how", ["moved elsewhere", "put back"])
@needs_shared_memory
def test_a_copy_of_a_running_store_is_reported_as_possibly_missing_writes(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, how: str
) -> None:
    """The copy must be detected although its files are intact and consistent with each other."""
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"1")])
    sync_and_wait(engine, loop)
    copy = copy_store(tmp_path / "n1")
    engine.write([(Space.DATA, b"k", b"2")])
    abandon_engine(engine)
    witness, path = Witness.SILENT, copy
    if how == "put back":
        witness, path = Witness.DISAGREES, tmp_path / "n1"
        restore_copy(path, copy)
    again = open_engine(path, loop)
    assert again.get(Space.DATA, b"k") == b"1"
    assert again.report == OpenReport(False, False, may_have_lost_writes=True, witness=witness)
    again.close()


@needs_shared_memory
def test_a_copy_of_a_closed_store_is_detected_if_the_original_has_run_since(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"1")])
    engine.close()
    copy = copy_store(tmp_path / "n1")
    unchanged = copy_store(tmp_path / "n1", "second")
    restore_copy(tmp_path / "n1", unchanged)
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report.witness == Witness.AGREES, "it is where it was, whoever has copied it"
    engine.close()
    restore_copy(tmp_path / "n1", copy)
    again = open_engine(tmp_path / "n1", loop)
    assert again.report == OpenReport(False, True, may_have_lost_writes=False, witness=Witness.DISAGREES)
    again.close()


@pytest.mark.slow
@pytest.mark.sources
def test_a_crash_while_opening_the_store_is_not_reported_as_possible_loss(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_and_be_killed(tmp_path / "n1")
    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(high_water_mark.HighWaterMarkFile, "begin", raise_keyboard_interrupt)
        open_engine(tmp_path / "n1", loop)
    gc.collect()
    engine = open_engine(tmp_path / "n1", loop)
    assert engine.report == OpenReport(False, False, may_have_lost_writes=False)
    engine.close()


def raise_keyboard_interrupt(*_arguments: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.extended
def test_a_restored_store_is_detected_even_after_another_store_has_started(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    open_engine(tmp_path / "n1", loop).close()
    copy = copy_store(tmp_path / "n1")
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"1")])
    engine.close()
    shutil.rmtree(tmp_path / "n1")
    open_engine(tmp_path / "n2", loop).close()
    again = open_engine(copy.rename(tmp_path / "n1"), loop)
    assert again.report.witness == Witness.DISAGREES
    again.close()


@pytest.mark.sources
def test_high_water_marks_of_deleted_stores_are_removed_except_for_the_most_recent(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "memory").mkdir()
    monkeypatch.setattr(high_water_mark, "MEMORY", tmp_path / "memory")
    monkeypatch.setattr(high_water_mark, "RECENT_FILES_KEPT", 1)
    stores = [tmp_path / name for name in ("there", "long gone", "just gone")]
    for written_s, store in enumerate(stores):
        open_engine(store, loop).close()
        os.utime(high_water_mark_file(store), (written_s, written_s))
    for store in stores[1:]:
        shutil.rmtree(store)
    open_engine(tmp_path / "n1", loop).close()
    assert [high_water_mark_file(store).exists() for store in stores] == [True, False, True]


@needs_shared_memory
def test_a_high_water_mark_file_of_another_user_is_ignored(
    tmp_path: Path, loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_engine(tmp_path / "n1", loop).close()
    assert read_high_water_mark(tmp_path / "n1") is not None
    name = high_water_mark_file(tmp_path / "n1")
    monkeypatch.setattr(high_water_mark, "high_water_mark_file", lambda path: name)
    monkeypatch.setattr(os, "getuid", lambda: 4_711)
    assert read_high_water_mark(tmp_path / "n1") is None


def test_a_store_that_was_marked_as_restored_is_reported_as_restored_when_it_opens(
    tmp_path: Path, loop: asyncio.AbstractEventLoop
) -> None:
    engine = open_engine(tmp_path / "n1", loop)
    engine.write([(Space.DATA, b"k", b"v")])
    copy = copy_store(tmp_path / "n1")
    engine.close()
    marker_module.mark_restored(copy)
    again = open_engine(copy, loop)
    assert (again.report.witness, again.get(Space.DATA, b"k")) == (Witness.DISAGREES, b"v")
    again.close()
