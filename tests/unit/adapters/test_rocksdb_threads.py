"""RocksDB's flush and compaction threads have a lower priority than the event loop."""

import os
from pathlib import Path

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.rocksdb_options import NICENESS, lower_background_priority

pytestmark = pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="threads are listed by Linux's /proc")


def thread_nicenesses() -> dict[str, set[int]]:
    """The niceness of RocksDB's threads, and of the others."""
    found: dict[str, set[int]] = {"rocksdb": set(), "others": set()}
    for thread in Path("/proc/self/task").iterdir():
        kind = "rocksdb" if (thread / "comm").read_text().startswith("rocksdb") else "others"
        found[kind].add(os.getpriority(os.PRIO_PROCESS, int(thread.name)))
    return found


def test_background_threads_have_a_lower_priority_than_the_loop(tmp_path: Path) -> None:
    before = thread_nicenesses()["others"]
    engine = RocksDbEngine(tmp_path, lambda callback: callback())
    try:
        assert lower_background_priority() >= 2, "one flushes, one merges"
        assert thread_nicenesses() == {"rocksdb": {NICENESS}, "others": before}
    finally:
        engine.close()


def test_an_engine_lowers_its_threads_priority_when_it_opens(tmp_path: Path) -> None:
    engine = RocksDbEngine(tmp_path, lambda callback: callback())
    try:
        assert thread_nicenesses()["rocksdb"] == {NICENESS}
    finally:
        engine.close()
