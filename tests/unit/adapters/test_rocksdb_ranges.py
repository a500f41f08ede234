"""RocksDB's ranges can be read in batches, and deleted with one write."""

from contextlib import closing
from random import Random

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.storage.scans import Cursor

ROWS = [(b"%04d" % number, Random(number).randbytes(96)) for number in range(2_000)]


@pytest.fixture
def engine(tmp_path):
    with closing(RocksDbEngine(tmp_path, lambda callback: None)) as opened:
        opened.write([(Space.DATA, *row) for row in ROWS])
        opened.space().flush()
        yield opened


def read_all(engine, *limits):
    cursor = Cursor(engine, Space.DATA, b"0", b"9")
    return list(iter(lambda: cursor.read(*limits), []))


@pytest.mark.parametrize(("limits", "count"), [((1,), 1), ((100,), 100), ((500, 5_050), 51)])
def test_a_cursor_returns_every_row_within_its_limits(engine, limits, count):
    blocks = read_all(engine, *limits)
    assert [row for block in blocks for row in block] == ROWS and max(map(len, blocks)) == count


def test_a_cursor_does_not_mistake_a_damaged_block_for_the_end(engine, tmp_path):
    (table,) = tmp_path.glob("*/*.sst")
    with table.open("r+b") as file:
        file.seek(100_000)
        file.write(bytes(100))
    with pytest.raises(StorageError):
        read_all(engine, 5_000)


def test_a_deleted_range_is_hidden_from_every_reader_and_its_space_is_freed(engine, tmp_path):
    engine.delete_range(Space.DATA, b"0010", b"9", 199_000)
    engine.copy_to(tmp_path / "copy")
    with closing(Snapshot(tmp_path / "copy")) as copy:
        assert list(copy.scan(Space.DATA, b"0", b"9")) == ROWS[:10]
    assert sum(map(len, read_all(engine))) == 10 and list(engine.pin().scan(b"0", b"9")) == ROWS[:10]
    assert engine.get_many(Space.DATA, [b"0010"]) == [engine.get(Space.DATA, b"0010")] == [None]
    space = engine.space()
    assert space.usage().spaces[Space.DATA].garbage.deleted_bytes == 199_000
    for part in space.slices(Space.DATA):
        space.compact(part)
    assert space.usage().table_bytes < 10_000
