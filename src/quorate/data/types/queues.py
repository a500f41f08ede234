"""Uses lists, sets and sorted sets as queues: pops elements, and requeues them if they cannot be delivered.

A list element returns to its old place. A member of a sorted set returns with its score, unless it was added again. If
the pop emptied the key, the key gets its expiry back.

Requeuing is not idempotent, because another client may pop the element between two attempts. So after an unknown
outcome it is retried only while the keys are unchanged. In an always-writable bucket it is not retried at all, since
the store completes the write.
"""

from collections.abc import Callable, Sequence
from itertools import chain, compress
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.limits import FAN_OUT_REQUESTS_MAX, REQUEUE_MS_MAX
from quorate.data import slices
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import WatchedKeyChanged, atomically, atomically_if_possible
from quorate.data.ttls import BUCKET
from quorate.data.types import elements, expiry, lists, sets, sorted_sets
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Context
from quorate.storage.element_types import Element, Elements
from quorate.values.collections.open_value import OpenValue
from quorate.values.elements.changes import ASSIGN, IF_ABSENT, REMOVE, Change
from quorate.values.elements.elements import EXPIRY, LIST, SET, SORTED_SET, encode_score, value_of
from quorate.values.requests import ChangeElements

_REQUEUE_RETRY_MS: Final = 200
_RESTORED_PER_STEP: Final = 32


class Popped(NamedTuple):
    """The elements that a pop has removed, with all that is needed to requeue them."""

    key: Key
    kind: bytes
    last: bool
    """True if the pop took from the right end of a list, or the highest scores of a sorted set."""
    expiry_ms: int
    """The key's own expiry before the pop."""
    values: Sequence[bytes] = ()
    """The popped members of a set, or the elements of a list from the end inwards."""
    places: Sequence[bytes] = ()
    """The stored names of a list's popped elements, which give their positions."""
    entries: Sequence[tuple[float, bytes]] = ()
    """The popped scores and members of a sorted set, from the end inwards."""
    time: int = 0
    """The hybrid logical time of the set or sorted set that the pop has read."""
    bucket_epoch: int | None = None
    """The bucket's epoch at the pop, so that nothing is requeued if the bucket has been deleted or replaced since. None
    skips that check."""

    async def requeue(self, session: Session) -> Failure | None:
        """Requeue the elements, with retries. Returns the failure if that did not succeed."""
        return await retry_undo(session, [self.key], self.restore)

    async def restore(self, session: Session) -> None:
        """Make one attempt to requeue the elements. In an always-writable bucket, this is a single write."""
        key = self.key
        if 0 < self.expiry_ms <= session.now_ms():
            return
        found = await session.get(key)
        if self.bucket_epoch not in (None, session.store.transactions().bucket_epoch(key[0])):
            return
        elements.check_type(found, self.kind)
        expiry_ms = BUCKET if found.found else self.expiry_ms
        if self.kind != LIST:
            await self._add_members_back(session, found, expiry_ms)
            return
        for at in reversed(range(len(self.values))):
            await lists.restore(session, key, self.places[at], self.values[at], left=not self.last)
            if at and not at % _RESTORED_PER_STEP:
                await session.pause()
        if expiry_ms != BUCKET:
            await expiry.change(session, key, expiry_ms)

    async def _add_members_back(self, session: Session, found: GetResult, expiry_ms: int) -> None:
        is_consensus_key = session.is_consensus_key(self.key)
        entries = (
            await self._entries_not_added_again(session) if self.entries and not is_consensus_key else self.entries
        )
        if not (entries or self.values):
            return
        members = chain(
            (Change(ASSIGN, SET + one, None) for one in self.values),
            (Change(ASSIGN, SORTED_SET + one, encode_score(score), IF_ABSENT) for score, one in entries),
            [] if expiry_ms == BUCKET else [Change(ASSIGN, EXPIRY, expiry_ms)],
        )
        request = ChangeElements(*self.key, tuple(await slices.collect_in_steps(session, members)))
        if not is_consensus_key:
            # If the key is absent, give the write at least the current time. With an earlier timestamp, the requeued
            # members could revive the key's previous, expired contents.
            time = found.context.time if found.found else max(found.context.time, session.now_ms() << LOGICAL_BITS)
            request = replace(
                request, context=Context({}, time), expiry_ms=max(0, found.own_expiry_ms), is_requeue=True
            )
        await session.put(request)

    async def _entries_not_added_again(self, session: Session) -> list[tuple[float, bytes]]:
        """Return the popped entries that no client has added again since. `IF_ABSENT` alone cannot filter them, because
        this node may not be a replica of the key."""

        def keep(part: list[tuple[tuple[float, bytes], Elements]]) -> list[tuple[float, bytes]]:
            return [
                entry
                for entry, found in part
                if all(element.time <= self.time for element in found) or value_of(found) == entry[0]
            ]

        members = await elements.look_up_members(session, self.key, SORTED_SET, [member for _, member in self.entries])
        return await slices.map_in_steps(session, list(zip(self.entries, members, strict=True)), keep)


