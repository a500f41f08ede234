"""The calls with which `quorate restore` and `quorate bucket load` send data. `id` is that of a staged epoch,
or in START to ABORT that of a restore (`metadata.restores`).

A *time* is the HLC time of a key's last write. COPY and DELETE skip a key that has another one, unless it is `ANY`.
"""

from typing import Annotated, Final

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import MIB, RESTORE_BATCH_RECORDS_MAX
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.interface.backups.loaded_rows import LOAD_REQUESTS_MAX
from quorate.interface.calls.arguments import Argument, BucketName, Bytes, Id, integer, json_of, to_word
from quorate.interface.calls.backups import BackupId
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.need import Need
from quorate.interface.merged_backups import Source
from quorate.interface.reports.buckets import EpochIds
from quorate.interface.reports.reply import Admin
from quorate.metadata.bucket_epochs import Restore

WRITE_HOLD_MAX_MS: Final = 60_000
_WORDS_MAX: Final = 2 * RESTORE_BATCH_RECORDS_MAX


def _pairs_of(words: list[bytes], what: str) -> list[tuple[bytes, bytes]]:
    if len(words) % 2 or len(words) > _WORDS_MAX:
        raise CallerError(f"KV.RESTORE takes up to {RESTORE_BATCH_RECORDS_MAX} pairs of {what}")
    return list(zip(words[::2], words[1::2], strict=True))


def _parse_keys(words: list[bytes]) -> list[bytes]:
    for key in words:
        check_key(key)
    return words


def _parse_timed_keys(words: list[bytes]) -> list[tuple[bytes, int | None]]:
    _parse_keys(words[::2])
    parse_time = integer("the time", 0).parse
    pairs = _pairs_of(words, "a key and the time of its last write, or ANY")
    return [(key, None if time.upper() == b"ANY" else parse_time(time)) for key, time in pairs]


def _format_pairs(pairs: list[tuple[bytes, object]]) -> list[bytes]:
    return [b"ANY" if word is None else to_word(word) for pair in pairs for word in pair]


def _parse_source(word: bytes) -> Source:
    try:
        return Source(word.upper())
    except ValueError:
        raise CallerError("KV.RESTORE MERGE takes WRITABLE, REGISTERS or OWN-REGISTERS, and then records") from None


def _check_restore(restore: Restore) -> None:
    for name in filter(None, (*restore.buckets, *restore.loading)):
        check_bucket_name(name)


Records = Annotated[
    list[tuple[bytes, bytes]],
    Argument(lambda words: _pairs_of(words, "a key's name and its record"), _format_pairs, _WORDS_MAX),
]
Keys = Annotated[list[bytes], Argument(_parse_keys, list, _WORDS_MAX)]
TimedKeys = Annotated[list[tuple[bytes, int | None]], Argument(_parse_timed_keys, _format_pairs, _WORDS_MAX)]
_Count = Annotated[int, integer("a number of records", 0)]


class RestoreTarget(Admin, frozen=True):
    """The state of a node and its cluster that decides what a merge may load. Buckets' names are in hexadecimal."""

    empty: bool
    """True if the node has no keys or tombstones in the bucket."""
    cluster_id: str
    grace_ms: int
    graces_ms: dict[str, int]
    """For how long tombstones are kept: by default (the empty name), and in the buckets with their own `grace`."""
    collected_ms: int
    freed: int
    """The ring version up to which deleted buckets are forgotten."""
    live: dict[str, int]
    read_only: list[str]


class BeginRestore(AdminCall[RestoreTarget]):
    """Prepare this node for a restore.

    `epoch` is the highest epoch of any actor id in the backup (`dynamo.versions.actor`), not a bucket's epoch. New
    writes must use higher ones, or restored records could appear to supersede them.
    """

    syntax = "KV.RESTORE BEGIN epoch [bucket]"
    is_repeatable = True
    epoch: Annotated[int, integer("the epoch", 0, EPOCH_MASK)]
    bucket: BucketName = b""


class StartedRestore(Admin, frozen=True):
    id: int


class StartRestore(AdminCall[StartedRestore]):
    """List a restore in the ring, and have its loading buckets refuse clients."""

    syntax = "KV.RESTORE START restore"
    restore: Annotated[Restore, json_of(Restore, "the restore", MIB, _check_restore)]


