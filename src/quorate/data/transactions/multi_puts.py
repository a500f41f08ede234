"""Overwrites or reads several always-writable keys together (`values.versions.shared_times`).

This is no transaction. Racing writers agree on a winner, and a reader of several keys waits for a writer whose first
values it has found. But separate reads can see a part of a multi-put, and its node may fail halfway.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.admission.fan_out_window import FanOutWindow
from quorate.base.failure import Failure
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.data import slices
from quorate.data.fan_out import for_each, get_each, new_window, read_each
from quorate.data.keys import Key, is_same_version
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Session, size_of, stop_if_abandoned
from quorate.dynamo.requests import GetReply, GetRequest, GetResult
from quorate.dynamo.versions.record import Context
from quorate.interface.multi_puts import hash_of
from quorate.values.plain.results import get_result
from quorate.values.request_parts import value_bytes_of
from quorate.values.requests import DataWrite, PutRequest
from quorate.values.versions.shared_times import COUNTS_AS_READ, origin_of, shared_time_in

_READ_MS_MAX: Final = 3 * REQUEST_TIMEOUT_DEFAULT_MS
"""How long a read of several keys tries to find them in one state."""
_KEEP_CHANGING: Final = Failure(
    "overloaded",
    "not done: other clients keep changing these keys. Try again, or read them separately, in a pipeline without MULTI",
    [],
    10,
)
_ABSENT: Final = get_result(None, 0, 0)

_Version = tuple[Context, bool]
"""What a read has found, and whether the key existed."""


async def overwrite(session: Session, writes: Sequence[DataWrite]) -> list[bool]:
    """Run unconditional puts or `DELETE`s of distinct keys. Returns whether each key existed before."""
    keys = [(write.bucket, write.key) for write in writes]
    for bucket in dict(keys):
        require(session.account, Need.WRITE, bucket)
    window = new_window(session)  # The puts begin with the size that the reads have reached.
    versions = await _read_versions(session, keys, window)
    multi_puts = session.database.store.multi_puts
    shared_time = multi_puts.begin(keys, [context.time for context, _ in versions])

    async def put(place: int) -> bool:
        write = writes[place]
        context, existed = versions[place]
        window.add_bytes(value_bytes_of(write))
        session.hold(-value_bytes_of(write))  # The put accounts for the value's memory from here on.
        if context.time >= shared_time:
            # The key has a timestamp from a wrong clock. A multi-put would yield to that, so use an ordinary write.
            return (await session.put(write)).outcomes == (1,)
        if type(write) is not PutRequest:
            write = PutRequest(write.bucket, write.key, delete=True)
        read_clock = context.clock if write.delete else None
        result = await session.put(replace(write, shared_time=shared_time, read_clock=read_clock))
        # Racing deletes may all have read the key. Only the coordinator can tell which of them has removed it.
        return existed if result.outcomes in ((), (COUNTS_AS_READ,)) else result.outcomes == (1,)

    try:
        return await for_each(session, range(len(writes)), put, window)
    finally:
        multi_puts.end(shared_time)


async def _read_versions(session: Session, keys: list[Key], window: FanOutWindow) -> list[_Version]:
    """Read the keys' versions. If too few replicas answer, any one will do, or none, because the write must go on."""
    store = session.store
    r_by_bucket = {bucket: store.bucket_properties(bucket).r_before_write for bucket in dict(keys)}

    async def read(key: Key) -> GetResult:
        request = GetRequest(*key, r_by_bucket[key[0]], session.left_ms(), True)
        found: GetResult | Failure = await steps.Wait(partial(store.get, request))
        if isinstance(found, Failure) and found.kind == "overloaded":
            found = await session.retry(store.get, request, found)
        if isinstance(found, Failure) and found.kind == "overloaded":
            raise Failed(found)
        if isinstance(found, Failure):
            found = await steps.Wait(partial(store.get, replace(request, r=1)))
        return found if isinstance(found, GetResult) else _ABSENT

    return await read_each(session, keys, read, lambda _, found: (found.context, found.found), window)


