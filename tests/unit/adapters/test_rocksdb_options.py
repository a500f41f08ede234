"""A read costs about one block, however many keys the store holds and however small its cache is."""

import json
import random
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.rocksdb_open import DATABASE_NAME
from quorate.adapters.storage.rocksdb_options import staggered_write_buffer_bytes
from quorate.base.limits import KIB, MIB
from quorate.base.ports import Space

KEYS = 100_000
READ_COUNT = 200


def numbered_key(number: int) -> bytes:
    return b"\0\1%08d" % number


def open_engine(path: Path) -> RocksDbEngine:
    """Open an engine whose cache is smaller than a bloom filter for all keys."""
    return RocksDbEngine(path, lambda call: call(), block_cache_bytes=64 * KIB)


def bytes_read() -> int:
    """Return the bytes that this process has read, including those from the page cache."""
    return int(Path("/proc/self/io").read_text().split()[1])


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="the kernel does not count what a process reads")
@pytest.mark.parametrize(
    "wanted", [numbered_key, lambda number: numbered_key(number) + b"absent"], ids=["present", "absent"]
)
def test_a_read_does_not_load_the_whole_bloom_filter_of_a_table_file(
    tmp_path: Path, wanted: Callable[[int], bytes]
) -> None:
    """One million small keys in one file have a filter of 1.25 MB, more than a cache shard holds. Reading that filter
    again for each get would make the nodes time out."""
    engine = open_engine(tmp_path)
    for first in range(0, KEYS, 1000):
        engine.write([(Space.DATA, numbered_key(number), b"v" * 32) for number in range(first, first + 1000)])
    engine._families[Space.DATA].compact_range(None, None)
    engine.close()
    engine = open_engine(tmp_path)
    numbers = random.Random(1).sample(range(KEYS), READ_COUNT)
    for number in numbers[:10]:
        engine.get(Space.DATA, wanted(number))
    before = bytes_read()
    for number in numbers:
        engine.get(Space.DATA, wanted(number))
    assert (bytes_read() - before) / READ_COUNT < 20 * KIB
    engine.close()


@pytest.mark.extended
def test_several_small_memtables_are_flushed_into_one_table_file(tmp_path: Path) -> None:
    """Small memtables are quick to insert into, but one table file for each would be compacted again and again."""
    engine = RocksDbEngine(tmp_path, lambda call: call(), write_buffer_bytes=8 * MIB)
    noise = random.Random(2)
    for number in range(1_000):
        engine.write([(Space.DATA, numbered_key(number), noise.randbytes(16 * KIB))])
    engine.close()
    flushes = [event for event in events_of(tmp_path) if event["event"] == "flush_started"]
    assert flushes[0]["flush_reason"] == "Write Buffer Full"
    assert flushes[0]["num_memtables"] >= 4


def test_the_write_rate_of_flushes_is_limited(tmp_path: Path) -> None:
    """An unlimited flush would occupy a core for half a second, on all replicas at the same time."""
    RocksDbEngine(tmp_path, lambda call: call()).close()
    (limiter,) = options_of(tmp_path, "rate_limiter")
    assert limiter != "(nil)"
    assert int(limiter, 16)


def test_every_memtable_has_a_whole_key_bloom_filter(tmp_path: Path) -> None:
    """Without a filter, a get searches each memtable before it reaches the table files."""
    RocksDbEngine(tmp_path, lambda call: call()).close()
    assert all(float(ratio) > 0 for ratio in options_of(tmp_path, "memtable_prefix_bloom_size_ratio"))
    assert set(options_of(tmp_path, "memtable_whole_key_filtering")) == {"1"}


def options_of(path: Path, name: str) -> list[str]:
    """Return the options that RocksDB reports for the database, or for each space."""
    lines = (path / DATABASE_NAME / "LOG").read_text().splitlines()
    found = [line.split()[-1] for line in lines if f"Options.{name}:" in line]
    assert found
    return found


def events_of(path: Path) -> list[dict[str, Any]]:
    """Return the structured events in RocksDB's own log."""
    lines = (path / DATABASE_NAME / "LOG").read_text().splitlines()
    return [json.loads(line.split("EVENT_LOG_v1 ")[1]) for line in lines if "EVENT_LOG_v1 " in line]


@pytest.mark.extended
def test_nodes_that_take_the_same_writes_fill_their_memtables_at_different_times(tmp_path):
    def writes_until_a_new_log(member):
        path = tmp_path / str(member)
        path.mkdir()
        budget = staggered_write_buffer_bytes(member)
        with closing(RocksDbEngine(path, lambda call: call(), write_buffer_bytes=budget)) as engine:
            for number in range(1_000):
                engine.write([(Space.DATA, numbered_key(number), bytes(32 * KIB))])
                if len(list((path / DATABASE_NAME).glob("*.log"))) > 1:
                    return number
        raise AssertionError("the memtable never filled")

    assert len({writes_until_a_new_log(member) for member in (1, 2, 3)}) == 3
