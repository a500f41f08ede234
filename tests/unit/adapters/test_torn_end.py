"""A power cut may lose any part of the log's unsynced end. The store then opens unaided, with a prefix of its writes
that has all synced ones. Damage to a synced write is still reported."""

import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.readable import END
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.rocksdb_logs import BLOCK_BYTES
from quorate.adapters.storage.salvage import (
    LOST_WRITES_FILE_NAME,
    prepare_to_open,
    refuse_lossy_log_truncation,
    salvage,
)
from quorate.adapters.storage.sync_mark import SYNC_MARK_NAME
from quorate.base.errors import DamagedStore
from quorate.base.ports import Space
from tests.support.disks.damage import ram_folder
from tests.support.disks.live_copies import copy_at_rest
from tests.support.disks.shared_memory import needs_shared_memory

PAGE_BYTES = 4096
SYNCED, UNSYNCED = 40, 40


@pytest.fixture
def folder() -> Iterator[Path]:
    yield from ram_folder()


def open_engine(path: Path, deliver=lambda callback: None) -> closing[RocksDbEngine]:
    prepare_to_open(path)
    return closing(RocksDbEngine(path, deliver, on_torn_log=refuse_lossy_log_truncation))


def write_rows(engine: RocksDbEngine, numbers: range, size_of=lambda: 3_000) -> None:
    for number in numbers:
        engine.write([(space, b"%04d" % number, b"v" * size_of()) for space in (Space.DATA, Space.META)])


def store_at_power_cut(folder: Path, size_of=lambda: 3_000, syncs: bool = True) -> tuple[Path, Path, int]:
    """Return a copy of a running store, its log, and that log's length at the last sync."""
    callbacks: SimpleQueue = SimpleQueue()
    with open_engine(folder / "running", callbacks.put) as engine:
        write_rows(engine, range(SYNCED), size_of)
        if syncs:
            engine.sync(lambda failure: None)
            callbacks.get(timeout=60)()
        (log,) = folder.glob("running/rocksdb/*.log")
        synced_bytes = log.stat().st_size
        write_rows(engine, range(SYNCED, SYNCED + UNSYNCED), size_of)
        store = copy_at_rest(folder / "running", folder / "store")
    return store, store / "rocksdb" / log.name, synced_bytes


def zero(log: Path, start: int, end: int) -> None:
    with log.open("r+b") as file:
        file.seek(start)
        file.write(bytes(min(end, log.stat().st_size) - start))


def count_of_prefix(store: Path) -> int:
    """Open the store, check that it has a prefix of the writes, and return that prefix's length."""
    with open_engine(store) as engine:
        keys = [[key for key, _ in engine.scan(space, b"", END)] for space in (Space.DATA, Space.META)]
        assert keys == [[b"%04d" % number for number in range(len(keys[0]))]] * 2
        assert engine.report.may_have_lost_writes, "the node must compare its data with its peers'"
    assert not (store / LOST_WRITES_FILE_NAME).exists()
    return len(keys[0])


def check_loss_is_reported(store: Path) -> None:
    with pytest.raises(DamagedStore), open_engine(store):
        pass
    salvage(store)
    assert (store / LOST_WRITES_FILE_NAME).exists()


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(12))
def test_any_unsynced_pages_may_be_lost(folder: Path, seed: int) -> None:
    rng = random.Random(seed)
    store, log, synced_bytes = store_at_power_cut(folder, lambda: rng.choice((1, 100, 3_000, 20_000)))
    pages = range(synced_bytes // PAGE_BYTES * PAGE_BYTES, log.stat().st_size, PAGE_BYTES)
    for start in rng.sample(pages, 1 + seed % 3):
        zero(log, max(start, synced_bytes), start + PAGE_BYTES)
    assert SYNCED <= count_of_prefix(store) < SYNCED + UNSYNCED


def test_the_rest_of_the_last_synced_page_may_be_lost(folder: Path) -> None:
    store, log, synced_bytes = store_at_power_cut(folder)
    zero(log, synced_bytes, (synced_bytes // PAGE_BYTES + 1) * PAGE_BYTES)
    assert count_of_prefix(store) == SYNCED


def test_no_write_is_replayed_beyond_zeros_that_look_like_padding(folder: Path) -> None:
    """Each write fills one block of the log, so RocksDB skips a zeroed one without an error."""
    store, log, synced_bytes = store_at_power_cut(folder, lambda: 16_366)
    assert synced_bytes % BLOCK_BYTES == 0
    zero(log, synced_bytes + BLOCK_BYTES, synced_bytes + BLOCK_BYTES + PAGE_BYTES)
    assert count_of_prefix(store) == SYNCED + 1


def test_an_older_log_may_lose_its_unsynced_end(folder: Path) -> None:
    store, log, synced_bytes = store_at_power_cut(folder, lambda: 16_366)
    log.with_stem(f"{int(log.stem) + 100:06}").write_bytes(log.read_bytes()[synced_bytes + 5 * BLOCK_BYTES :])
    os.truncate(log, synced_bytes + 2 * BLOCK_BYTES)
    assert count_of_prefix(store) == SYNCED + 2


def test_an_intact_unsynced_end_stays(folder: Path) -> None:
    store, _, _ = store_at_power_cut(folder, syncs=False)
    assert count_of_prefix(store) == SYNCED + UNSYNCED


def test_a_lost_page_before_the_last_sync_is_damage(folder: Path) -> None:
    store, log, synced_bytes = store_at_power_cut(folder)
    zero(log, synced_bytes - PAGE_BYTES, synced_bytes)
    check_loss_is_reported(store)


@pytest.mark.parametrize(
    "state", ["no sync mark", "sync mark of another opening", pytest.param("no reboot", marks=needs_shared_memory)]
)
def test_a_lost_page_is_damage_unless_a_power_cut_explains_it(folder: Path, state: str) -> None:
    store, log, synced_bytes = store_at_power_cut(folder)
    zero(log, synced_bytes + PAGE_BYTES, synced_bytes + 2 * PAGE_BYTES)
    if state == "no sync mark":
        (store / SYNC_MARK_NAME).unlink()
    elif state == "no reboot":
        high_water_mark_file(folder / "running").rename(high_water_mark_file(store))
    else:
        with open_engine(folder / "other"):
            (folder / "other" / SYNC_MARK_NAME).replace(store / SYNC_MARK_NAME)
    check_loss_is_reported(store)


def test_a_log_is_not_cut_before_writes_that_are_in_tables(folder: Path) -> None:
    with open_engine(folder / "running") as engine:
        write_rows(engine, range(10))
        (log,) = folder.glob("running/rocksdb/*.log")
        engine._families[Space.DATA].flush()
        write_rows(engine, range(10, 20))
        store = copy_at_rest(folder / "running", folder / "store")
    os.truncate(store / "rocksdb" / log.name, BLOCK_BYTES)
    check_loss_is_reported(store)
