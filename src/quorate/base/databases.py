"""Redis's numbered databases, which SELECT chooses.

Database 0 has all ordinary buckets, and a name there is `bucket:key`. Each other database is one bucket, and a name
there is a key as it is. So properties, rights, backups and exports need to know nothing about databases.

Rejected: a copy of every bucket in each database. Names of buckets would outgrow their limit, and an operator would
have to set properties for every prefix that a library uses.
"""

from __future__ import annotations

from typing import Final

DATABASES: Final = 16
BUCKETS: Final = {number: b"redis-db-%d" % number for number in range(1, DATABASES)}
"""The bucket of each database but 0."""
PREFIXES: Final = (b"", *[bucket + b":" for bucket in BUCKETS.values()])
"""By database: what turns a name there into the name of the same key in database 0."""
