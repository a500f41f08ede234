"""The commands of `quorate export` and `quorate import`.

KV.GETPART and KV.PUTPART move large collections. KV.SNAPSHOT reads a `conflicts=none` bucket without splitting a
transaction:

    KV.SNAPSHOT bucket OPEN                -> id; 0 if the bucket is always writable
    KV.SNAPSHOT bucket READ id [cursor]    -> [cursor, [[key, [[value, content type, expiry] ...]] ...]]
    KV.SNAPSHOT bucket PART id key cursor  -> as KV.GETPART, for a key that READ lists without values
    KV.SNAPSHOT bucket CLOSE id

READ and PART accept KV.GET's option LIFETIMES after the cursor. It also appends each value's write time.

Other buckets are read without a snapshot. A key without values is a large collection, which must be read separately:

    KV.SNAPSHOT bucket ROWS [cursor]       -> as READ with LIFETIMES
    KV.SNAPSHOT "" ROWS [cursor]           -> the same for all buckets, with `bucket:key` names; only for admins

Without snapshots, an export uses these to check that no transaction ran while it was reading:

    KV.SNAPSHOT bucket TRACED              -> 0 if no transaction has written one of its keys together with another
    KV.SNAPSHOT bucket KEYS [cursor]       -> as KV.KEYS, with the deleted keys
"""

from typing import Final

from quorate.api.arguments import Convert, content_type, integer_option, parse_cursor, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of, on_key
from quorate.api.resp.command import READ, WRITE, Command
from quorate.api.resp.commands.native.kv import PXAT_OPTION, with_exact_expiry
from quorate.api.resp.options import flag, parse_options
from quorate.api.resp.traits import reads_named_bucket
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, check_bucket_name, check_key, stored_bucket
from quorate.base.limits import KEY_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.data import paged_reads
from quorate.data.rights import Need, require
from quorate.data.session import Failed
from quorate.data.ttls import uses_bucket_ttl
from quorate.data.typed import snapshots, typed_parts
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.record import Context
from quorate.interface.snapshots import Snapshot
from quorate.interface.store import KeysRequest
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context

_SNAPSHOT_USAGE: Final = (
    "KV.SNAPSHOT takes a bucket, and OPEN, READ id [cursor [LIFETIMES]], PART id key cursor [LIFETIMES], CLOSE id, "
    "TRACED, ROWS [cursor] or KEYS [cursor]"
)
_SNAPSHOT_ARGUMENT_COUNTS: Final = {
    b"OPEN": (0,),
    b"READ": (1, 2, 3),
    b"PART": (3, 4),
    b"CLOSE": (1,),
    b"TRACED": (0,),
    b"KEYS": (0, 1),
    b"ROWS": (0, 1),
}
_SNAPSHOT_ENDED: Final = Failure(
    "unavailable", "this node has no such snapshot: it has ended, or the node has restarted. Open a new one"
)


async def get_part(call: Call, arguments: list[bytes]) -> bytes:
    """KV.GETPART key [cursor [LIFETIMES]] returns [value, content type, expiry, members, next cursor], or []."""
    lifetimes = _asks_for_lifetimes(arguments, 3)
    part = await typed_parts.get(call, call.key(arguments[1]), arguments[2] if len(arguments) > 2 else b"")
    return _encode_part(part, lifetimes, call.resp3)


def _asks_for_lifetimes(arguments: list[bytes], start: int) -> bool:
    """True if the argument at position `start` is the option LIFETIMES. Raises `CallerError`."""
    return bool(parse_options(arguments, start, {b"LIFETIMES": flag}))


def _encode_part(part: typed_parts.Part | None, lifetimes: bool, resp3: bool) -> bytes:
    if part is None:
        return replies.array([])
    value = part.value
    fields = [value.value, value.content_type.encode(), value.expiry_ms, part.members, part.cursor]
    if lifetimes:
        fields += [int(uses_bucket_ttl(value)), value.time >> 16]
    return replies.encode(fields, resp3)


async def put_part(call: Call, arguments: list[bytes]) -> bytes:
    """KV.PUTPART key members-before content-type value [CTX context] [TTL s | PXAT unix-ms] [RETRY] [STAGED id]"""
    before = parse_integer(arguments[2], "the number of earlier members", 0, 1 << 48)
    kind = content_type(arguments[3], "the content type")
    options = parse_options(arguments, 5, _PUT_OPTIONS)
    bucket, key = call.key(arguments[1])
    if b"STAGED" in options:
        require(call.account, Need.ADMIN)
        bucket = stored_bucket(bucket, options[b"STAGED"])
    ttl_ms = 1000 * options[b"TTL"] if b"TTL" in options else -1
    request = PutRequest(bucket, key, arguments[4], kind, options.get(b"CTX"), ttl_ms=ttl_ms)
    if b"PXAT" in options:
        request = with_exact_expiry(request, options, call.now_ms())
    is_checked = await typed_parts.put(call, request, before, b"RETRY" in options)
    return replies.bulk(b"OK" if is_checked or request.context is None else b"UNCHECKED")


