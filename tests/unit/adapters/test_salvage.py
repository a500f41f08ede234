"""A damaged store is rebuilt from all that is readable in it. Nothing outdated returns, and the loss is reported."""

import random
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from quorate._platform import deleted_open_file
from quorate.adapters.storage import salvage as salvage_module
from quorate.adapters.storage.directory_check import broken_files, restore_deleted_table
from quorate.adapters.storage.readable import END
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.salvage import (
    LOST_WRITES_FILE_NAME,
    prepare_to_open,
    read_recorded_gaps,
    refuse_lossy_log_truncation,
    salvage,
)
from quorate.base.errors import DamagedBlock, DamagedStore, StorageError
from quorate.base.ports import Space, Witness
from tests.support.disks.damage import ram_folder
from tests.support.disks.live_copies import copy_at_rest
from tests.unit.adapters.damaged_files import damage_file

pytestmark = pytest.mark.cheap_cases

KEYS = [b"\0\1key %04d" % number for number in range(600)]
SEEDED_RANDOM = random.Random(1)
TABLE_FILE_CONTENTS: list[dict[bytes, bytes | None]] = [
    {key: SEEDED_RANDOM.randbytes(100) for key in KEYS},
    {**{key: SEEDED_RANDOM.randbytes(100) for key in KEYS[::2]}, **dict.fromkeys(KEYS[::10])},
    {key: SEEDED_RANDOM.randbytes(100) for key in KEYS[::7]},
]
"""The contents of each table file, oldest first. The second file replaces and deletes keys of the first."""
LATEST_VALUES = {
    key: value
    for key, value in (TABLE_FILE_CONTENTS[0] | TABLE_FILE_CONTENTS[1] | TABLE_FILE_CONTENTS[2]).items()
    if value is not None
}


def open_engine(path: Path, deliver=lambda callback: None) -> closing[RocksDbEngine]:
    prepare_to_open(path)
    return closing(RocksDbEngine(path, deliver, on_torn_log=refuse_lossy_log_truncation))


@pytest.fixture(scope="module")
def original() -> Iterator[Path]:
    """An undamaged store with one table file for each entry of `TABLE_FILE_CONTENTS`."""
    for folder in ram_folder():
        with open_engine(folder) as engine:
            for layer in TABLE_FILE_CONTENTS:
                engine.write([(Space.DATA, key, value) for key, value in layer.items()])
                engine._families[Space.DATA].flush()
            engine.write([(Space.META, b"document", b"m"), (Space.HINTS, b"\0\2hint", b"h")])
        yield folder


@pytest.fixture
def store(original: Path) -> Iterator[Path]:
    """A copy of `original` that the test may damage."""
    for folder in ram_folder():
        yield Path(shutil.copytree(original, folder / "store"))


def table_file_of_layer(store: Path, layer: int) -> Path:
    return sorted(store.glob("rocksdb/*.sst"))[layer]


def read_salvaged_rows(store: Path) -> dict[bytes, bytes]:
    with open_engine(store) as engine:
        assert engine.report.witness == Witness.DISAGREES and engine.report.may_have_lost_writes
        assert (engine.get(Space.META, b"document"), engine.get(Space.HINTS, b"\0\2hint")) == (b"m", b"h")
        engine.purge(Space.DATA)
        return dict(engine.scan(Space.DATA, b"", END))


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("how", ["flip", "cut", "delete"])
@pytest.mark.parametrize("layer", [0, 1])
def test_salvaging_a_damaged_table_file_loses_only_the_keys_that_it_may_have_held(
    store: Path, layer: int, how: str
) -> None:
    damage_file(table_file_of_layer(store, layer), how)
    _, gaps = salvage(store)
    found = read_salvaged_rows(store)
    assert found.items() <= LATEST_VALUES.items(), "no replaced or deleted value returns"
    lost = LATEST_VALUES.keys() - found.keys()
    assert lost and all(any(gap.start <= key < gap.end for gap in gaps) for key in lost)
    assert lost.isdisjoint(key for newer in TABLE_FILE_CONTENTS[layer + 1 :] for key in newer)
    assert how != "flip" or len(lost) < 50
    assert read_recorded_gaps(store) == gaps and any(store.glob("damaged/1/*.sst"))


