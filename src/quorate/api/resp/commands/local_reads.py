"""After READONLY, a connection reads `conflicts=none` keys from its own region, as it would from a Redis replica.

These reads stay consistent:
- Transactions, scripts and reads after WATCH. A write that is based on an old value would lose an update.
- Reads with CLIENT TRACKING. An invalidation can arrive before the new value, and the old one would stay cached.
- Reads that block.
"""

from __future__ import annotations

from functools import cache

from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.data.session import Operation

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
    return _local_variant(command) if _buckets_allow_it(connection, command, arguments) else command


def _buckets_allow_it(connection: RespConnection, command: Command, arguments: list[bytes]) -> bool:
    store = connection.store
    if command.lists or len(arguments) > _CHECKED_ARGUMENTS_MAX:
        return store.local_reader.is_enabled(ALL_BUCKETS)
    try:
        buckets = {connection.state.key(name)[0] for name in command.keys(arguments)}
    except CallerError:
        return False
    decided = [bucket for bucket in buckets if store.bucket_properties(bucket).serialised]
    return bool(decided) and all(map(store.local_reader.is_enabled, decided))


@cache
def _local_variant(command: Command) -> Command:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        assert command.run is not None
        # Check this only now, because an earlier WATCH of the same pipeline may just have finished.
        if not call.connection.watched and call.connection.tracker is None:
            call.local_reader = call.server.store.local_reader
        return command.run(call, arguments)

    return command.handled_by(handler_of(run, retries=True))
