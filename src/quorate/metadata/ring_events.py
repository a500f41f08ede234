"""Describes the difference between two rings in an operator's words, for the log and the dashboard's events."""

from collections.abc import Iterator, Mapping
from itertools import chain, islice
from typing import Final

from msgspec.structs import asdict

from quorate.base.byte_sizes import REDIS_UNITS, format_size
from quorate.base.plain_text import printable
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.metadata.bucket_epochs import EpochEntry, is_wildcard
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.restores import unfinished
from quorate.metadata.vote_changes import majority_change

EVENTS_PER_RING_MAX: Final = 8
NEW_VERSION_MESSAGE: Final = "now using ring version %d"
"""Logged for every ring, and left out of the dashboard's events."""


def ring_events(before: ClusterMetadata, after: ClusterMetadata) -> list[str]:
    """Return lines such as "bucket carts deleted". Bookkeeping, such as a plan's next stage, gives none."""
    kinds = (
        _member_events,
        _cluster_events,
        _content_events,
        _restore_events,
        _property_events,
        _user_events,
        _index_events,
    )
    events = list(islice(chain.from_iterable(kind(before, after) for kind in kinds), EVENTS_PER_RING_MAX + 1))
    if len(events) > EVENTS_PER_RING_MAX:
        events[-1] = f"ring version {after.ring.version} has further changes"
    return events


def _changed_names[K](before: Mapping[K, object], after: Mapping[K, object]) -> list[K]:
    return [] if before == after else [name for name in {**before, **after} if before.get(name) != after.get(name)]


def _member_states(metadata: ClusterMetadata) -> dict[str, str]:
    states = {one.name: "a member" for one in metadata.ring.members}
    plan = metadata.ring.transition
    if plan is not None:
        for side, state in ((plan.before, "joining"), (plan.after, "leaving")):
            numbers = {one.number for one in side.members}
            states |= {one.name: state for one in metadata.ring.members if one.number not in numbers}
    return states


def _member_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    states = _member_states(after)
    for name in _changed_names(_member_states(before), states):
        yield f"node {name} is {states.get(name, 'no longer in the cluster')}"
    old = {one.number: one for one in before.ring.members}
    for one in after.ring.members:
        if old.get(one.number, one) != one:
            fields = _changed_names(asdict(old[one.number]), asdict(one))
            yield f"node {one.name} changed its {', '.join(fields)}"


def _cluster_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    if before.level != after.level:
        yield f"feature level raised to {after.level}"
        if change := majority_change(before):
            yield change
    if before.secrets and after.secrets and before.secrets != after.secrets:
        yield f"rotation of the cluster secret {'in progress' if len(after.secrets) > 1 else 'finished'}"
    settings = _redis_settings(after)
    for name in _changed_names(_redis_settings(before), settings):
        yield f"{name} set to {settings[name]}"


def _redis_settings(metadata: ClusterMetadata) -> dict[str, str]:
    redis = metadata.redis
    return {
        "as_redis": str(redis.as_redis).lower(),
        "notify-keyspace-events": f"'{redis.shown_events}'",
        "maxmemory": format_size(redis.maxmemory, REDIS_UNITS) if redis.maxmemory else "unlimited",
        "maxmemory-policy": redis.policy,
    }


def _content_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    old = before.bucket_epochs
    new = after.bucket_epochs
    if old.changed == new.changed:
        return
    shared = _epoch_event(old.shared, new.shared)
    if shared:
        is_partial = any(not _epoch_event(old.entry(name), entry) for name, entry in new.buckets.items())
        yield f"{'buckets' if is_partial else 'all buckets'} {shared}{', with exceptions' if is_partial else ''}"
    for name, entry in new.buckets.items():
        if entry.changed > old.changed and (event := _epoch_event(old.entry(name), entry)) not in ("", shared):
            yield (
                f"buckets {printable(name[:-1])} {event}" if is_wildcard(name) else f"bucket {printable(name)} {event}"
            )


def _epoch_event(old: EpochEntry, new: EpochEntry) -> str:
    if new.live != old.live:
        if new.live == old.previous:
            return "rolled back"
        is_swap = (new.previous == old.live and not new.undo) or new.live == old.staged
        return "replaced by a load or restore" if is_swap else "deleted"
    if new.staged != old.staged:
        return "no longer being loaded" if new.staged is None else "being loaded"
    return "pruned" if new.previous != old.previous else ""


def _restore_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    old = unfinished(before.bucket_epochs)
    new = unfinished(after.bucket_epochs)
    for number in sorted(old.keys() ^ new.keys()):
        yield f"restore {number} {'started' if number in new else 'ended'}"


def _property_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    for name in [DEFAULTS, *_changed_names(before.buckets.buckets, after.buckets.buckets)]:
        settings = asdict(after.buckets.settings(name))
        fields = _changed_names(asdict(before.buckets.settings(name)), settings)
        if fields:
            subject = "bucket defaults" if name == DEFAULTS else f"bucket {printable(name)}"
            yield f"{subject} set to {' '.join(_property_text(one, settings[one]) for one in fields)}"


def _property_text(name: str, value: object) -> str:
    if name == "max_size" and isinstance(value, int) and value:
        value = format_size(value)
    elif isinstance(value, bool):
        value = str(value).lower()
    return f"{name}={'default' if value is None else value}"


def _user_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    for name in _changed_names(before.users, after.users):
        yield f"user {name} {'deleted' if name not in after.users else 'changed' if name in before.users else 'added'}"


def _index_events(before: ClusterMetadata, after: ClusterMetadata) -> Iterator[str]:
    for bucket in _changed_names(before.indexes, after.indexes):
        old = before.indexes.get(bucket, ())
        new = after.indexes.get(bucket, ())
        for index in (*old, *new):
            if (index in old) != (index in new):
                subject = "change feed" if index.is_feed else f"index {index.name}"
                yield f"{subject} of bucket {printable(bucket)} {'created' if index in new else 'dropped'}"
