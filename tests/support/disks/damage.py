"""Damages files by truncation or by flipping a bit, and builds stores with known files.

A normal run tries a fixed sample of the offsets. To try all of them (half an hour on one core): `QUORATE_EVERY_OFFSET=1
python -m pytest -s --timeout 1800 tests/guarantees/bad_disks/test_damaged_files.py`. That also prints the number of
cases and their outcomes.
"""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from quorate._platform import MemoryFile, read_memory_file, remove_memory_file
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.shutdown_marker import MARKER_NAME
from quorate.base.errors import DamagedRecord, StartupError
from quorate.base.ports import OpenReport, Space

EVERY_OFFSET = bool(os.environ.get("QUORATE_EVERY_OFFSET"))


RAM_DISK = Path("/dev/shm")


def ram_folder() -> Iterator[Path]:
    """Return an empty folder, in memory if possible. These tests open and sync files thousands of times, and do not
    depend on real durability."""
    with tempfile.TemporaryDirectory(
        dir=RAM_DISK if RAM_DISK.is_dir() and os.access(RAM_DISK, os.W_OK) else None
    ) as folder:
        yield Path(folder)


def spread_offsets(count: int, tried_max: int) -> range:
    """Return up to `tried_max` evenly spaced offsets below `count`. With `EVERY_OFFSET`, return all offsets."""
    return range(0, count, 1 if EVERY_OFFSET else max(1, -(-count // tried_max)))


def damaged_variants(content: bytes, tried_max: int) -> Iterator[tuple[str, bytes]]:
    """Yield (description, damaged content) for a truncation and a flipped bit at each of `spread_offsets`."""
    for offset in spread_offsets(len(content), tried_max):
        yield f"cut at {offset}", content[:offset]
        bit = offset % 8
        flipped = content[offset] ^ (1 << bit)
        yield f"bit {bit} of byte {offset} flipped", content[:offset] + bytes([flipped]) + content[offset + 1 :]


HIGH_WATER_MARK = "engine.high-water-mark"
"""The name under which the store's shared-memory marker is listed among its files."""
HIGH_WATER_MARK_BYTES = 40
"""The number of bytes of the marker that are treated as its content."""


def files_of(folder: Path) -> dict[str, bytes]:
    """Map the relative path of each file that a start reads to its content. RocksDB's info logs are left out."""
    files = {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and not path.name.startswith("LOG")
    }
    stores = [(folder / name).parent for name in files if name.endswith(MARKER_NAME)]
    return files | {
        str((store / HIGH_WATER_MARK).relative_to(folder)): read_memory_file(high_water_mark_file(store))[
            :HIGH_WATER_MARK_BYTES
        ]
        for store in stores
    }


def write_store_files(folder: Path, files: dict[str, bytes]) -> Path:
    """Make `folder` hold exactly these files, with the matching state in the machine's memory. Returns the folder."""
    folder.mkdir(0o700, exist_ok=True)
    for store in (folder, folder / "store"):
        remove_memory_file(high_water_mark_file(store))
    for path in sorted(folder.rglob("*"), reverse=True):
        if path.is_dir():
            path.rmdir()
        else:
            path.unlink()
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if name.endswith(HIGH_WATER_MARK):
            store = (folder / name).parent
            with closing(MemoryFile(high_water_mark_file(store))) as mark:
                mark.write(content + os.fsencode(store.resolve()), 0)
        else:
            (folder / name).write_bytes(content)
    return folder


# Programs that are killed with their store open. `WRITE_STORE_SCRIPT` leaves every kind of file: tables from a run that
# closed the store, a table and the log from a run that did not, and a manifest that covers both runs.

WRITES_PER_INCARNATION = 6
WRITE_STORE_SCRIPT = f"""
import os, signal, sys
from pathlib import Path
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space

def live(incarnation):
    engine = RocksDbEngine(Path(sys.argv[1]), lambda callback: None)
    for number in range({WRITES_PER_INCARNATION}):
        if incarnation == 2 and number == 2:
            for family in engine._families:
                family.flush()
        engine.write([(space, b"%d-%d" % (incarnation, number), b"written") for space in Space]
                     + [(space, b"k", b"%d-%d" % (incarnation, number)) for space in Space])
    return engine

live(1).close()
engine = live(2)
os.kill(os.getpid(), signal.SIGKILL)
"""


def run_and_be_killed(program: str, path: Path) -> None:
    """Run a program that works on the store at `path` and ends by `kill -9`."""
    ended = subprocess.run([sys.executable, "-c", program, str(path)], capture_output=True, text=True, check=False)
    assert ended.returncode == -signal.SIGKILL, ended.stderr


SCAN_END_KEY = b"\xff" * 64
INCARNATIONS = (1, 2)
ONCE_WRITTEN = {
    b"%d-%d" % (incarnation, number) for incarnation in INCARNATIONS for number in range(WRITES_PER_INCARNATION)
}
STORE_KEYS = {*ONCE_WRITTEN, b"k"}


def open_and_read(path: Path) -> tuple[str, OpenReport | None, str]:
    """Open the store at `path` and read all of it. Returns the outcome, its report and its log output."""
    try:
        engine = RocksDbEngine(path, lambda callback: None)
    except StartupError as error:
        assert str(path) in str(error), "the message says where"
        assert any(word in str(error) for word in ("ove the directory away", "move it away")), "and what to do"
        return "refused", None, str(error)
    try:
        missing = any(not _is_whole(engine, space) for space in Space)
        return "missing" if missing else "whole", engine.report, ""
    except DamagedRecord as error:
        return "said to be damaged", engine.report, str(error)
    finally:
        engine.close()


def _is_whole(engine: RocksDbEngine, space: Space) -> bool:
    found = {key: engine.get(space, key) for key in STORE_KEYS}
    assert found[b"k"] is None or found[b"k"] in ONCE_WRITTEN
    assert {found[key] for key in ONCE_WRITTEN} <= {None, b"written"}
    assert dict(engine.scan(space, b"", SCAN_END_KEY)) == {
        key: value for key, value in found.items() if value is not None
    }
    return found == {
        **dict.fromkeys(ONCE_WRITTEN, b"written"),
        b"k": b"%d-%d" % (INCARNATIONS[-1], WRITES_PER_INCARNATION - 1),
    }


def check(path: Path, what: str) -> str:
    """Fail if the store at `path` lacks writes without reporting it. Returns the outcome of opening it."""
    outcome, report, _ = open_and_read(path)
    assert report is None or not report.fresh or report.may_have_lost_writes, f"{what}: not taken for a new store"
    if outcome == "missing":
        assert report is not None and report.may_have_lost_writes, f"{what}: writes are missing, and nobody is told"
    return outcome