@pytest.mark.sample(1)
@pytest.mark.parametrize("how", ["flip", "cut", "delete"])
@pytest.mark.parametrize("name", ["MANIFEST-*", "CURRENT"])
def test_salvaging_a_store_with_a_damaged_manifest_loses_no_data(store: Path, name: str, how: str) -> None:
    damage_file(next(store.glob(f"rocksdb/{name}")), how)
    with pytest.raises(DamagedStore), open_engine(store):
        pass
    salvage(store)
    assert read_salvaged_rows(store) == LATEST_VALUES


@pytest.mark.extended
def test_salvage_keeps_the_writes_that_follow_a_damaged_log_record(store: Path) -> None:
    written = {b"\0\2logged %03d" % number: SEEDED_RANDOM.randbytes(1_000) for number in range(200)}
    callbacks: SimpleQueue = SimpleQueue()
    with open_engine(store, callbacks.put) as engine:
        for key, value in written.items():
            engine.write([(Space.DATA, key, value)])
        engine.sync(lambda failure: None)
        callbacks.get(timeout=60)()
        killed = copy_at_rest(store, store.with_name("killed"))
    damage_file(max(killed.glob("rocksdb/*.log")), "flip", 0.1)
    with pytest.raises(DamagedStore), open_engine(killed):
        pass
    salvage(killed)
    found = read_salvaged_rows(killed)
    assert found.items() <= (LATEST_VALUES | written).items() and len(found) > len(LATEST_VALUES) + 150
    assert written.keys() - found.keys() and (killed / LOST_WRITES_FILE_NAME).exists()


def test_salvage_refuses_a_store_with_both_a_missing_manifest_and_a_damaged_table_file(store: Path) -> None:
    damage_file(next(store.glob("rocksdb/MANIFEST-*")), "delete")
    damage_file(table_file_of_layer(store, 1), "flip")
    before = sorted(store.rglob("*"))
    with pytest.raises(StorageError):
        salvage(store)
    assert sorted(store.rglob("*")) == before


@pytest.mark.parametrize("moved", [False, True])
def test_a_start_finishes_an_interrupted_swap_of_a_salvaged_store(
    store: Path, monkeypatch: pytest.MonkeyPatch, moved: bool
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(salvage_module, "_swap_in_rebuilt", lambda store: None)
        salvage(store)
    if moved:
        (store / "rocksdb").rename(store / "replaced")
    assert read_salvaged_rows(store) == LATEST_VALUES


@pytest.mark.parametrize("by", ["get", "scan"])
def test_the_engine_records_damage_found_by_a_read(store: Path, by: str) -> None:
    damage_file(table_file_of_layer(store, 0), "flip")
    with open_engine(store) as engine:
        assert not engine.damage
        with pytest.raises(DamagedBlock):
            list(engine.scan(Space.DATA, b"", END) if by == "scan" else (engine.get(Space.DATA, key) for key in KEYS))
        assert engine.damage


def test_the_engine_records_damage_found_by_a_compaction(store: Path) -> None:
    damage_file(table_file_of_layer(store, 0), "flip")
    with open_engine(store) as engine:
        with pytest.raises(StorageError):
            engine.purge(Space.DATA)
        with pytest.raises(StorageError):
            engine.write([(Space.DATA, b"k", b"v")])
        assert engine.damage


def test_files_deleted_under_a_running_engine_are_detected(store: Path) -> None:
    database = store / "rocksdb"
    with open_engine(store) as engine:
        assert dict(engine.scan(Space.DATA, b"", END)) == LATEST_VALUES
        assert broken_files(database, engine.tables()) == []
        deleted, cut = table_file_of_layer(store, 0), table_file_of_layer(store, 1)
        content = deleted.read_bytes()
        damage_file(deleted, "delete")
        damage_file(cut, "cut")
        damage_file(database / "CURRENT", "delete")
        assert set(broken_files(database, engine.tables())) == {deleted.name, cut.name, "CURRENT"}
        assert not restore_deleted_table(cut)
        if deleted_open_file(deleted) is not None:
            assert restore_deleted_table(deleted) and deleted.read_bytes() == content
