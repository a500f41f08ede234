"""KV.TRANSACT, which applies writes atomically if other keys are unchanged. It needs `conflicts=none` buckets.

    KV.TRANSACT [IF key context] [PUT key value content-type ttl] [DEL key] ...

The clauses may repeat, in any order. `ttl` is in seconds, with 0 for never and -1 for the bucket's. It can also be
`@` and an expiry in Unix milliseconds. The reply is OK if no key has changed since its context. Otherwise nothing is
written, and the reply is a consistent snapshot of the keys with an `IF`, each as KV.GET returns it.
"""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import content_type, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import NOT_IN_TRANSACTIONS, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.native.kv import encode_get_reply
from quorate.api.resp.options import transact_clauses
from quorate.api.resp.traits import Buckets
from quorate.base.databases import PREFIXES
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.base.ranges import COUNT_MAX
from quorate.data.rights import Need
from quorate.data.tables.internal_keys import check_plain_write
from quorate.data.ttls import BUCKET, expiring_at
from quorate.data.typed.conditional_writes import Condition, snapshot, write_if
from quorate.data.typed.json_check import check_json
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context


async def _kv_transact(call: Call, arguments: list[bytes]) -> bytes:
    conditions = []
    writes = []
    for verb, name, rest in transact_clauses(arguments):
        key = split_name(PREFIXES[call.state.database] + name)
        if verb == b"IF":
            conditions.append(Condition(key, IF_UNCHANGED, decode_context(rest[0])))
        elif verb == b"DEL":
            writes.append(PutRequest(*key, delete=True))
        elif rest[2].startswith(b"@"):
            expiry_ms = parse_integer(rest[2][1:], "expiry (Unix milliseconds)", 1, COUNT_MAX)
            writes.append(expiring_at(PutRequest(*key, rest[0], content_type(rest[1])), expiry_ms, call.now_ms()))
        else:
            ttl = parse_integer(rest[2], "ttl (seconds)", BUCKET, TTL_S_MAX)
            writes.append(PutRequest(*key, rest[0], content_type(rest[1]), ttl_ms=1000 * ttl if ttl > 0 else ttl))
    for write in writes:
        check_json(write.value, write.content_type)
        check_plain_write(call.server.store, (write.bucket, write.key), write.delete)
    call.hold(sum(map(len, arguments)))
    if not await write_if(call, conditions, writes):
        return replies.OK
    call.has_written = False  # A condition has failed, so this command wrote nothing, even if others in its batch did.
    keys = list(dict.fromkeys([condition.key for condition in conditions]))
    found = await snapshot(call, keys)
    return b"*%d\r\n%b" % (len(found), b"".join(map(encode_get_reply, found)))


_SUMMARY: Final = "Write several keys atomically if others have not changed"


def _need_to_transact(arguments: list[bytes]) -> Need | list[Buckets]:
    try:
        clauses = transact_clauses(arguments)
    except CallerError:
        return Need.NOTHING  # The handler refuses a malformed command before it does anything.
    return [(Need.READ if verb == b"IF" else Need.WRITE, [split_name(name)[0]]) for verb, name, _ in clauses]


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
    )
]