async def read_whole(session: Session, keys: Sequence[Key], take: Callable[[Key, GetResult], None]) -> None:
    """Read distinct keys, and show each multi-put in all of them or in none. A key's last call of `take` counts."""
    multi_puts = session.database.store.multi_puts
    ended_before = multi_puts.ended_before()
    time_by_key: dict[Key, int] = {}

    def note(key: Key, found: GetResult) -> None:
        # A value can still be shown beside the tombstone of a later multi-put, until that has replaced it.
        shown = found.siblings[-1] if found.siblings else found.context
        time_by_key[key] = shared_time_in(shown.ended, shown.time)
        take(key, found)

    await get_each(session, keys, note)
    clock = session.database.clock
    ends_ms = clock.monotonic_ms() + (session.left_ms() or _READ_MS_MAX)
    checked: set[int] = set()
    while True:
        oldest = min(time_by_key.values())
        unchecked = [
            time
            for time in dict.fromkeys(time_by_key.values())
            if time > oldest and time not in checked and time >= ended_before.get(origin_of(time), 0)
        ]
        if not unchecked:
            return
        stop_if_abandoned(session)
        if clock.monotonic_ms() > ends_ms:
            raise Failed(_KEEP_CHANGING)
        ended = await multi_puts.wait_for(unchecked)
        if not ended:
            await session.pause(_KEEP_CHANGING.retry_after_ms)
        checked.update(ended)
        again = await _keys_to_reread(session, time_by_key, ended)
        rereader = session.fork()
        rereader.adjust(reads_internally=True)
        await get_each(rereader, again, note)


async def _keys_to_reread(
    session: Session, time_by_key: dict[Key, int], ended: Mapping[int, Sequence[int] | None]
) -> list[Key]:
    """Return the keys of each `ended` multi-put of which the reader may have missed a part."""
    if None in ended.values():
        return list(time_by_key)
    if not any(ended.values()):
        return []
    key_by_hash: dict[int, Key] = {}
    await slices.convert_slices(
        session, list(time_by_key), lambda keys: key_by_hash.update({hash_of(key): key for key in keys})
    )
    again: dict[Key, None] = {}
    for time, hashes in ended.items():
        shared = [key_by_hash[one] for one in hashes or () if one in key_by_hash]
        if any(time_by_key[key] < time for key in shared):
            again.update(dict.fromkeys(shared))  # Read them all, because a newer multi-put may have replaced some.
    return list(again)


class Snapshot:
    """The values of some keys at one moment. Commands read them through it (`interface.local_reads.Reader`)."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.found: dict[Key, GetResult] = {}
        self._held_bytes = 0

    def take(self, key: Key, found: GetResult) -> None:
        more_bytes = size_of(found) - (size_of(self.found[key]) if key in self.found else 0)
        self.found[key] = found
        self._held_bytes += more_bytes
        self._session.hold(more_bytes)
        self._session.database.check_transaction_bytes(self._held_bytes, "reads")

    def release(self) -> None:
        self._session.hold(-self._held_bytes)

    def get(self, request: GetRequest, reply: GetReply) -> None:
        reply(self.found[request.bucket, request.key])


async def read_snapshot(session: Session, keys: Sequence[Key]) -> Snapshot:
    """Read distinct keys, again and again, until a pass is known to show them as of one moment."""
    clock = session.database.clock
    ends_ms = clock.monotonic_ms() + _READ_MS_MAX
    snapshot = Snapshot(session)
    await read_whole(session, keys, snapshot.take)
    rereader = session.fork()
    rereader.adjust(reads_internally=True)
    changed = list(keys)
    while not _ends_with_multi_put(snapshot.found, changed):
        if clock.monotonic_ms() > ends_ms:
            raise Failed(_KEEP_CHANGING)
        await session.pause()
        later = Snapshot(session)
        await read_whole(rereader, keys, later.take)
        changed_before = changed
        changed = [key for key in keys if not _is_unchanged(snapshot.found[key], later.found[key])]
        # If only one key changed before and after a pass, that pass is as of the moment at which it read that key.
        if not changed or (len(changed) == 1 and changed == changed_before):
            later.release()
            break
        snapshot.release()
        snapshot = later
    return snapshot


def _is_unchanged(one: GetResult, other: GetResult) -> bool:
    return is_same_version(one.context, other.context) and one.found == other.found


def _ends_with_multi_put(found: dict[Key, GetResult], changed: list[Key]) -> bool:
    """True if one multi-put has written all `changed` keys last, and the other keys are older. They are then as it left
    them."""
    latest = max([one.context.time for one in found.values()])
    return all(found[key].context.time == latest == _shared_time_of(found[key].context) for key in changed)


def _shared_time_of(context: Context) -> int:
    return shared_time_in(context.ended, context.time)
