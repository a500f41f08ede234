"""KV.TRANSACT, which applies writes atomically if other keys are unchanged. It needs `conflicts=none` buckets.

    KV.TRANSACT [IF key context] [PUT|IMPLIED key value content-type ttl] [DEL key]
                [LPUSH|RPUSH|XADD key count argument ...] ...

The clauses may repeat, in any order. `ttl` is in seconds, with 0 for never, or `@` and an expiry in Unix milliseconds.
With -1, a key with an `IF` keeps its TTL, and any other gets the bucket's. `IMPLIED` is a `PUT` whose
content type is implied, as with that option of KV.PUT. A push runs that Redis command with `count` further arguments,
after all other writes.

The reply is OK if no key has changed since its context. Otherwise nothing is written, and the reply is a consistent
snapshot of the keys with an `IF`, each as KV.GET returns it.
"""

from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.api.arguments import content_type, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import NOT_IN_TRANSACTIONS, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.native.kv import encode_get_reply, encode_put_failure
from quorate.api.resp.options import TRANSACT_PUSHES, transact_clauses
from quorate.api.resp.traits import Buckets
from quorate.base.byte_scans import is_object_or_array
from quorate.base.databases import PREFIXES
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.base.ranges import COUNT_MAX
from quorate.data.failures import Failed
from quorate.data.rights import Need
from quorate.data.tables.internal_keys import check_plain_write
from quorate.data.ttls import BUCKET, expiring_at
from quorate.data.typed.conditional_writes import Condition, Push, snapshot, write_if
from quorate.data.typed.json_check import check_json
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context


async def _kv_transact(call: Call, arguments: list[bytes]) -> bytes:
    conditions = []
    writes = []
    pushes: list[Push[Call]] = []
    for verb, name, rest in transact_clauses(arguments):
        key = split_name(PREFIXES[call.state.database] + name)
        if verb == b"IF":
            conditions.append(Condition.of_context(key, decode_context(rest[0])))
        elif verb in TRANSACT_PUSHES:
            check_plain_write(call.server.store, key, False)
            pushes.append((key, partial(_run_push, [verb, name, *rest])))
        elif verb == b"DEL":
            writes.append(PutRequest(*key, delete=True))
        else:
            value, kind, ttl = rest
            spares_collection = (verb == b"IMPLIED" or not kind) and is_object_or_array(value)
            put = PutRequest(*key, value, content_type(kind), spares_collection=spares_collection)
            writes.append(_with_ttl(put, ttl, call.now_ms()))
    for write in writes:
        check_json(write.value, write.content_type)
        check_plain_write(call.server.store, (write.bucket, write.key), write.delete)
    call.hold(sum(map(len, arguments)))
    try:
        if not await write_if(call, conditions, writes, pushes):
            return replies.OK
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return encode_put_failure(error.failure)
    # A condition has failed, so this command wrote nothing, even if others in its commit group did.
    call.has_written = False
    keys = list(dict.fromkeys([condition.key for condition in conditions]))
    found = await snapshot(call, keys)
    return b"*%d\r\n%b" % (len(found), b"".join(map(encode_get_reply, found)))


async def _run_push(arguments: list[bytes], inside: Call) -> None:
    """Run a Redis command. Unlike in a MULTI, its error undoes the whole transaction."""
    run = inside.server.commands.all[arguments[0]].run
    assert run is not None, "a push is a data command"
    inside.command = arguments
    await run(inside, arguments)


def _with_ttl(put: PutRequest, text: bytes, now_ms: int) -> PutRequest:
    if text.startswith(b"@"):
        return expiring_at(put, parse_integer(text[1:], "expiry (Unix milliseconds)", 1, COUNT_MAX), now_ms)
    ttl = parse_integer(text, "ttl (seconds)", BUCKET, TTL_S_MAX)
    return replace(put, ttl_ms=1000 * ttl if ttl > 0 else ttl)


_SUMMARY: Final = "Write several keys atomically if others have not changed"


def _need_to_transact(arguments: list[bytes]) -> Need | list[Buckets]:
    try:
        clauses = transact_clauses(arguments)
    except CallerError:
        return Need.NOTHING  # The handler refuses a malformed command before it does anything.
    return [(Need.READ if verb == b"IF" else Need.WRITE, [split_name(name)[0]]) for verb, name, _ in clauses]


def _written_keys(arguments: list[bytes]) -> list[bytes]:
    return [name for verb, name, _ in transact_clauses(arguments) if verb != b"IF"]


COMMANDS = [
    Command(
        "kv.transact",
        handler_of(_kv_transact),
        3,
        USUAL_ARGUMENTS_MAX,
        _SUMMARY,
        (*WRITE, NOT_IN_TRANSACTIONS),
        group="kv",
        need=_need_to_transact,
        need_in_database=Need.READ,
        find_written_keys=_written_keys,
    )
]
