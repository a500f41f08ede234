"""The buckets of the storage workload."""

from typing import Final

BUCKET_SIBLINGS: Final = b"carts"
BUCKET_LAST_WRITE_WINS: Final = b"profiles"
BUCKET_EXPIRING: Final = b"sessions"
"""Values in this bucket expire after a few seconds, unless their put has its own TTL."""
BUCKETS: Final = (BUCKET_SIBLINGS, BUCKET_LAST_WRITE_WINS, BUCKET_EXPIRING)
BUCKET_CHANGING: Final = b"orders"
"""In some runs, an operator keeps changing this bucket's n, r, w and conflicts (`faults/bucket_settings.py`)."""
BUCKET_ELEMENTS: Final = b"tallies"
"""This bucket holds counters, hashes and sets."""
BUCKET_REGISTERS: Final = b"locks"
"""This bucket has `conflicts=none`, so each key must be linearizable."""
