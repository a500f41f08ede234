"""`KV.RESTORE ROWS` and `KV.RESTORE CHECK`: how `quorate bucket load` writes and reads back blocks of rows."""

from __future__ import annotations

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.api.arguments import content_type, integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name, check_key, stored_bucket
from quorate.base.ranges import COUNT_MAX
from quorate.data.fan_out import for_each
from quorate.data.typed_values import is_typed
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.node.restore.loaded_rows import (
    CHECKED_ROWS,
    LOADED_ROWS,
    REQUESTS_MAX,
    CheckedRow,
    RowEncoder,
    decode_rows,
)
from quorate.node.store import Admin


def store_rows(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RESTORE ROWS bucket id load request rows stores a block of rows for `quorate bucket load`."""
    store, server, bucket = connection.store, connection.server, _staged(arguments)
    load, request = integer(arguments[4], "the load", 0, EPOCH_MASK), integer(arguments[5], "request", 1, REQUESTS_MAX)
    members = store.ring().members
    is_whole = all(store.reachable(one.number) and one.region == members[0].region for one in members)
    if not is_whole:
        raise CallerError("blocks need one region and all members; use KV.PUT")
    rows = decode_rows(LOADED_ROWS, arguments[6])
    types = {one: content_type(one) for one in dict.fromkeys([row[2] for row in rows])}
    if any(map(is_typed, types.values())):
        raise CallerError("a block of rows cannot hold collections; use KV.PUT")
    encoder = RowEncoder(load, request, 1000 * store.bucket_properties(arguments[2]).ttl, server.clock.wall_ms())
    records = []
    for key, value, kind, expires_ms in rows:
        check_key(key)
        server.database.check_value(value)
        records.append((bucket, key, encoder.record(value, types[kind], expires_ms)))
    pending = connection.pending_reply()

    def on_result(result: Admin | Failure) -> None:
        # Some replicas may have stored the records, so a retry needs a new request number.
        is_partial = isinstance(result, Failure) and result.kind == "unavailable"
        pending.tell(replace(result, kind="unknown") if is_partial else result)

    store.restore(records, on_result)


def check_rows(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RESTORE CHECK bucket id rows returns the positions of the rows whose keys do not hold the expected value."""
    bucket, rows = _staged(arguments), decode_rows(CHECKED_ROWS, arguments[4])
    for key, _ in rows:
        check_key(key)
    call = Call(connection)

    async def is_stored(row: CheckedRow) -> bool:
        found = await call.get((bucket, row[0]))
        return any(xxh3_64_intdigest(sibling.value) == row[1] for sibling in found.siblings)

    async def check() -> bytes:
        stored = await for_each(call, rows, is_stored)
        return replies.json({"differing": [place for place, is_there in enumerate(stored) if not is_there]})

    call.run(check(), call.reply)


def _staged(arguments: list[bytes]) -> bytes:
    check_bucket_name(arguments[2])
    return stored_bucket(arguments[2], integer(arguments[3], "the id", 1, COUNT_MAX))
