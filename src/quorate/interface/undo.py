"""What a node offers for undoing flushes and deletions (`metadata.undo`), and the documents that describe them."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

import msgspec

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import names_text
from quorate.interface.reports.buckets import EpochIds
from quorate.interface.reports.reply import Admin
from quorate.metadata.bucket_epochs import Author, BucketEpochs
from quorate.metadata.undo import EpochCounts, KeptVersions
from quorate.metadata.undo_losses import shown_name, time_text, without_implied
from quorate.metadata.users import Account

NAMES_MAX: Final = 100
"""The most buckets that a document names."""


class UndoDocument(msgspec.Struct, frozen=True):
    """A flush, deletion or rollback that can be undone."""

    id: int
    """For `quorate bucket rollback --id`."""
    command: str
    user: str
    address: str
    """The client's address, if it is known, and the user is an admin."""
    at_ms: int
    until_ms: int
    """The Unix time at which the first of the buckets loses its kept keys."""
    buckets: list[str]
    """Names, and prefixes that end in `*`."""
    keys: int | None
    """How many keys it has removed. Null if they were not all counted, or if the user may read only some."""
    flushed_again: bool
    """True if some of the buckets have had a later flush or deletion, which cannot be undone."""
    size_bytes: int | None = None
    """The size of one copy of the keys. Null if `keys` is, or if they were deleted below feature level 14."""


class RollbackPreview(Admin, frozen=True):
    """What a rollback would do."""

    undoes: UndoDocument | None
    """Null for a load or a restore."""
    returned_keys: int
    hidden_keys: int
    """The keys that are live now."""
    complete: bool
    """False if not all keys were counted."""
    buckets: list[str]
    """The buckets whose keys return, largest first."""
    left_out: list[str]
    """Buckets of the same flush that stay as they are, because they keep other keys, or none."""
    flushed_again: bool
    lost: list[str] = []
    """Describes the deleted keys of these buckets that were dropped early, largest first."""
    is_part: bool = False
    """True if one bucket was named, and the change has also covered others."""


class RemovalForecast(NamedTuple):
    """What a flush or deletion would do."""

    versions: KeptVersions
    after: BucketEpochs
    counts: EpochCounts


class UndoAdmin(Protocol):
    def versions(self) -> KeptVersions:
        """The previous epochs in this node's ring."""

    def live_since(self, bucket: bytes) -> int:
        """A number that changes with the bucket's epoch. Unlike the epoch's id, it does not return when a deletion is
        undone."""

    def preview(self, bucket: bytes, undo_id: int, reply: Callable[[RollbackPreview | Failure], None]) -> None:
        """Count what `roll_back` would return and hide."""

    def forecast_removal(
        self,
        buckets: Sequence[bytes],
        spared: Sequence[bytes],
        by: Author,
        reply: Callable[[RemovalForecast | Failure], None],
        force: bool = False,
    ) -> None:
        """Compute the result or the refusal of `flush_buckets` or `delete_buckets`, whichever `by` names."""

    def roll_back(
        self, bucket: bytes, undo_id: int, by: Author, reply: Callable[[EpochIds | Failure], None], force: bool = False
    ) -> None:
        """Swap the live epoch with the previous one. Unless `undo_id` is 0, revert only that
        flush or deletion. Such a request is safe to repeat."""


def describe_undo(versions: KeptVersions, number: int, names: list[bytes]) -> UndoDocument:
    """Describe the `Undo` with this id, as far as it concerns the buckets and wildcards `names`."""
    undo = (versions.epochs.undos or {})[number]
    return UndoDocument(
        id=number,
        command=undo.by.command,
        user=undo.by.user,
        address=undo.by.address,
        at_ms=undo.at_ms,
        until_ms=min(versions.until_ms(name) or 0 for name in names),
        buckets=sorted(map(shown_name, without_implied(names)))[:NAMES_MAX],
        keys=undo.keys,
        flushed_again=any(versions.epochs.entry(name).flushed_again for name in names),
        size_bytes=undo.size_bytes,
    )


def undo_text(undo: UndoDocument) -> str:
    """For example, "FLUSHDB of shop* by user alice from 10.0.0.7:5123 at 2026-05-04T10:00:00Z"."""
    buckets = "" if "*" in undo.buckets else f" of {names_text(undo.buckets)}"
    user = f" by user {undo.user}" if undo.user else ""
    address = f" from {undo.address}" if undo.address else ""
    return f"{undo.command}{buckets}{user}{address} at {time_text(undo.at_ms)}"


def _may_read(account: Account, name: bytes) -> bool:
    return account.reads(name.removesuffix(b":") or b"*")


def list_loads(versions: KeptVersions, account: Account) -> list[str]:
    """Name the buckets that keep their keys from before a load or restore. Those stay until they are pruned."""
    entries = {ALL_BUCKETS: versions.epochs.shared, **versions.epochs.buckets}
    names = [name for name, entry in entries.items() if entry.previous is not None and versions.until_ms(name) is None]
    return sorted(shown_name(name) for name in names if _may_read(account, name))[:NAMES_MAX]


def list_undos(versions: KeptVersions, account: Account) -> list[UndoDocument]:
    """List what can be undone in the buckets that the user may read, newest first."""
    names_by_undo: dict[int, list[bytes]] = {}
    for name, entry in versions.entries().items() if versions.epochs.undos else ():
        if versions.until_ms(name) is not None:
            names_by_undo.setdefault(entry.undo, []).append(name)
    found = []
    for number, names in sorted(names_by_undo.items(), reverse=True):
        readable = [name for name in names if _may_read(account, name)]
        if readable and (document := describe_undo(versions, number, readable)).keys != 0:
            if readable != names:
                document = msgspec.structs.replace(document, keys=None, size_bytes=None)
            found.append(document if account.everything else msgspec.structs.replace(document, address=""))
    return found
