"""Flushes the memtables of a column family, with a time limit.

If flushes are behind, RocksDB can drop a flush request and then wait for it for ever. So the request is made without
waiting, and repeated if nothing happens.
"""

from __future__ import annotations

import time
from typing import Final

from rocksdict import Rdict

TIMEOUT_S: Final = 600.0
_INTERVAL_S: Final = 0.005
_QUIET_S: Final = 0.1
"""If no flush has run for this long, a flush request has been either completed or dropped."""
_REQUESTS_MAX: Final = 3


def flush_busy(family: Rdict, timeout_s: float) -> None:
    """Flush a column family that is still being written, for at most `timeout_s`. Raises the binding's errors.

    Each request seals a memtable, and too many sealed ones block writes. So a request is repeated only if it seems
    dropped.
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
    # The memtables are empty by now, so this call only raises the error of the last flush, if there was one.
    family.flush()
