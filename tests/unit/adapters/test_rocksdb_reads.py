"""Rows that are not in RocksDB's cache are read in threads, but only while the disk is slow."""

from contextlib import closing
from queue import SimpleQueue

import pytest

from quorate.adapters.storage import disk_speed, rocksdb, rocksdb_reads
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space

ROW_KEYS = [(Space.DATA, b"%03d" % number) for number in range(200)]
BLOCK_SIZED_VALUE = b"v" * 5_000


@pytest.fixture
def callbacks():
    return SimpleQueue()


@pytest.fixture
def engine(tmp_path, callbacks):
    with closing(RocksDbEngine(tmp_path, callbacks.put)) as first:
        first.write([(*row, BLOCK_SIZED_VALUE) for row in ROW_KEYS])
    with closing(RocksDbEngine(tmp_path, callbacks.put)) as reopened:
        yield reopened


def test_a_background_read_fills_the_cache_and_a_bulk_scan_does_not(engine, callbacks):
    assert list(engine.bulk_scan(Space.DATA, b"0", b"9")) == [(key, BLOCK_SIZED_VALUE) for _, key in ROW_KEYS]
    warmed = []
    engine.reads.warm(ROW_KEYS[7], warmed.append)
    callbacks.get(timeout=30)()
    assert warmed == [row for row in ROW_KEYS if not engine.reads.misses_cache(row)] == [ROW_KEYS[7]]


def set_handover_cost(monkeypatch, seconds):
    for module in disk_speed, rocksdb, rocksdb_reads:
        monkeypatch.setattr(module, "HANDOVER_S", seconds)


@pytest.mark.sources
def test_only_slow_reads_of_uncached_rows_mark_the_disk_as_slow(engine, monkeypatch):
    set_handover_cost(monkeypatch, -1)
    speeds = []
    engine.reads.watch(speeds.append)
    for _ in range(20):
        engine.get(*ROW_KEYS[-1])
    assert speeds == [False]
    for row in ROW_KEYS[:4]:
        engine.get(*row)
    assert speeds == [False, True]
    assert engine.reads.waited_ms > 0


@pytest.mark.sources
def test_a_disk_counts_as_fast_again_after_its_sampled_reads_are_fast(engine, tmp_path, callbacks, monkeypatch):
    engine.close()
    set_handover_cost(monkeypatch, 60)
    speeds = []
    with closing(RocksDbEngine(tmp_path, callbacks.put, block_cache_bytes=1)) as larger_than_its_cache:
        larger_than_its_cache.reads.watch(speeds.append)
        assert not any(map(larger_than_its_cache.reads.is_cold, ROW_KEYS))
    assert speeds == [True, False]


@pytest.mark.sources
def test_gets_are_not_checked_while_the_disk_has_just_proved_fast(engine, monkeypatch):
    monkeypatch.setattr(rocksdb, "HANDOVER_S", -1)
    monkeypatch.setattr(disk_speed, "HANDOVER_S", 60)
    monkeypatch.setattr(disk_speed, "_TRUST_S", 600)
    engine.get(*ROW_KEYS[0])
    assert engine.reads.gets_to_check
    for row in ROW_KEYS[1:]:
        engine.get(*row)
    assert not engine.reads.gets_to_check
