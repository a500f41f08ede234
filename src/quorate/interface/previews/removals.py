"""Describes what a flush or deletion would remove, and how much of that a rollback could bring back."""

from collections.abc import Collection, Iterator

from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import duration_text, keys_text, names_text, size_text
from quorate.interface.previews.stakes import Stake
from quorate.interface.undo import RemovalForecast
from quorate.metadata.undo import KeyCounts
from quorate.metadata.undo_losses import change_text, shown_name, without_implied


def removal_stakes(forecast: RemovalForecast) -> Iterator[Stake]:
    versions, after, counts = forecast
    before, live = versions.epochs, counts.live
    emptied = [name for name in _names_in(live, forecast) if after.entry(name).live != before.entry(name).live]
    # Another flush, load or rollback may have put as many other keys in their place.
    changed = max((before.entry(name).changed for name in emptied), default=0)
    if emptied:
        yield _stake("This deletes {}", live, emptied, changed)
    else:
        yield Stake("There are no keys to delete", is_loss=False)
    kept = {name for name in emptied if after.entry(name).previous == before.entry(name).live}
    if kept:
        period = duration_text(min(map(versions.undo_s, kept)))
        which = "this" if len(kept) == len(emptied) else "the rest"
        yield Stake(f"For {period}, an admin can undo {which}", is_loss=False)
    if names := [name for name in emptied if not versions.undo_s(name)]:
        yield _stake("With undo=0, this cannot be undone for {}", live, names)
    if names := [name for name in emptied if name not in kept and versions.undo_s(name)]:
        yield _stake("A larger, earlier version is kept instead, so this cannot be undone for {}", live, names)
    yield from _discarded_versions(forecast)
    if any(entry.staged is not None and after.entry(name).staged is None for name, entry in before.buckets.items()):
        yield Stake("This cancels the load or restore that is in progress")


def _discarded_versions(forecast: RemovalForecast) -> Iterator[Stake]:
    before, previous = forecast.versions.epochs, forecast.counts.previous
    names_by_undo: dict[int, list[bytes]] = {}
    for name in _names_in(previous, forecast):
        entry = before.entry(name)
        if entry.previous is not None and entry.previous not in forecast.after.entry(name).kept():
            names_by_undo.setdefault(entry.undo, []).append(name)
    undos = forecast.versions.undos()
    for number, names in names_by_undo.items():
        change = change_text(undos[number], [ALL_BUCKETS]) if number in undos else "the last load or restore"
        yield _stake(f"This discards what is kept from before {change}: {{}}", previous, names)


def _names_in(counts: KeyCounts, forecast: RemovalForecast) -> list[bytes]:
    """The buckets that have keys. If not all were counted, also the buckets and wildcards that may have some."""
    names = [name for name, keys in counts.by_bucket.items() if keys]
    return names if counts.is_complete else list(forecast.versions.entries([*names, *forecast.after.buckets]))


def _stake(sentence: str, counts: KeyCounts, names: Collection[bytes], cause: object = None) -> Stake:
    keys = sum(counts.by_bucket.get(name, 0) for name in names)
    size = f" ({size_text(sum(counts.bytes_by_bucket.get(name, 0) for name in names))})" if keys else ""
    amount = f"{keys_text(keys, counts.is_complete)}{size} in {_names_text(names)}"
    return Stake(sentence.format(amount), (sentence, counts.is_complete, cause), keys)


def _names_text(names: Collection[bytes]) -> str:
    shown = list(map(shown_name, without_implied(list(names))))
    return "any bucket" if ALL_BUCKETS in names else f"bucket{'s' * (len(shown) > 1)} {names_text(shown)}"
