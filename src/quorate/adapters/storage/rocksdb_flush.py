"""Flushes the memtables of a column family, with a bound on the wait.

RocksDB's own wait can last for ever if flushes are behind: the request is lost, and the last memtables are too few to
start a flush. So the request is repeated.
"""

from __future__ import annotations

import time
from typing import Final

from rocksdict import Rdict

TIMEOUT_S: Final = 600.0
_INTERVAL_S: Final = 0.005
_QUIET_S: Final = 0.1
"""If no flush has run for this long, the request is served or lost."""
_REQUESTS_MAX: Final = 3


def flush_busy(family: Rdict, timeout_s: float) -> None:
    """Flush a family that may be written, as far as that is possible in `timeout_s`. Raises the binding's errors.

    Each request closes a memtable, and too many of these stop the writer. So it is repeated only when it seems lost.
    """
    deadline = time.monotonic() + timeout_s
    for _ in range(_REQUESTS_MAX):
        family.flush(False)
        running_s = time.monotonic()
        while time.monotonic() < running_s + _QUIET_S:
            if not family.property_int_value("rocksdb.num-immutable-mem-table") or time.monotonic() > deadline:
                return
            time.sleep(_INTERVAL_S)
            if family.property_int_value("rocksdb.num-running-flushes"):
                running_s = time.monotonic()


def flush_idle(family: Rdict) -> None:
    """Flush all of a family that is no longer written. Raises the binding's errors, and `TimeoutError`."""
    deadline = time.monotonic() + TIMEOUT_S
    family.flush(False)
    while family.property_int_value("rocksdb.num-immutable-mem-table"):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the flush did not end within {TIMEOUT_S:.0f} s")
        time.sleep(_INTERVAL_S)
        family.flush(False)
    family.flush()  # Nothing is left. This reports an error of the last flush.