class Moved(NamedTuple):
    """An element that has moved between two lists."""

    taken: Popped
    target: Key
    place: bytes
    """The element's stored name in the target list."""

    @property
    def value(self) -> bytes:
        return self.taken.values[0]

    async def requeue(self, session: Session) -> Failure | None:
        """Undo `move`, unless another client has taken the element from the target."""
        return await retry_undo(session, [self.taken.key, self.target], self._move_back)

    async def _move_back(self, session: Session) -> None:
        there = await elements.look(session, self.target, LIST, lambda members: members.named(self.place))
        if any(element.value == self.value for element in there):
            await elements.change(session, self.target, [Change(REMOVE, self.place)])
            await self.taken.restore(session)


class PopRequest(NamedTuple):
    """A request to pop from the first of `keys` that has elements. With a `target`, there is only one key, and the
    element moves to that target."""

    keys: list[Key]
    kind: bytes
    last: bool
    """True to pop from the right end of a list, or the highest scores of a sorted set."""
    count_max: int = 1
    target: Key | None = None
    to_last: bool = False
    """True to push onto the right end of `target`."""
    skips_other_types: bool = False
    """True once the client is blocked. A key of another type is then skipped instead of causing an error."""

    @property
    def all_keys(self) -> list[Key]:
        return self.keys if self.target is None else [*self.keys, self.target]

    async def run(self, session: Session, will_undo: bool = True) -> Popped | Moved | None:
        for at, key in enumerate(self.keys):
            if at and not at % FAN_OUT_REQUESTS_MAX:
                await session.pause()  # Let other requests run, because all these pops may finish without waiting.
            opened = session.open_value(key)
            if opened is not None and not opened.kind:
                continue  # Workers often poll several queues, most of them empty.
            if self.skips_other_types and not await holds_collection(session, key, self.kind):
                continue
            if self.target is not None:
                return await move(session, key, self.target, self.last, self.to_last)
            if taken := await take(session, key, self.kind, self.last, self.count_max, will_undo):
                return taken
        return None


async def holds_collection(session: Session, key: Key, kind: bytes) -> bool:
    """True if the key holds a collection of this kind. A blocked client ignores keys of other types."""
    if (opened := session.open_value(key)) is not None:
        return opened.kind == kind
    collection = (await session.get(key)).collection
    return collection is not None and collection.elements[0].name[:1] == kind


async def without_absent(session: Session, keys: Sequence[Key]) -> list[Key]:
    """Read `keys` side by side, and drop those that are absent. If a read fails, the key's pop reports that."""

    async def may_exist(key: Key) -> bool:
        reader = session.fork()
        reader.adjust(reads_internally=True)
        found = await outcome_of(reader, reader.get_before_write(key))
        return isinstance(found, Failure) or found.found

    return list(compress(keys, await for_each(session, keys, may_exist)))


