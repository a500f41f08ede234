"""Reads the descriptions of DynamoDB tables."""

import msgspec

from quorate.base.keyspace import canonical_name
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.cli.connections.link import Cluster
from quorate.data.tables.table import Table
from quorate.interface.calls.buckets import ShowBucket
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY


def fetch_table(cluster: Cluster, bucket: bytes) -> Table | None:
    """Return None if `bucket` holds no table. Raises `Unavailable` if no node answers."""
    if not bucket.startswith(BUCKET_PREFIX):
        return None
    with cluster.link() as link:
        name = canonical_name(bucket, DESCRIPTION_KEY)
        _, siblings, *_ = link.command("KV.GET", name, "TIMEOUT", REQUEST_TIMEOUT_MAX_MS)
        return decode_live_table(siblings[-1][0]) if siblings and link.call(ShowBucket(bucket)).uses_consensus else None


def decode_table(data: bytes) -> Table | None:
    try:
        return msgspec.json.decode(data, type=Table)
    except ValueError:  # The value is not a table description: an ordinary bucket may be named like a table's bucket.
        return None


def decode_live_table(data: bytes) -> Table | None:
    return table if (table := decode_table(data)) and not table.deleting else None
