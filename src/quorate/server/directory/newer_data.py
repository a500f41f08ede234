"""Refuses a data directory that a newer version of Quorate has written, before anything in it is changed."""

from __future__ import annotations

import contextlib
from pathlib import Path

from quorate.adapters.storage.shutdown_marker import refuse_newer_marker
from quorate.base.errors import NewerFormat, StartupError
from quorate.server.directory.json_files import read_document

_DOCUMENTS = ("identity.json", "cluster.json", "candidate.json", "retired.json", "workers.json")


def refuse_newer(path: Path) -> None:
    """Raise `NewerFormat` if a newer version wrote the data directory `path`, or that of a node in it. Only reads.

    Damage is left to the code that opens the directory, which knows the remedy.
    """
    with contextlib.suppress(OSError):
        for directory in (path, *sorted(found.parent for found in path.glob("*/identity.json"))):
            for name in _DOCUMENTS:
                _refuse_newer_document(directory / name)
            _refuse_newer_store(directory / "store")


def _refuse_newer_document(path: Path) -> None:
    try:
        read_document(path, "", "")
    except NewerFormat:
        raise
    except StartupError:
        return


def _refuse_newer_store(path: Path) -> None:
    if path.is_dir():
        # This import is late, so that RocksDB is loaded only if there is a store.
        from quorate.adapters.storage.rocksdb_families import refuse_unknown_families  # noqa: PLC0415
        from quorate.adapters.storage.rocksdb_open import DATABASE_NAME  # noqa: PLC0415

        refuse_newer_marker(path)
        refuse_unknown_families(path / DATABASE_NAME)
