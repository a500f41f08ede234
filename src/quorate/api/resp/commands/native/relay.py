"""KV.RELAY, with which `quorate backup`, `repair` and `compact` reach all members through one forwarded port.

The node that receives KV.RELAY checks the rights and writes the audit log.
"""

from collections.abc import Callable

from quorate.api.resp import replies
from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.commands.native.admin import encode_result, parse_call
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.base.errors import CallerError
from quorate.base.limits import RELAYED_WORD_BYTES_MAX, RELAYED_WORDS_MAX
from quorate.data.rights import Need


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
    try:
        call = parse_call(command)
        if not call.may_be_relayed:
            raise CallerError("KV.RELAY takes KV.BACKUP, KV.COMPACT or KV.REPAIR, with that command's arguments")
    except CallerError as error:
        reply(replies.caller_error(error))
        return
    server.store.admin.call(call, lambda result: reply(encode_result(call, result, False)))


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
