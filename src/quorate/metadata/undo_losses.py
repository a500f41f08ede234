"""Records the deleted keys that `undo` has not kept for its full time, so that a rollback can name them."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec.structs import replace

from quorate.base.keyspace import ALL_BUCKETS
from quorate.metadata.bucket_epochs import (
    LOSS_NAMES_MAX,
    LOSSES_MAX,
    BucketEpochs,
    Loss,
    LossReason,
    Undo,
    is_wildcard,
    names_matching,
)

RECENT_LOSSES_MAX: Final = 8
LARGE_LOSSES_MAX: Final = 8
_REASONS: Final[dict[LossReason, str]] = {
    "smaller": "a larger, earlier change that covered the same buckets was kept instead",
    "replaced": "a later flush or deletion took their place",
    "limit": "too many larger deletions were kept",
    "space": "a disk was short of space",
    "outage": "too many nodes were down",
    "pruned": "they were pruned",
    "load": "a load or restore took their place",
}


def shown_name(name: bytes) -> str:
    return "*" if name == ALL_BUCKETS else name.removesuffix(b":").decode(errors="replace")


def without_implied(names: Sequence[bytes]) -> list[bytes]:
    """Sort the names, and leave out the buckets that a wildcard among them covers."""
    return sorted(set(names) - set(names_matching(names, [name for name in names if not is_wildcard(name)])))


def new_loss(number: int, undo: Undo, names: Sequence[bytes], reason: LossReason, undo_s: int) -> Loss:
    return Loss(number, undo, tuple(without_implied(names)[:LOSS_NAMES_MAX]), reason, undo.at_ms + 1000 * undo_s)


def with_losses(epochs: BucketEpochs, added: Sequence[Loss]) -> BucketEpochs:
    """Keep the latest, the largest, and those that let a bucket flush by key (`KeptVersions.may_flush_by_key`)."""
    if not added:
        return epochs
    passed_ms = max(one.undo.at_ms for one in added)
    losses = [*(one for one in epochs.losses or () if one.until_ms > passed_ms), *added]
    in_use = {entry.live for entry in (epochs.shared, *epochs.buckets.values()) if entry.flushed_again}
    kept = {*losses[-RECENT_LOSSES_MAX:], *sorted(losses, key=lambda one: one.undo.weight)[-LARGE_LOSSES_MAX:]}
    return replace(epochs, losses=[one for one in losses if one in kept or one.id in in_use][-LOSSES_MAX:])


def losses_in(epochs: BucketEpochs, names: Sequence[bytes]) -> list[Loss]:
    """The losses that concern these buckets and wildcards, largest first."""
    found = [
        one
        for one in epochs.losses or ()
        if set(names) & set(one.buckets) or names_matching(names, one.buckets) or names_matching(one.buckets, names)
    ]
    return sorted(found, key=lambda one: one.undo.weight, reverse=True)


def time_text(unix_ms: int) -> str:
    return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def change_text(undo: Undo, names: Iterable[bytes]) -> str:
    """For example, "the FLUSHDB of redis-db-1 at 2026-05-04T10:00:00Z"."""
    shown = list(map(shown_name, without_implied(list(names))[:LOSS_NAMES_MAX]))
    where = "" if "*" in shown else f" of {', '.join(shown)}"
    return f"the {undo.by.command}{where} at {time_text(undo.at_ms)}"


def loss_text(loss: Loss) -> str:
    undo = loss.undo
    size = "" if undo.size_bytes is None else f" ({undo.keys:,} key{'s' * (undo.keys != 1)}, {undo.size_bytes:,} bytes)"
    return f"the keys from {change_text(undo, loss.buckets)}{size} cannot return, because {_REASONS[loss.reason]}"
