"""The ring lists each restore of whole buckets until it is finished or aborted, whatever happens to its command.

    start    its *loading* buckets begin to refuse clients, who would find keys missing and build on that
    stage    unless it merges, its buckets get a staged epoch, which the command fills
    finish   the staged epochs become live, and the buckets serve again
    abort    the staged epochs are dropped, and the buckets serve the keys that they have

Each step is one ring change. A new restore of the same buckets supersedes an unfinished one, whose records are then
refused. So two backups never mix, and running the command again is always safe.

Rejected alternatives:
- A lease that the command renews. It ends when the command dies, and a node forgets it when it restarts.
- Loading into the live epoch. An abort would have to delete keys, and expiry and eviction would act on half a bucket.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError, Failure
from quorate.base.keyspace import ALL_BUCKETS, bucket_epoch_of, bucket_name
from quorate.metadata.bucket_epochs import RESTORES_MAX, BucketEpochs, Restore
from quorate.metadata.users import covers

RESTORING: Final = Failure(
    "unavailable",
    "a restore of this data is unfinished. `quorate status` shows how to finish or abort it",
    code=Code.RESTORING,
)
RESTORE_ENDED_ERROR: Final = "the restore was aborted, or another restore of the same buckets has started"


class LoadingBuckets:
    """The buckets that refuse clients in one version of the ring."""

    def __init__(self, epochs: BucketEpochs) -> None:
        self._epochs = epochs
        self._names = dict.fromkeys([name for restore in unfinished(epochs).values() for name in restore.loading])

    def refuses(self, bucket: bytes) -> bool:
        """`bucket` may end in an epoch. A staged one stays open, for the restore itself."""
        name = bucket_name(bucket)
        is_loading = name in self._names or ALL_BUCKETS in self._names
        return is_loading and bucket_epoch_of(bucket) != self._epochs.entry(name).staged

    def refuses_listing(self, bucket: bytes, among: Sequence[bytes], hidden: Collection[bytes]) -> bool:
        """The arguments are those of `interface.store.KeysRequest`."""
        if bucket != ALL_BUCKETS or ALL_BUCKETS in self._names:
            return self.refuses(bucket)
        listed = [name for name in self._names if name not in hidden]
        return any(covers(pattern, name) for pattern in among or [b"*"] for name in listed)


def unfinished(epochs: BucketEpochs) -> Mapping[int, Restore]:
    return epochs.restores or {}


def restores_into(epochs: BucketEpochs, buckets: Collection[bytes]) -> dict[int, Restore]:
    """The unfinished restores that write to any of `buckets`, by id."""
    return {
        number: restore
        for number, restore in unfinished(epochs).items()
        if ALL_BUCKETS in buckets or any(name == ALL_BUCKETS or name in buckets for name in restore.buckets)
    }


def describe_remedies(number: int, restore: Restore) -> str:
    return f"To finish it, run `{restore.command}`. To abort it, run `{abort_command(number)}`"


def abort_command(number: int) -> str:
    return f"quorate restore --abort {number}"


def with_restore_started(epochs: BucketEpochs, restore: Restore, version: int) -> BucketEpochs:
    """Add `restore` with the id `version`. Raises `CallerError` if it overlaps another without superseding it."""
    loading = dict.fromkeys(restore.loading)
    for number, earlier in restores_into(epochs, set(restore.buckets)).items():
        if set(earlier.buckets) != set(restore.buckets):
            raise CallerError(
                f"nothing was restored: restore {number} of some of these buckets is unfinished. "
                + describe_remedies(number, earlier)
            )
        epochs = with_restore_aborted(epochs, number, version)
        if restore.mode == "replace":  # What a merge has left is incomplete until the swap.
            loading |= dict.fromkeys(earlier.loading)
    if len(unfinished(epochs)) >= RESTORES_MAX:
        raise CallerError(f"{RESTORES_MAX} restores are unfinished, which is the limit. `quorate status` lists them")
    return _with_restore(epochs, version, replace(restore, loading=tuple(loading), staged=0), version)


def with_restore_staged(epochs: BucketEpochs, number: int, version: int) -> BucketEpochs:
    restore = find_restore(epochs, number)
    return _with_restore(
        epochs.with_staged(restore.buckets, version), number, replace(restore, staged=version), version
    )


def with_restore_finished(epochs: BucketEpochs, number: int, version: int) -> BucketEpochs:
    restore = find_restore(epochs, number)
    staged = dict.fromkeys(restore.buckets, restore.staged)
    if restore.mode == "replace":
        epochs = epochs.swapped_in(staged, version)
    elif restore.mode == "load":
        epochs = epochs.filled(staged, version)
    return _with_restore(epochs, number, None, version)


def with_restore_aborted(epochs: BucketEpochs, number: int, version: int) -> BucketEpochs:
    restore = find_restore(epochs, number)
    return _with_restore(epochs.without_staged(restore.buckets, restore.staged, version), number, None, version)


def find_restore(epochs: BucketEpochs, number: int) -> Restore:
    """Raises `CallerError` if the restore has ended."""
    if (restore := unfinished(epochs).get(number)) is None:
        raise CallerError(RESTORE_ENDED_ERROR)
    return restore


def check_loading_unchanged(before: BucketEpochs, after: BucketEpochs) -> None:
    """Raise `CodedError` if anything but their own restore flushes, deletes, loads or rolls back loading buckets."""
    for number, restore in unfinished(before).items():
        names: Iterable[bytes] = restore.loading
        if ALL_BUCKETS in restore.loading:
            names = [ALL_BUCKETS, *before.buckets, *after.buckets]
        if unfinished(after).get(number) == restore and any(_ids(before, one) != _ids(after, one) for one in names):
            raise CodedError(RESTORING.message, Code.RESTORING)


def _ids(epochs: BucketEpochs, name: bytes) -> tuple[int, int | None]:
    entry = epochs.entry(name)
    return entry.live, entry.staged


def _with_restore(epochs: BucketEpochs, number: int, restore: Restore | None, version: int) -> BucketEpochs:
    restores = {other: one for other, one in unfinished(epochs).items() if other != number}
    if restore is not None:
        restores[number] = restore
    return replace(epochs, restores=restores or UNSET, changed=version)
