"""Sends a single get or put to the leader, for a plain GET or SET (`commands.plain`) in an ordered pipeline.

The leader applies the request, and needs no session or coroutine. If the request fails, the leader declines it, and the
client's node then runs it normally to get the error.

As ordinary programs, pipelined SETs and GETs of nine keys need 27% and 61% more function calls on three nodes.
"""

from typing import Final

import msgspec

from quorate.api.resp.connection import RespConnection
from quorate.api.resp.overload_retries import PendingRead, PendingWrite
from quorate.data.keys import Key
from quorate.data.session import send_write
from quorate.data.transactions.outbox import PROGRAM_READS, PROGRAM_WRITES, Result, Submission
from quorate.dynamo.requests import GetRequest, GetResult, Outcomes, PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT, Sibling
from quorate.values.transactions.protocol import LeaderKeys, Publication
from quorate.values.write_encoding import decode_data_write, encode_write

GET_MARKER: Final = b"G"
PUT_MARKER: Final = b"P"
"""The first byte of an encoded get or put. It distinguishes them from a `Program`, which begins with a MessagePack
array header."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_key: Final = msgspec.msgpack.Decoder(Key).decode
_decode_siblings: Final = msgspec.msgpack.Decoder(list[Sibling]).decode
_decode_outcomes: Final = msgspec.msgpack.Decoder(Outcomes).decode

# The client's node.


class SentGet(Submission):
    def __init__(self, connection: RespConnection, key: Key, pending: PendingRead) -> None:
        super().__init__(connection.presence, [key], GET_MARKER + _encode(key), PROGRAM_READS)
        self._connection = connection
        self._pending = pending

    def on_result(self, result: Result) -> None:
        pending = self._pending
        if result is None:
            pending.request = GetRequest(*self.keys[0])
            self._connection.store.get(pending.request, pending.on_first_attempt)
        else:
            pending.on_result(
                GetResult(EMPTY_CONTEXT, _decode_siblings(result)) if isinstance(result, bytes) else result
            )


class SentPut(Submission):
    def __init__(self, connection: RespConnection, pending: PendingWrite) -> None:
        request = pending.request
        keys = [(request.bucket, request.key)]
        super().__init__(connection.presence, keys, PUT_MARKER + encode_write(request), PROGRAM_WRITES)
        self._connection = connection
        self._pending = pending

    def on_result(self, result: Result) -> None:
        pending = self._pending
        if result is None:
            send_write(self._connection.store.put, self._connection.gave_up, pending.request, pending.on_first_attempt)
        else:
            pending.on_result(
                PutResult(EMPTY_CONTEXT, 0, _decode_outcomes(result)) if isinstance(result, bytes) else result
            )


# The leader.


def run_request(program: bytes, keys: LeaderKeys) -> bytes | None:
    """Apply a get or put at the leader. Returns the encoded result, or None to decline. Raises
    `msgspec.DecodeError`."""
    if program.startswith(GET_MARKER):
        key: Key = _decode_key(program[1:])
        found = keys.get(key)
        keys.count_read(key)
        return _encode(found.siblings) if isinstance(found, GetResult) and found.collection is None else None
    request = decode_data_write(program[1:])
    result = keys.put(request)
    if not isinstance(result, PutResult):
        return None
    if request.publication:
        keys.publish(Publication(request.publication, (request, result)))
    return _encode(result.outcomes)
