"""Warns that the copy of a DynamoDB table, from `restore --as`, has the original's TTL."""

from __future__ import annotations

from contextlib import closing, suppress

import msgspec

from quorate.base.plain_text import quote_shell_word
from quorate.cli.connections.link import Cluster
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.key_plan import live_keys
from quorate.data.tables.table import Table
from quorate.interface.calls.buckets import ShowBucket
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BackupReader


def warn_if_copy_expires(backup: Backup, source: bytes, target: bytes, cluster: Cluster) -> None:
    if not target.startswith(BUCKET_PREFIX) or not (attribute := _ttl_attribute(backup, source)):
        return
    with cluster.link() as link:
        if link.call(ShowBucket(target)).read_only:
            return
    show_message(
        f"warning: the copy has the table's TTL on '{attribute}', so it deletes expired items, also those "
        f"that have expired since. To keep them, run `quorate bucket set {quote_shell_word(target)} conflicts=none "
        "read_only=true`, and then restore with --replace",
        err=True,
    )


def _ttl_attribute(backup: Backup, bucket: bytes) -> str:
    with closing(BackupReader(backup, keys=[(bucket, DESCRIPTION_KEY)])) as reader:
        for _, description in live_keys(reader.records(), b""):
            with suppress(ValueError, IndexError):  # An ordinary bucket may be named like a table's.
                return msgspec.json.decode(description.siblings[-1].value or b"", type=Table).ttl_attribute
    return ""