class StageRestore(AdminCall[EpochIds]):
    """Create an empty, staged epoch of each of a restore's buckets."""

    syntax = "KV.RESTORE STAGE id"
    is_repeatable = True
    id: Id


class FinishRestore(AdminCall[EpochIds]):
    """End a restore, and serve its keys."""

    syntax = "KV.RESTORE FINISH id"
    id: Id


class AbortRestore(AdminCall[EpochIds]):
    """End a restore, and drop the keys that it has staged."""

    syntax = "KV.RESTORE ABORT id"
    id: Id


class HeldWrites(Admin, frozen=True):
    held_ms: int


class HoldWrites(AdminCall[HeldWrites]):
    """Refuse clients' writes to a bucket on this node for a time, or allow them again with 0."""

    syntax = "KV.RESTORE HOLD milliseconds bucket"
    is_repeatable = True
    milliseconds: Annotated[int, integer("the duration", 0, WRITE_HOLD_MAX_MS)]
    bucket: BucketName


class NoteRestoreProgress(AdminCall[Admin]):
    """List a restore among this node's jobs for a few seconds."""

    syntax = "KV.RESTORE PROGRESS backup_id done total"
    need = Need.ADMIN
    backup_id: BackupId
    done: _Count
    total: _Count


class RestoredKeys(Admin, frozen=True, omit_defaults=True):
    """The number of keys with each outcome (`interface.merged_backups`)."""

    restored: int
    tombstones: int = 0
    deleted_since: int = 0
    written_since: int = 0
    missed: int = 0
    """The staged records that have not reached every replica."""


class MergeRecords(AdminCall[RestoredKeys]):
    """Store a backup's records in buckets that may already hold keys."""

    syntax = "KV.RESTORE MERGE source records..."
    source: Annotated[Source, Argument(_parse_source, lambda source: source.value)]
    records: Records


class StageRecords(AdminCall[RestoredKeys]):
    """Store them in a staged epoch."""

    syntax = "KV.RESTORE STAGED id records..."
    need = Need.ADMIN
    id: Id
    records: Records


class LoadRows(AdminCall[RestoredKeys]):
    """Store a block of rows in a staged epoch."""

    syntax = "KV.RESTORE ROWS bucket id load request rows"
    need = Need.ADMIN
    bucket: BucketName
    id: Id
    load: Annotated[int, integer("the load", 0, EPOCH_MASK)]
    request: Annotated[int, integer("request", 1, LOAD_REQUESTS_MAX)]
    rows: Bytes


class CheckedRows(Admin, frozen=True):
    differing: list[int]


class CheckRows(AdminCall[CheckedRows]):
    """Return the positions of the rows whose keys do not hold the expected value."""

    syntax = "KV.RESTORE CHECK bucket id rows"
    need = Need.ADMIN
    bucket: BucketName
    id: Id
    rows: Bytes


class ListTimes(AdminCall[tuple[bytes, list[tuple[bytes, int, int]]]]):
    """Return the next cursor, and a page of keys with their times and own expiry."""

    syntax = "KV.RESTORE LIST bucket cursor [prefix]"
    need = Need.READ
    replies_with_json = False
    bucket: BucketName
    cursor: Bytes
    prefix: Bytes = b""


class ReadTimes(AdminCall[list[tuple[int, int]]]):
    """Return for each key 1 if it exists, and its time."""

    syntax = "KV.RESTORE TIMES bucket keys..."
    need = Need.READ
    replies_with_json = False
    bucket: BucketName
    keys: Keys


class ReadStates(AdminCall[list[tuple[int, int, bytes]]]):
    """Return for each key its time, its own expiry, and a digest of its value."""

    syntax = "KV.RESTORE STATES bucket keys..."
    need = Need.ADMIN
    replies_with_json = False
    bucket: BucketName
    keys: Keys


class CopyKeys(AdminCall[list[bytes]]):
    """Copy keys from a staged epoch, and return each one's outcome."""

    syntax = "KV.RESTORE COPY bucket id [keys_and_times...]"
    replies_with_json = False
    bucket: BucketName
    id: Id
    keys_and_times: TimedKeys = []


class DeleteKeys(AdminCall[list[bytes]]):
    """Delete keys, and return each one's outcome."""

    syntax = "KV.RESTORE DELETE bucket [keys_and_times...]"
    replies_with_json = False
    bucket: BucketName
    keys_and_times: TimedKeys = []