async def take(
    session: Session, key: Key, kind: bytes, last: bool, count: int, will_undo: bool = True
) -> Popped | None:
    """Pop up to `count` elements, or return None if there are none. A list's TTL is read only if `will_undo` is set,
    because only requeuing needs it."""

    async def body(inside: Session) -> Popped | None:
        before = inside.open_value(key)
        if kind == SET:
            members = await sets.pop(inside, key, count)
            return (
                _popped_without_members(inside, key, kind, last, before)._replace(values=members) if members else None
            )
        if kind != LIST:
            entries = await sorted_sets.pop(inside, key, count, last)
            return (
                _popped_without_members(inside, key, kind, last, before)._replace(entries=entries) if entries else None
            )
        expiry_ms = await _own_expiry_ms(inside, key) if will_undo else -1
        found, _ = await lists.read_end(inside, key, count, not last)
        if found:
            await elements.change(inside, key, [Change(REMOVE, element.name) for element in found])
        return _popped_from_list(key, last, found, expiry_ms) if found else None

    taken = await atomically_if_possible(session, [key], body)
    return None if taken is None else taken._replace(bucket_epoch=session.store.transactions().bucket_epoch(key[0]))


async def move(session: Session, source: Key, target: Key, from_last: bool, to_last: bool) -> Moved | None:
    """Move one element between two lists, and return what is needed to undo that. It must run in a transaction."""
    found, _ = await lists.read_end(session, source, 1, not from_last)
    if not found:
        return None
    taken = _popped_from_list(source, from_last, found, await _own_expiry_ms(session, source))
    await lists.move(session, source, target, not from_last, not to_last)
    pushed, _ = await lists.read_end(session, target, 1, not to_last)
    return Moved(taken, target, pushed[0].name)


async def _own_expiry_ms(session: Session, key: Key) -> int:
    return (session.open_value(key) or await session.get(key)).own_expiry_ms


def _popped_without_members(session: Session, key: Key, kind: bytes, last: bool, before: OpenValue | None) -> Popped:
    """Build a `Popped` without members yet, from the key's expiry and time as the pop read them."""
    if before is not None:
        return Popped(key, kind, last, before.own_expiry_ms, time=before.time)
    found = session.read_before_write
    assert found is not None
    return Popped(key, kind, last, found.own_expiry_ms, time=found.context.time)


def _popped_from_list(key: Key, last: bool, found: Sequence[Element], expiry_ms: int) -> Popped:
    values = [cast(bytes, element.value) for element in found]
    return Popped(key, LIST, last, expiry_ms, values, [element.name for element in found])


async def retry_undo(session: Session, keys: list[Key], undo: Callable[[Session], Operation[None]]) -> Failure | None:
    """Run `undo` until it succeeds, or return its last failure. Retries continue for `REQUEUE_MS_MAX`, and after that
    for as long as `session.settings.keeps_resolving` returns True."""
    clock, is_consensus_key = session.database.clock, session.is_consensus_key(keys[0])
    ends_ms = clock.monotonic_ms() + REQUEUE_MS_MAX
    seen: dict[Key, Context] = {}
    unknown: Failure | None = None

    async def body(inside: Session) -> None:
        assert inside.workspace is not None, "this is the body of a transaction"
        seen.update({key: inside.workspace.reads[key].context for key in keys})
        inside.workspace.is_requeue = True
        await undo(inside)

    while True:
        # After an unknown outcome, expect the same versions again, so that at most one of the two writes is applied.
        attempt = (
            atomically(session, keys, body, dict(seen) if unknown else None) if is_consensus_key else undo(session)
        )
        try:
            failure = await outcome_of(session, attempt)
        except WatchedKeyChanged:
            return unknown
        if failure is None or (failure.kind in ("caller", "wrong type") and not _is_read_only(session, keys)):
            return failure
        if failure.kind == "unknown" and not is_consensus_key:
            return failure
        if clock.monotonic_ms() >= ends_ms and not session.settings.keeps_resolving():
            return failure
        unknown = failure if failure.kind == "unknown" else unknown
        await session.pause(_REQUEUE_RETRY_MS)


def _is_read_only(session: Session, keys: list[Key]) -> bool:
    """True if a key's bucket is read-only. Requeuing then waits, because the bucket may become writable again."""
    return any(session.store.bucket_properties(bucket).read_only for bucket, _ in keys)
