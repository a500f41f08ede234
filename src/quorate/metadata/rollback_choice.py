"""Chooses the change that a rollback reverts. A rollback hides live keys, so each function refuses to guess."""

from typing import Final

from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import printable
from quorate.metadata.bucket_epochs import NOTHING_KEPT_ERROR, Undo, is_wildcard
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.metadata.undo import KeptVersions
from quorate.metadata.undo_losses import change_text, loss_text, losses_in, shown_name

_AMBIGUOUS_ERROR: Final = (
    "nothing was changed: name a bucket or an id from `quorate bucket list`, or run `quorate bucket rollback --latest`"
)
_LIST_ADVICE: Final = "`quorate bucket list` shows what can be undone"


def undo_to_roll_back(versions: KeptVersions, name: bytes, wanted: int = 0) -> int:
    """The id of the `Undo` that a rollback of `name` reverts, or 0 for a load. Raises `CallerError`.

    `ALL_BUCKETS` means the flush or restore that covered all buckets, or else the latest flush or rollback.
    """
    undos = versions.undos()
    entry = versions.epochs.entry(name)
    if wanted:
        if wanted not in undos or (name != ALL_BUCKETS and entry.undo != wanted):
            lost = (loss_text(one) for one in losses_in(versions.epochs, [name]) if one.id == wanted)
            reason = next(lost, "it was rolled back, replaced or pruned")
            raise CallerError(f"nothing is kept under the id {wanted}: {reason}. {_LIST_ADVICE}")
        return wanted
    if entry.previous is not None and entry.undo not in undos:
        later = [key for key, one in undos.items() if key > entry.changed and one.by.is_flush and one.keys != 0]
        if name == ALL_BUCKETS and later:
            raise CallerError(
                "nothing was changed: a rollback of all buckets could mean a flush, or the restore before it. "
                f"{_advice_for(versions, max(later))}. After that, a rollback of all buckets undoes the restore"
            )
        return 0
    number = entry.undo
    if name == ALL_BUCKETS and (not number or undos[number].by.command == "rollback" or undos[number].keys == 0):
        number = _latest_flush(versions)
    if not number:
        raise CallerError(f"{NOTHING_KEPT_ERROR}. {_why_nothing_is_kept(versions, name)}")
    if name == ALL_BUCKETS:
        _require_whole(number, undos[number])
        _require_no_other_flush_since(versions, number)
    return number


def latest_undo(versions: KeptVersions) -> int:
    """The id of the latest flush or deletion that has removed keys. Raises `CallerError` if it cannot be undone."""
    undos = versions.undos()
    number = max((key for key, one in undos.items() if one.keys != 0 or one.by.command == "rollback"), default=0)
    if obstacle := _later_change(versions, number):
        earlier = [key for key, one in undos.items() if one.keys != 0 and one.by.command != "rollback"]
        advice = _advice_for(versions, max(earlier)) if earlier else _LIST_ADVICE
        raise CallerError(f"nothing was changed: {obstacle}. {advice}")
    if not number:
        raise CallerError(f"{NOTHING_KEPT_ERROR}. {_why_nothing_is_kept(versions, ALL_BUCKETS)}")
    if undos[number].by.command == "rollback":
        raise CallerError(f"nothing was changed: the latest change is already a rollback. {_LIST_ADVICE}")
    _require_whole(number, undos[number])
    return number


def _later_change(versions: KeptVersions, number: int) -> str:
    """Describe a change after the ring version `number` that has no `Undo`, if there is one."""
    epochs = versions.epochs
    if later := [one for one in epochs.losses or () if one.id > number]:
        loss = max(later, key=lambda one: one.id)
        return _later_change(versions, loss.id) or loss_text(loss)
    if epochs.swapped > number:
        return "the latest change is a load or restore. To undo that, name its bucket, or roll back all buckets"
    for name, entry in versions.entries().items() if number else ():
        if entry.live > number and not versions.undo_s(name):
            return f"the latest flush or deletion, of '{shown_name(name)}', has kept no keys"
    return ""


def _advice_for(versions: KeptVersions, number: int) -> str:
    change = change_text(versions.undos()[number], versions.names_of(number))
    return f"To undo {change}, run `quorate bucket rollback --id {number}`"


def _require_whole(number: int, undo: Undo) -> None:
    if undo.is_partial:
        raise CallerError(
            "nothing was changed: the flush cannot be undone, because it deleted the always-writable buckets key "
            f"by key. To bring back only the others, run `quorate bucket rollback --id {number}`"
        )


def _require_no_other_flush_since(versions: KeptVersions, number: int) -> None:
    """Raise `CallerError` if the user may mean a later flush, unless that has only repeated this one."""
    undos = versions.undos()
    names = versions.names_of(number)
    later = [(key, one) for key, one in undos.items() if key > number]
    lost = {one.id: one for one in versions.epochs.losses or () if one.id > number}
    for key, undo in sorted([*later, *((one.id, one.undo) for one in lost.values())], key=lambda pair: -pair[0]):
        if not undo.by.is_flush or undo.keys == 0:
            continue
        has_same_buckets = all(versions.epochs.entry(name).live >= key for name in names)
        if not has_same_buckets or undo.by.command != undos[number].by.command:
            other = _advice_for(versions, key) if key in undos else f"Note that {loss_text(lost[key])}"
            raise CallerError(
                f"nothing was changed: a rollback of all buckets could mean two flushes. {other}. "
                f"{_advice_for(versions, number)}"
            )


def _latest_flush(versions: KeptVersions) -> int:
    """The id of the latest flush, or of its rollback, or 0. Raises `CallerError` if that would be a guess."""
    undos = versions.undos()
    flushes = [number for number, undo in undos.items() if not undo.by.is_deletion]
    latest = max(flushes, default=0)
    if latest and max(versions.epochs.swapped, *undos) > latest:
        raise CallerError(_AMBIGUOUS_ERROR)
    if not latest or undos[latest].by.command != "rollback":
        return latest
    name, *others = versions.names_of(latest)
    if others or is_wildcard(name):
        return latest
    # One bucket was rolled back. If it was part of a flush, continue with that flush's other buckets.
    flush = versions.epochs.entry(name).previous or 0
    if flush not in flushes:
        raise CallerError(_AMBIGUOUS_ERROR)
    return flush


def _why_nothing_is_kept(versions: KeptVersions, name: bytes) -> str:
    for meant in (BUCKET_PREFIX + name, b"redis-db-" + name):
        if versions.epochs.undo_of(meant) is not None:
            return f"Did you mean the bucket '{printable(meant)}'?"
    if name == ALL_BUCKETS and versions.epochs.keeps_several(name):
        return "No flush or restore has covered all buckets. Name a bucket from `quorate bucket list`"
    if not versions.undo_s(name):
        return "With undo=0, as in a cache that evicts, a flush or deletion cannot be undone. Restore a backup"
    if lost := losses_in(versions.epochs, [name]):
        return f"Restore a backup: {loss_text(max(lost, key=lambda one: one.id))}"
    return (
        f"Deleted keys are kept for undo={versions.undo_s(name)} seconds. The nodes log those that they drop earlier. "
        f"{_LIST_ADVICE}"
    )
