"""KV.RELAY, with which `quorate backup`, `repair` and `compact` reach all members through one forwarded port.

The node that receives KV.RELAY checks the rights and writes the audit log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.api.resp import replies
from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.commands.native import admin, backup
from quorate.api.resp.commands.native.requester import AdminReply
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import RELAYED_WORD_BYTES_MAX, RELAYED_WORDS_MAX
from quorate.data.rights import Need
from quorate.interface.store import Admin

_RELAYABLE_HANDLERS: Final = {
    b"KV.BACKUP": backup.kv_backup,
    b"KV.COMPACT": admin.kv_compact,
    b"KV.REPAIR": admin.kv_repair,
}
_ARGUMENTS_MAX_BY_COMMAND: Final = {
    one.name.upper().encode(): one.arguments_max for one in (*admin.COMMANDS, *backup.COMMANDS)
}


def kv_relay(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.RELAY member command argument … runs the command on that member, and returns its reply."""
    relay = connection.server.process.relay
    if relay is None:
        raise CallerError("this cluster has no other member to relay the command to")
    if max(map(len, arguments)) > RELAYED_WORD_BYTES_MAX:
        raise CallerError(f"an argument of KV.RELAY can have at most {RELAYED_WORD_BYTES_MAX} bytes")
    pending = connection.pending_reply()
    relay.send(arguments[1].decode(errors="replace"), arguments[2:], pending.unless_failed(pending.fill))


def run_relayed(server: RespListener, command: list[bytes], reply: Callable[[bytes], None]) -> None:
    """Run a relayed command on this node, and pass its encoded reply to `reply`."""
    name = command[0].upper()
    try:
        if name not in _RELAYABLE_HANDLERS or len(command) > _ARGUMENTS_MAX_BY_COMMAND[name]:
            raise CallerError("KV.RELAY takes KV.BACKUP, KV.COMPACT or KV.REPAIR, with that command's arguments")
        _RELAYABLE_HANDLERS[name](_RelayingMember(server, reply), command)
    except CallerError as error:
        reply(replies.caller_error(error))


class _RelayingMember(NamedTuple):
    """The `Requester` of a command that another member has relayed to this node."""

    server: RespListener
    reply: Callable[[bytes], None]

    def pending_reply(self) -> AdminReply:
        return self

    def tell(self, result: Admin | Failure) -> None:
        """Reply with the result's JSON document, or with its error."""
        self.reply(replies.failure(result) if isinstance(result, Failure) else replies.json(result.document))


COMMANDS = [
    Command(
        "kv.relay",
        kv_relay,
        4,
        2 + RELAYED_WORDS_MAX,
        "Run maintenance on another member",
        ADMIN,
        group="kv",
        need=lambda arguments: Need.ADMIN if arguments[3].upper() == b"STATUS" else Need.ACTION,
    ),
]
