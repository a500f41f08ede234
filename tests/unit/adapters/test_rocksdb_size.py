"""The size that a RocksDB store reports."""

from contextlib import closing

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space


def test_the_reported_store_size_includes_records_that_are_not_flushed_yet(tmp_path):
    with closing(RocksDbEngine(tmp_path, lambda callback: None)) as engine:
        assert engine.data_bytes() == 0
        engine.write([(Space.DATA, b"%04d" % number, b"v" * 200) for number in range(3_000)])
        assert 600_000 < engine.data_bytes() < 1_200_000
