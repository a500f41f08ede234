"""Consumer groups: each entry goes to one consumer of a group, and is pending until it is acknowledged.

Unless a function says otherwise, the caller has checked that the group exists.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from quorate.base.steps import Divided
from quorate.data import events
from quorate.data.types.streams.stored import (
    STEP_ENTRIES_MAX,
    UNKNOWN,
    VISITS_PER_STEP,
    Consumer,
    Entry,
    Group,
    Id,
    Pending,
    Stream,
    each,
)

_IDLE_UPDATE_INTERVAL_MS: Final = 1_000
"""A read or claim that takes no entry updates its consumer's idle time only this often, because that needs a write."""
_SCANNED_PER_CLAIM: Final = 10
"""XAUTOCLAIM examines at most this many pending entries for each one that it may claim."""


class GroupProgress:
    """Computes how many entries a group has read, and its lag. Deleted entries can make both unknown."""

    def __init__(self, stream: Stream) -> None:
        self._head = stream.head()
        self._length = stream.length()
        self.first = next(iter(stream.first_ids(1)), 0)

    def lag(self, group: Group) -> int | None:
        """Return how many entries the group has not read, or None if that is unknown."""
        if not self._length:
            return 0
        if group.last < self.first and not self._has_deletions_since(0):
            return self._length
        read = group.read if self._is_read_count_exact(group.read, group.last) else self._count_added_until(group.last)
        return None if read == UNKNOWN else self._head.added - read

    def advanced(self, group: Group, entry_id: Id) -> Group:
        """Return the group's state after it has read its next entry, `entry_id`."""
        # The count can simply be incremented only if it is exact, and no trim has removed entries that the group has
        # not read.
        counts = group.last >= self.first and self._is_read_count_exact(group.read, group.last)
        return Group(entry_id, group.read + 1 if counts else self._count_added_until(entry_id))

    def _has_deletions_since(self, since: Id) -> bool:
        return self._length > 0 and self._head.deleted_max >= max(self.first, since, 1)

    def _is_read_count_exact(self, read: int, since: Id) -> bool:
        return read != UNKNOWN and not self._has_deletions_since(since)

    def _count_added_until(self, entry_id: Id) -> int:
        head = self._head
        if not head.added or entry_id == head.last or (entry_id < head.last and not self._length):
            return head.added
        if entry_id > min(head.last, self.first) or self._has_deletions_since(0):
            return UNKNOWN
        return head.added - self._length + (entry_id == self.first)


class Delivery(NamedTuple):
    """The new entries that a consumer has received, with the group's state before and after."""

    entries: list[Entry]
    before: Group
    after: Group
    pending: Pending | None
    """The pending state of each of the entries. None if they need no acknowledgement (NOACK)."""


class ClaimOptions(NamedTuple):
    """The options of XCLAIM and XAUTOCLAIM, with which a consumer takes over pending entries."""

    consumer: bytes
    idle_ms_min: int
    counts: bool = True
    """True if the claim increments the delivery count."""
    force: bool = False
    """The option FORCE: also claim entries that are not pending."""
    idle_ms: int = 0
    delivered_ms: int | None = None
    """The delivery time to record. If it is set, it overrides `idle_ms`."""
    deliveries: int | None = None
    """If set, the delivery count to record."""
    last: Id = 0
    """The option LASTID: the group's last id is raised to this."""


def existing_group(stream: Stream, name: bytes) -> Group:
    group = stream.group(name)
    assert group is not None, "the caller has checked it"
    return group


def create(stream: Stream, name: bytes, group: Group) -> None:
    """Create or overwrite a group, and create the stream if it does not exist."""
    if not stream.exists:
        stream.set_head(stream.head())
    stream.set_group(name, group)


def destroy(stream: Stream, name: bytes) -> Divided[tuple[int, bool]]:
    """Do one step of deleting a group, which may be absent. Returns the number of groups deleted (0 or 1), and whether
    more steps must follow."""
    if stream.group(name) is None:
        return 0, False
    if (yield from _drop_pending(stream, name, None))[1]:
        return 0, True
    consumers = stream.consumers(name, STEP_ENTRIES_MAX)
    yield from each(consumers, lambda consumer: stream.set_consumer(name, consumer[0], None))
    if len(consumers) == STEP_ENTRIES_MAX:
        return 0, True
    stream.set_group(name, None)
    return 1, False


def create_consumer(stream: Stream, group: bytes, consumer: bytes) -> bool:
    is_new = stream.consumer(group, consumer) is None
    if is_new:
        stream.set_consumer(group, consumer, Consumer(stream.now_ms))
    return is_new


def delete_consumer(stream: Stream, group: bytes, consumer: bytes) -> Divided[tuple[int, bool]]:
    """Do one step of deleting a consumer. Returns the number of pending entries dropped, and whether more steps must
    follow."""
    dropped, more = yield from _drop_pending(stream, group, consumer)
    if not more and stream.consumer(group, consumer) is not None:
        stream.set_consumer(group, consumer, None)
    return dropped, more


def _drop_pending(stream: Stream, group: bytes, consumer: bytes | None) -> Divided[tuple[int, bool]]:
    found = islice(stream.each_pending(group, consumer), STEP_ENTRIES_MAX)
    count = len((yield from each(found, lambda one: stream.set_pending(group, one[0], None))))
    return count, count == STEP_ENTRIES_MAX


def note_seen(stream: Stream, group: bytes, name: bytes) -> None:
    """Create the consumer, or reset its idle time."""
    consumer = stream.consumer(group, name)
    if consumer is None:
        stream.effects.append(events.CONSUMER_CREATED)
    if consumer is None or stream.now_ms - consumer.seen_ms >= _IDLE_UPDATE_INTERVAL_MS:
        stream.set_consumer(group, name, Consumer(stream.now_ms, UNKNOWN if consumer is None else consumer.active_ms))


