"""Lets a connection read `conflicts=none` keys from its own region, as it would from a Redis replica.

READONLY LOCAL always does that. Plain READONLY changes nothing at a Redis master, so some clients send it on every
connection. It therefore reads locally only if this node has named itself a replica, or is cut off from the voters.

These reads stay consistent:
- Transactions, scripts and reads after WATCH. A write that is based on an old value would lose an update.
- Reads with CLIENT TRACKING. An invalidation can arrive before the new value, and the old one would stay cached.
- Reads that block.
"""

from functools import partial

from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.data.session import Failed, Operation

_CHECKED_ARGUMENTS_MAX = 1_024
"""A longer command is local only if all buckets allow that, because checking its keys would stall the node."""


def consensus_buckets_of(connection: RespConnection, command: Command, arguments: list[bytes]) -> list[bytes]:
    if command.lists or len(arguments) > _CHECKED_ARGUMENTS_MAX:
        return [ALL_BUCKETS]
    try:
        buckets = {connection.state.key(name)[0] for name in command.keys(arguments)}
    except CallerError:
        return []
    return [bucket for bucket in buckets if connection.store.bucket_properties(bucket).uses_consensus]


def start_local_read(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    handler_of(partial(_read_locally, command), retries=True)(connection, arguments)


def start_read_despite_cut(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    handler_of(partial(read_despite_cut, command), retries=True)(connection, arguments)


async def read_despite_cut(command: Command, call: Call, arguments: list[bytes]) -> bytes:
    """Read as usual, but locally if a cut that has just begun makes that fail."""
    assert command.run is not None
    try:
        return await command.run(call, arguments)
    except Failed as error:
        failure = error.failure
    return await read_after_failure(command, call, arguments, failure)


async def read_after_failure(command: Command, call: Call, arguments: list[bytes], failure: Failure) -> bytes:
    buckets = consensus_buckets_of(call.connection, command, arguments)
    is_cut_off = any(map(call.server.store.local_reader.is_cut_off, buckets))
    if failure.kind not in ("unavailable", "unknown") or not (is_cut_off and _may_be_old(call)):
        raise Failed(failure)
    return await _read_locally(command, call, arguments)


def _read_locally(command: Command, call: Call, arguments: list[bytes]) -> Operation[bytes]:
    assert command.run is not None
    if _may_be_old(call):
        call.adjust(local_reader=call.server.store.local_reader)
    return command.run(call, arguments)


def _may_be_old(call: Call) -> bool:
    """Ask this only when the command runs, because an earlier WATCH of the same pipeline may just have finished."""
    return not call.connection.watched and call.connection.tracker is None
