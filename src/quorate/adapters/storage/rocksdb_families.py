"""Refuses a database that has column families from a newer version of Quorate.

RocksDB would refuse to open it for writing, but only after changing its files. When opened for reading, it would
silently leave those families out.
"""

from __future__ import annotations

from pathlib import Path

from rocksdict import Options, Rdict

from quorate.adapters.storage.rocksdb_logs import blocking_records
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES
from quorate.base.errors import NewerFormat


def refuse_unknown_families(database: Path) -> None:
    """Raise `NewerFormat` if `database` has an unknown column family. It only reads, and ignores a damaged database."""
    try:
        manifest = manifest_of(database)
        if manifest is None or blocking_records(manifest):
            return
        names = Rdict.list_cf(str(database), Options(raw_mode=True))
    except Exception:
        return
    unknown = sorted(set(names) - set(FAMILY_NAMES.values()))
    if unknown:
        raise NewerFormat(database, f"it has the unknown column family '{unknown[0]}'")
