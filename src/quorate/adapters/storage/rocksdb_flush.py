"""Flushes the memtables of a column family that is no longer written.

RocksDB's own wait can last for ever if flushes are behind: the request is lost, and the last memtables are too few to
start a flush. So the request is repeated.
"""

from __future__ import annotations

import time
from typing import Final

from rocksdict import Rdict

TIMEOUT_S: Final = 600.0
_INTERVAL_S: Final = 0.005


def flush_idle(family: Rdict) -> None:
    """Blocks. Raises the binding's errors, and `TimeoutError`."""
    deadline = time.monotonic() + TIMEOUT_S
    family.flush(False)
    while family.property_int_value("rocksdb.num-immutable-mem-table"):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the flush did not end within {TIMEOUT_S:.0f} s")
        time.sleep(_INTERVAL_S)
        family.flush(False)
    family.flush()  # Nothing is left. This reports an error of the last flush.
