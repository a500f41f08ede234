"""Column families that this version does not know: a newer version has added them.

RocksDB refuses to open such a database for writing, but only after it has replaced its log file. Opened for reading,
it silently leaves them out.
"""

from __future__ import annotations

from pathlib import Path

from rocksdict import Options, Rdict

from quorate.adapters.storage.rocksdb_logs import blocking_records
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES
from quorate.base.errors import NewerFormat


def refuse_unknown_families(database: Path) -> None:
    """Raise `NewerFormat` if the database in this directory has one. Only reads; ignores a damaged database."""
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
