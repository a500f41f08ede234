"""A store that lacks writes in the middle of its history is never opened as intact, and an intact store always is."""

import os
import random
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.rocksdb_logs import complete_records_bytes
from quorate.adapters.storage.rocksdb_open import has_log_gap
from quorate.adapters.storage.salvage import LOST_WRITES_FILE_NAME, refuse_lossy_log_truncation, salvage
from quorate.base.errors import DamagedStore
from quorate.base.ports import Space, Witness
from tests.support.disks.damage import ram_folder
from tests.support.disks.live_copies import copy_at_rest


@pytest.fixture
def folder() -> Iterator[Path]:
    yield from ram_folder()


def open_engine(path: Path, **options) -> closing[RocksDbEngine]:
    return closing(RocksDbEngine(path, lambda callback: None, **options))


def crashed_store(folder: Path, was_flushed: bool = False) -> tuple[Path, list[Path]]:
    """Return a store and its three logs. Only the logs have the rows of `Space.META`."""
    with open_engine(folder / "running") as engine:
        if was_flushed:
            engine.write([(Space.DATA, b"early", b"value")])
            engine._families[Space.DATA].flush()
        for log in range(3):
            engine._families[Space.DATA].flush()
            for row in range(4):
                engine.write([(space, b"%d %d" % (log, row), bytes(40_000)) for space in (Space.DATA, Space.META)])
        copy_at_rest(folder / "running", folder / "store")
    return folder / "store", sorted(folder.glob("store/rocksdb/*.log"))[-3:]


def cut_between_records(log: Path) -> None:
    os.truncate(log, log.stat().st_size // 2 + 100)
    os.truncate(log, complete_records_bytes(log))


DAMAGES = {
    "last byte": lambda log: os.truncate(log, log.stat().st_size - 1),
    "between records": cut_between_records,
    "emptied": lambda log: os.truncate(log, 0),
    "deleted": Path.unlink,
}


@pytest.mark.parametrize("was_flushed", [False, True])
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("log", range(3))
def test_only_the_newest_log_may_end_early(folder: Path, log: int, damage: str, was_flushed: bool) -> None:
    store, logs = crashed_store(folder, was_flushed)
    DAMAGES[damage](logs[log])
    with open_engine(store) as engine:
        assert engine.report.witness == (Witness.SILENT if log == 2 else Witness.DISAGREES)


def test_a_store_with_a_gap_is_rebuilt_with_its_later_writes_and_records_the_loss(folder: Path) -> None:
    store, logs = crashed_store(folder)
    cut_between_records(logs[0])
    with pytest.raises(DamagedStore):
        open_engine(store, on_torn_log=refuse_lossy_log_truncation)
    salvage(store)
    assert (store / LOST_WRITES_FILE_NAME).exists()
    with open_engine(store, on_torn_log=refuse_lossy_log_truncation) as engine:
        assert engine.report.may_have_lost_writes
        assert engine.get(Space.META, b"0 3") is None and engine.get(Space.META, b"2 3")


def test_a_cut_log_that_was_already_flushed_is_no_gap(folder: Path) -> None:
    store, logs = crashed_store(folder)
    start = logs[0].read_bytes()[:100_000]
    with open_engine(store) as engine:
        engine.write([(Space.DATA, b"later", b"value")])
        logs[0].write_bytes(start)
        assert not has_log_gap(store)


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3))
def test_flushes_restarts_and_crashes_leave_no_gap(folder: Path, seed: int) -> None:
    rng = random.Random(seed)
    store = folder / "store"
    for _ in range(20):
        with open_engine(store) as engine:
            for _ in range(rng.choice((0, 1, 3, 20))):
                space = rng.choice(list(Space))
                match rng.randrange(5):
                    case 0:
                        engine._families[space].flush()
                    case 1:
                        engine.delete_range(space, b"a", b"b")
                    case _:
                        engine.write([(space, rng.randbytes(2), bytes(rng.choice((1, 32_730))))] * rng.randrange(4))
            copy_at_rest(store, folder / "crashed")
        assert not has_log_gap(store) and not has_log_gap(folder / "crashed")
        if rng.randrange(2):
            shutil.rmtree(store)
            (folder / "crashed").rename(store)
        else:
            shutil.rmtree(folder / "crashed")
