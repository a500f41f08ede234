"""Finds the keys that were written between two seconds, by reading only the segments of that time."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.replica.history.roll_forward import records_in
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.moments import Catalog
from quorate.server.backups.history.segment_reader import SegmentReader
from quorate.values.consensus.records import pending_in
from quorate.values.intent_types import KeyName


def written_keys(
    catalog: Catalog, after_s: int, last_s: int, keys: Sequence[BackupKey], scratch: Path
) -> Iterator[KeyName]:
    """Yield each key whose record may differ between two seconds, often several times. The history must cover all
    seconds in between. Raises `DamagedRecord`."""
    for folder, found in catalog.segments.items():
        segments = [one for one in found if one.first_second_with(one.last_s) > after_s and one.follows_s < last_s]
        with closing(SegmentReader(catalog.files, folder, keys, scratch, segments)) as reader:
            for segment, step in ((one, step) for one in segments for step in reader.steps(one)):
                for stored_key, body in records_in(step) if segment.first_second_with(step.second) > after_s else ():
                    yield from _keys_decided_by(stored_key, body)
                if step.second >= last_s:
                    break


def _keys_decided_by(stored_key: bytes, body: bytes) -> Iterator[KeyName]:
    """The commit of a transaction changes the values of its other keys, even before their records change."""
    _, bucket, key = split_storage_key(stored_key)
    yield bucket_name(bucket), key
    if (pending := pending_in(body)) is not None:
        yield from ((bucket_name(other), name) for commit in pending.commit_records for other, name in commit.keys)
