"""KV.SNAPSHOT, with which `quorate export` reads a `conflicts=none` bucket without splitting a transaction.

    KV.SNAPSHOT bucket OPEN                -> id; 0: the bucket's kind has no snapshots
    KV.SNAPSHOT bucket READ id [cursor]    -> [cursor, [[key, [[value, content type, expiry] ...]] ...]]
    KV.SNAPSHOT bucket PART id key cursor  -> as KV.GETPART, for a key that READ gives without values
    KV.SNAPSHOT bucket CLOSE id

After their cursor, READ and PART take the option LIFETIMES of KV.GET.

Without snapshots, an export checks that no transaction has run meanwhile:

    KV.SNAPSHOT bucket TRACED              -> 0 if no transaction has written one of its keys together with another
    KV.SNAPSHOT bucket KEYS [cursor]       -> as KV.KEYS, with the deleted keys
"""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import cursor, integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import READ, Command
from quorate.api.resp.commands.native.parts import asks_for_lifetimes, encoded_part
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import KEY_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.data import snapshots
from quorate.data.session import Failed
from quorate.data.ttls import follows_bucket
from quorate.dynamo.versions.record import Sibling
from quorate.node.store import KeysRequest
from quorate.node.transactions.snapshots import Place, Snapshot

_USAGE: Final = (
    "KV.SNAPSHOT takes a bucket, and OPEN, READ id [cursor [LIFETIMES]], PART id key cursor [LIFETIMES], CLOSE id, "
    "TRACED or KEYS [cursor]"
)
_COUNTS: Final = {b"OPEN": (0,), b"READ": (1, 2, 3), b"PART": (3, 4), b"CLOSE": (1,), b"TRACED": (0,), b"KEYS": (0, 1)}
_ENDED: Final = Failure("unavailable", "this node has no such snapshot: it has ended, or the node has restarted")


async def kv_snapshot(call: Call, arguments: list[bytes]) -> bytes:
    bucket, action, rest = arguments[1], arguments[2].upper(), arguments[3:]
    check_bucket_name(bucket)
    if len(rest) not in _COUNTS.get(action, ()):
        raise CallerError(_USAGE)
    if action == b"KEYS":
        page = await call.keys(KeysRequest(bucket, b"", LIST_PAGE_KEYS_MAX, cursor(b"".join(rest)), deleted=True))
        return replies.encode([page.cursor, page.keys], call.resp3)
    service = call.connection.store.snapshots
    if action == b"TRACED":
        traced = await service.may_have_traces(bucket)
        return replies.encode(int(traced), call.resp3)
    if action == b"OPEN":
        opened = await service.open(bucket)
        if isinstance(opened, Failure):
            raise Failed(opened)
        return replies.encode(opened, call.resp3)
    number = integer(rest[0], "the snapshot's id", 1, COUNT_MAX)
    if (snapshot := service.find(bucket, number)) is None:
        raise Failed(_ENDED)
    if action == b"CLOSE":
        service.close(bucket, number)
        return replies.bulk(b"OK")
    if action == b"PART":
        check_key(rest[1])
        lifetimes = asks_for_lifetimes(rest, 3)
        return encoded_part(await snapshots.part(call, snapshot, (bucket, rest[1]), rest[2]), lifetimes, call.resp3)
    return await _read(call, snapshot, bucket, b"".join(rest[1:2]), asks_for_lifetimes(rest, 2))


async def _read(call: Call, snapshot: Snapshot, bucket: bytes, start: bytes, lifetimes: bool) -> bytes:
    if len(start) == 1 or len(start) > KEY_BYTES_MAX + 3:
        raise CallerError("the cursor is not from an earlier page. Start again without it")
    found, reached = await snapshots.rows(call, snapshot, bucket, (int.from_bytes(start[:2], "big"), start[2:]))
    rows = [[key, [_fields(one, lifetimes) for one in values]] for key, values in found]
    return replies.encode([_cursor(reached), rows], call.resp3)


def _fields(value: Sibling, lifetimes: bool) -> list[bytes | int]:
    fields: list[bytes | int] = [value.value, value.content_type.encode(), value.expiry_ms]
    return [*fields, int(follows_bucket(value))] if lifetimes else fields


def _cursor(place: Place | None) -> bytes:
    return b"" if place is None else place[0].to_bytes(2, "big") + place[1]


COMMANDS = [
    Command("kv.snapshot", handler_of(kv_snapshot), 3, 7, "Read a bucket with whole transactions", READ, group="kv")
]
