"""Redis's numbered databases, which SELECT chooses.

Database 0 holds all ordinary buckets, and a key there is named `bucket:key`. Each other database is stored as one
bucket. So bucket properties, access rights, backups and exports need no special case for databases.
"""

from typing import Final

from quorate.base.keyspace import canonical_name

DATABASES: Final = 16
BUCKETS: Final = {number: b"redis-db-%d" % number for number in range(1, DATABASES)}
"""Maps the numbers 1 to 15 to the buckets that store those databases."""
PREFIXES: Final = (b"", *[bucket + b":" for bucket in BUCKETS.values()])
"""By database number: the prefix that turns a key of that database into its `bucket:key` name in database 0."""
FUNCTIONS_BUCKET: Final = b"redis-functions"
"""The bucket that stores the libraries of FUNCTION LOAD. It is part of no database, so FLUSHALL does not delete it."""
NUMBER_BY_BUCKET: Final = {bucket: number for number, bucket in BUCKETS.items()}


def locate(bucket: bytes, key: bytes) -> tuple[int, bytes]:
    """Return the number of a key's database, and its name there."""
    return (NUMBER_BY_BUCKET[bucket], key) if bucket in NUMBER_BY_BUCKET else (0, canonical_name(bucket, key))
