"""Redis's numbered databases, which SELECT chooses.

Database 0 has all ordinary buckets, and its names are `bucket:key`. Each other database is a single bucket. So
properties, rights, backups and exports need to know nothing about databases.
"""

from __future__ import annotations

from typing import Final

DATABASES: Final = 16
BUCKETS: Final = {number: b"redis-db-%d" % number for number in range(1, DATABASES)}
"""The bucket of each database but 0."""
PREFIXES: Final = (b"", *[bucket + b":" for bucket in BUCKETS.values()])
"""For each database, the prefix that turns its names into names of database 0."""