def _parse_first_part_context(token: bytes) -> Context:
    context = decode_context(token)
    if not context.time:
        raise CallerError("CTX must be the context that KV.PUT returned for the first part")
    return context


_PUT_OPTIONS: Final[dict[bytes, Convert]] = {
    b"CTX": _parse_first_part_context,
    b"TTL": integer_option("TTL (seconds)", 0, TTL_S_MAX),
    **PXAT_OPTION,
    b"RETRY": flag,
    b"STAGED": integer_option("STAGED", 1, COUNT_MAX),
}


async def kv_snapshot(call: Call, arguments: list[bytes]) -> bytes:
    bucket = arguments[1]
    action = arguments[2].upper()
    rest = arguments[3:]
    if bucket != ALL_BUCKETS or action != b"ROWS":
        check_bucket_name(bucket)
    if len(rest) not in _SNAPSHOT_ARGUMENT_COUNTS.get(action, ()):
        raise CallerError(_SNAPSHOT_USAGE)
    if action == b"KEYS":
        page = await call.keys(KeysRequest(bucket, b"", LIST_PAGE_KEYS_MAX, parse_cursor(b"".join(rest)), deleted=True))
        return replies.encode([page.cursor, page.keys], call.resp3)
    if action == b"ROWS":
        return await _read_current_rows(call, bucket, parse_cursor(b"".join(rest)))
    service = call.connection.store.snapshots
    if action == b"TRACED":
        traced = await service.may_have_traces(bucket)
        return replies.encode(int(traced), call.resp3)
    if action == b"OPEN":
        opened = await service.open(bucket)
        if isinstance(opened, Failure):
            raise Failed(opened)
        return replies.encode(opened, call.resp3)
    number = parse_integer(rest[0], "the snapshot's id", 1, COUNT_MAX)
    if (snapshot := service.find(bucket, number)) is None:
        raise Failed(_SNAPSHOT_ENDED)
    if action == b"CLOSE":
        service.close(bucket, number)
        return replies.bulk(b"OK")
    if action == b"PART":
        check_key(rest[1])
        lifetimes = _asks_for_lifetimes(rest, 3)
        return _encode_part(await snapshots.part(call, snapshot, (bucket, rest[1]), rest[2]), lifetimes, call.resp3)
    return await _read_snapshot_page(call, snapshot, bucket, b"".join(rest[1:2]), _asks_for_lifetimes(rest, 2))


async def _read_current_rows(call: Call, bucket: bytes, start: str) -> bytes:
    if refusal := call.connection.store.gate.export_refusal(bucket):
        raise Failed(refusal)
    page = await call.keys(KeysRequest(bucket, b"", LIST_PAGE_KEYS_MAX, start, values=True))
    values = [[] if paged_reads.size_in_pages(found) else siblings_of(found) for found in page.results]
    return _encode_rows(page.cursor.encode(), list(zip(page.keys, values, strict=True)), True)


async def _read_snapshot_page(call: Call, snapshot: Snapshot, bucket: bytes, start: bytes, lifetimes: bool) -> bytes:
    if len(start) == 1 or len(start) > KEY_BYTES_MAX + 3:
        raise CallerError("the cursor did not come from an earlier page. Start again without it")
    found, reached = await snapshots.read_rows(call, snapshot, bucket, (int.from_bytes(start[:2], "big"), start[2:]))
    after = b"" if reached is None else reached[0].to_bytes(2, "big") + reached[1]
    return _encode_rows(after, found, lifetimes)


def _encode_rows(after: bytes, rows: list[snapshots.Row], lifetimes: bool) -> bytes:
    """Encode a page with templates, which is several times faster than `replies.encode`."""
    parts = [b"*2\r\n%b*%d\r\n" % (replies.bulk(after), len(rows))]
    for key, values in rows:
        parts.append(b"*2\r\n%b*%d\r\n" % (replies.bulk(key), len(values)))
        for one in values:
            data = replies.bulk(one.value)
            kind = replies.bulk(one.content_type.encode())
            parts.append(b"*%d\r\n%b%b:%d\r\n" % (5 if lifetimes else 3, data, kind, one.expiry_ms))
            if lifetimes:
                parts.append(b":%d\r\n:%d\r\n" % (uses_bucket_ttl(one), one.time >> 16))
    return b"".join(parts)


COMMANDS = [
    Command(
        "kv.snapshot",
        handler_of(kv_snapshot),
        3,
        7,
        "Read a bucket with whole transactions",
        READ,
        group="kv",
        need=lambda arguments: reads_named_bucket(arguments) or Need.ADMIN,
    ),
    on_key("kv.getpart", get_part, 2, 4, "Read some members of a collection, for an export", READ, "kv"),
    on_key("kv.putpart", put_part, 5, 12, "Add exported members to a collection", WRITE, "kv"),
]
