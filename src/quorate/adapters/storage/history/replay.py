"""The files of a history: its segments, and the store into which a restore replays them.

A segment is a RocksDB table file, because that provides zstd and checksums without another dependency. zlib would take
four times the processor time.
"""

import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from rocksdict import DBCompressionType, Options, Rdict, SstFileWriter, WriteBatch, WriteOptions

from quorate.adapters.storage.failures import read_error, write_error
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES, STRICT_RECOVERY, options_for
from quorate.adapters.storage.rocksdb_scan import RocksDbScan
from quorate.base.limits import MIB
from quorate.base.ports import Space

_CACHE_BYTES: Final = 8 * MIB
_WRITE_BUFFER_BYTES: Final = 64 * MIB
_ZSTD_WINDOW_BITS: Final = -14
_ZSTD_LEVEL: Final = 1
_SEGMENT_FAMILY: Final = "segment"


@contextmanager
def _as_write_error(path: Path) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise write_error(path, error) from error


class SegmentWriter:
    """Writes a list of byte strings to a new file. Raises `StorageError`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._count = 0
        self.size_bytes = 0
        """The size of the strings before compression."""
        options = Options(raw_mode=True)
        options.set_compression_type(DBCompressionType.zstd())
        options.set_compression_options(_ZSTD_WINDOW_BITS, _ZSTD_LEVEL, 0, 0)
        self._writer = SstFileWriter(options)
        with _as_write_error(path):
            self._writer.open(str(path))

    def add(self, item: bytes) -> None:
        with _as_write_error(self._path):
            self._writer[self._count.to_bytes(4, "big")] = item
        self._count += 1
        self.size_bytes += len(item)

    def finish(self) -> None:
        """Complete and sync the file."""
        with _as_write_error(self._path):
            self._writer.finish()


class SegmentOpener:
    """Reads one segment after another, with temporary files in `scratch`. Close it after use.

    The binding cannot open a table by itself, so each is added to a database, whose creation takes several syncs. They
    therefore share one, but not a column family, in which their keys and any damage would mix.
    """

    def __init__(self, scratch: Path) -> None:
        self._scratch = scratch
        self._stack = ExitStack()
        self._database: Rdict | None = None

    def read(self, path: Path) -> Iterator[bytes]:
        """Yield the strings in a file. Raises `StorageError` if it is damaged."""
        with closing(self._create_empty_family()) as family:
            try:
                family.ingest_external_file([str(path)])
            except Exception as error:
                raise read_error(path, error) from error
            with closing(RocksDbScan(family, path, b"", b"\xff")) as scan:
                for _, item in scan:
                    yield item

    def _create_empty_family(self) -> Rdict:
        with _as_write_error(self._scratch):
            if self._database is None:
                folder = self._stack.enter_context(tempfile.TemporaryDirectory(dir=self._scratch))
                self._database = self._stack.enter_context(closing(Rdict(folder, Options(raw_mode=True))))
            else:
                self._database.drop_column_family(_SEGMENT_FAMILY)
            return self._database.create_column_family(_SEGMENT_FAMILY, Options(raw_mode=True))

    def close(self) -> None:
        self._stack.close()


def link_store(source: Path, target: Path) -> None:
    """Make a store in the new folder `target` that can be changed without changing `source`. Raises `OSError`."""
    target.mkdir(parents=True)
    for file in source.iterdir():
        if file.suffix == ".sst":  # RocksDB never changes a table.
            (target / file.name).symlink_to(file.absolute())
        else:
            shutil.copyfile(file, target / file.name)


class ScratchStore:
    """Opens or creates a store that need not survive a crash. Raises `StorageError`. Close it after use."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._unlogged = WriteOptions()
        self._unlogged.disable_wal = True  # type: ignore[assignment, method-assign]  # The binding's stub is wrong.
        try:
            self._database = Rdict(str(path), *options_for(_CACHE_BYTES, _WRITE_BUFFER_BYTES, STRICT_RECOVERY))
        except Exception as error:
            raise read_error(path, error) from error
        self._families = [self._database.get_column_family(FAMILY_NAMES[space]) for space in Space]
        self._handles = [self._database.get_column_family_handle(FAMILY_NAMES[space]) for space in Space]

    def get(self, space: Space, key: bytes) -> bytes | None:
        try:
            found: bytes | None = self._families[space].get(key)
        except Exception as error:
            raise read_error(self._path, error) from error
        return found

    def scan(self, space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(list(RocksDbScan(self._families[space], self._path, start, end)))

    def apply(self, ranges: Iterable[tuple[int, bytes, bytes]], rows: Iterable[Mapping[bytes, bytes | None]]) -> None:
        batch = WriteBatch(raw_mode=True)
        for space, start, end in ranges:
            batch.delete_range(start, end, self._handles[space])
        for space, of_space in enumerate(rows):
            for key, value in of_space.items():
                if value is None:
                    batch.delete(key, self._handles[space])
                else:
                    batch.put(key, value, self._handles[space])
        with _as_write_error(self._path):
            self._database.write(batch, self._unlogged)

    def close(self) -> None:
        self._handles.clear()
        with _as_write_error(self._path):
            for family in self._families:
                family.flush()
                family.close()
            self._database.close()
