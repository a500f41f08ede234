"""Lets a connection read `conflicts=none` keys from its own region, as it would from a Redis replica.

READONLY LOCAL always does that. Plain READONLY changes nothing at a Redis master, so some clients send it on every
connection. It therefore reads locally only if this node has named itself a replica, or is cut off from the voters.

These reads stay consistent:
- Transactions, scripts and reads after WATCH. A write that is based on an old value would lose an update.
- Reads with CLIENT TRACKING. An invalidation can arrive before the new value, and the old one would stay cached.
- Reads that block.
"""

from functools import cache, partial

from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.client_state import LOCAL_READS
from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.routes import routed
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.data.session import Failed, Operation

_CHECKED_ARGUMENTS_MAX = 1_024
"""A longer command is local only if all buckets allow that, because checking its keys would stall the node."""


def local_form(connection: RespConnection, command: Command, arguments: list[bytes]) -> Command:
    """Return a variant of `command` that reads locally, if this call may do so. Otherwise return `command`."""
    if "readonly" not in command.flags or command.run is None or command.script is not None:
        return command
    if not connection.store.ring().further:
        return command
    if BLOCKING in command.flags and b"BLOCK" in [one.upper() for one in arguments[1:4]]:
        return command
    state = connection.state
    buckets = _consensus_buckets(connection, command, arguments)
    reader = connection.store.local_reader
    if not buckets or not all(map(reader.covers if state.reads == LOCAL_READS else reader.is_enabled, buckets)):
        return command
    if state.reads == LOCAL_READS or state.reported_master() is not None or any(map(reader.is_cut_off, buckets)):
        return _local_variant(command)
    return _variant_that_outlasts_a_cut(command)


def _consensus_buckets(connection: RespConnection, command: Command, arguments: list[bytes]) -> list[bytes]:
    if command.lists or len(arguments) > _CHECKED_ARGUMENTS_MAX:
        return [ALL_BUCKETS]
    try:
        buckets = {connection.state.key(name)[0] for name in command.keys(arguments)}
    except CallerError:
        return []
    return [bucket for bucket in buckets if connection.store.bucket_properties(bucket).uses_consensus]


@cache
def _local_variant(command: Command) -> Command:
    return command.handled_by(handler_of(partial(_read_locally, command), retries=True))


@cache
def _variant_that_outlasts_a_cut(command: Command) -> Command:
    """Return a variant that takes the usual routes, and reads locally if a cut that has just begun makes them fail."""
    run = partial(_read_despite_cut, command)
    variant = command.handled_by(handler_of(run, retries=True))
    variant.run = run
    return variant if command.in_sequence is None else routed(variant, partial(_read_after_failure, command))


async def _read_despite_cut(command: Command, call: Call, arguments: list[bytes]) -> bytes:
    assert command.run is not None
    try:
        return await command.run(call, arguments)
    except Failed as error:
        failure = error.failure
    return await _read_after_failure(command, call, arguments, failure)


async def _read_after_failure(command: Command, call: Call, arguments: list[bytes], failure: Failure) -> bytes:
    buckets = _consensus_buckets(call.connection, command, arguments)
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