def _note_active(stream: Stream, group: bytes, name: bytes) -> None:
    if stream.consumer(group, name) is None:
        stream.effects.append(events.CONSUMER_CREATED)
    stream.set_consumer(group, name, Consumer(stream.now_ms, stream.now_ms))


def deliver(stream: Stream, name: bytes, consumer: bytes, count: int, acknowledged: bool) -> Divided[Delivery | None]:
    """Give a consumer up to `count` new entries. If `acknowledged` is set (NOACK), the entries do not become pending.

    A read that finds nothing writes nothing.
    """
    before = after = existing_group(stream, name)
    entries = yield from stream.entries_in_steps(before.last + 1, min(count, STEP_ENTRIES_MAX))
    if not entries:
        return None
    progress, pending = GroupProgress(stream), None if acknowledged else Pending(consumer, stream.now_ms, 1)
    for entry_id, _ in entries:
        after = progress.advanced(after, entry_id)
    if pending is not None:
        yield from each(entries, lambda entry: stream.set_pending(name, entry[0], pending))
    stream.set_group(name, after)
    _note_active(stream, name, consumer)
    return Delivery(entries, before, after, pending)


def undo_delivery(stream: Stream, name: bytes, delivery: Delivery) -> Divided[None]:
    """Undo `deliver`. This does nothing if the group has delivered further entries since, or no longer exists."""
    if stream.group(name) != delivery.after:
        return
    if all((yield from each(delivery.entries, lambda entry: stream.pending(name, entry[0]) == delivery.pending))):
        stream.set_group(name, delivery.before)
        yield from each(delivery.entries, lambda entry: stream.set_pending(name, entry[0], None))


def redeliver(
    stream: Stream, group: bytes, consumer: bytes, after: Id, count: int
) -> Divided[list[tuple[Id, list[bytes] | None]]]:
    """Deliver a consumer's own pending entries again. An entry that has been deleted has None as its fields."""

    def deliver_again(one: tuple[Id, Pending]) -> tuple[Id, list[bytes] | None]:
        entry_id, pending = one
        fields = stream.fields(entry_id)
        if fields is not None:
            stream.set_pending(group, entry_id, Pending(consumer, stream.now_ms, pending.deliveries + 1))
        return entry_id, fields

    own = stream.each_pending(group, consumer, after + 1)
    found = yield from each(islice(own, min(count, STEP_ENTRIES_MAX)), deliver_again)
    note_seen(stream, group, consumer)
    return found


def acknowledge(stream: Stream, group: bytes, ids: Sequence[Id]) -> Divided[int]:
    """Acknowledge entries, and return how many were pending. The group may be absent."""

    def remove(entry_id: Id) -> bool:
        is_pending = stream.pending(group, entry_id) is not None
        if is_pending:
            stream.set_pending(group, entry_id, None)
        return is_pending

    return sum((yield from each(ids, remove)))


def claim(stream: Stream, name: bytes, how: ClaimOptions, ids: Sequence[Id]) -> Divided[list[Entry]]:
    group = existing_group(stream, name)
    if how.last > group.last:
        stream.set_group(name, group._replace(last=how.last))
    note_seen(stream, name, how.consumer)
    claimed = yield from each(ids, lambda entry_id: (entry_id, _claim_one(stream, name, how, entry_id)))
    return [(entry_id, fields) for entry_id, fields in claimed if fields is not None]


def claim_idle(
    stream: Stream, group: bytes, how: ClaimOptions, first: Id, count: int
) -> Divided[tuple[Id, list[Entry], list[Id]]]:
    """Run XAUTOCLAIM. Returns the next cursor (0 at the end), the claimed entries, and the ids of deleted ones."""
    claimed: list[Entry] = []
    deleted: list[Id] = []
    count = min(count, STEP_ENTRIES_MAX)
    note_seen(stream, group, how.consumer)
    for scanned, (entry_id, _) in enumerate(stream.each_pending(group, None, first)):
        if scanned == _SCANNED_PER_CLAIM * count or len(claimed) + len(deleted) == count:
            return entry_id, claimed, deleted
        if scanned and not scanned % VISITS_PER_STEP:
            yield
        fields = _claim_one(stream, group, how, entry_id)
        if fields is not None:
            claimed.append((entry_id, fields))
        elif stream.pending(group, entry_id) is None:
            deleted.append(entry_id)
    return 0, claimed, deleted


def _claim_one(stream: Stream, group: bytes, how: ClaimOptions, entry_id: Id) -> list[bytes] | None:
    """Claim one entry, and return its fields, or None if it cannot be claimed. A deleted entry stops being pending."""
    pending, fields, now_ms = stream.pending(group, entry_id), stream.fields(entry_id), stream.now_ms
    if fields is None:
        if pending is not None:
            stream.set_pending(group, entry_id, None)
        return None
    if not (how.force if pending is None else idle_ms(stream, pending.delivered_ms) >= how.idle_ms_min):
        return None
    deliveries = (1 if pending is None else pending.deliveries) + how.counts
    delivered_ms = now_ms - how.idle_ms if how.delivered_ms is None else how.delivered_ms
    claimed = Pending(
        how.consumer,
        delivered_ms if 0 <= delivered_ms <= now_ms else now_ms,
        min(deliveries if how.deliveries is None else how.deliveries, (1 << 63) - 1),
    )
    stream.set_pending(group, entry_id, claimed)
    _note_active(stream, group, how.consumer)
    return fields


def idle_ms(stream: Stream, since_ms: int) -> int:
    """Return the time since `since_ms`. It is never negative, although another node's clock may be ahead."""
    return max(0, stream.now_ms - since_ms)
