"""Stops a long read whose client has left. `Session.is_write_abandoned` decides for a command that may write.

The end of a client's input does not show that: a client that times out sends the same FIN as `nc -N`, which still reads
its replies. But a closed socket answers data with a reset. So there are three signs:

- The connection is reset, as happens after any earlier reply of a pipeline.
- KEYS, which may take hours, provokes that reset by sending the first byte of its reply early.
- Other replies have no known first byte. Their client has left if it waited for its last command, and then hung up.

TCP keepalive finds the remaining closed sockets within minutes.
"""

from typing import Final

from quorate.api.client_presence import SLOW_REPLY_MS
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.traffic.pipeline import PendingReply

_LONG_READ_MS: Final = 100
"""Shorter reads cause no system call."""


def is_abandoned_read(connection: RespConnection, pending: PendingReply) -> bool:
    """True if this running command only reads, and nobody will get its reply."""
    arguments = pending.arguments
    now_ms = connection.server.clock.monotonic_ms()
    if arguments is None or (now_ms < pending.started_ms + _LONG_READ_MS and not connection.writer.is_discarding):
        return False
    command = connection.server.commands.find(arguments[0])
    if command is None or not ("readonly" in command.flags or command.name == "kv.sizes"):
        return False
    if connection.writer.is_discarding:
        return True
    presence = connection.presence
    if not presence.has_closed():
        return False
    is_late = now_ms >= pending.started_ms + SLOW_REPLY_MS
    if is_late and command.name == "keys" and not presence.is_unreachable():
        connection.writer.begin_array(pending)  # A nearby client's reset is in time for the check below.
    if presence.is_unreachable():
        connection.writer.is_discarding = True
        return True
    connection.flow.keep_alive()
    has_waited = presence.gave_up() and presence.closed_ms >= pending.started_ms + _LONG_READ_MS
    return is_late and has_waited and command.name != "keys" and connection.flow.is_at_last_command()
