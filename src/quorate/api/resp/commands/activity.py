"""SLOWLOG, MEMORY USAGE and KV.TOP: what is slow, large or hot."""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import ADMIN, READ, Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.node.reports.command_log import ENTRIES_MAX, CommandLog
from quorate.node.reports.key_summary import summary_of

_THRESHOLD: Final = "slowlog-log-slower-than"
_LENGTH: Final = "slowlog-max-len"
_NUMBER_MAX: Final = (1 << 63) - 1


def slowlog(connection: RespConnection, arguments: list[bytes]) -> None:
    """SLOWLOG GET [count] | LEN | RESET. It covers only this node."""
    log, action = connection.server.command_log, arguments[1].upper()
    if action == b"GET":
        count = integer(arguments[2], "the count", -1, _NUMBER_MAX) if len(arguments) == 3 else 10
        entries = list(log.entries)[: None if count < 0 else count]
        rows = [
            [one.number, one.unix_ms // 1000, one.duration_us, one.arguments, one.address.encode(), one.client]
            for one in entries
        ]
        connection.reply(replies.encode(rows, connection.resp3))
    elif action == b"LEN" and len(arguments) == 2:
        connection.reply(replies.integer(len(log.entries)))
    elif action == b"RESET" and len(arguments) == 2:
        log.reset()
        connection.reply(replies.OK)
    else:
        raise CallerError("use SLOWLOG GET [count], SLOWLOG LEN or SLOWLOG RESET")


def log_settings(log: CommandLog) -> dict[str, int]:
    """Return the slow log's settings, for CONFIG GET."""
    return {_THRESHOLD: round(1000 * log.slow_ms), _LENGTH: log.entries_max}


def change_settings(connection: RespConnection, changes: dict[str, str]) -> None:
    """Apply CONFIG SET: change all the settings, or raise `CallerError` and change none."""
    log = connection.server.command_log
    own = log_settings(log)
    wanted = {name: changes.get(name, str(value)).encode() for name, value in own.items()}
    threshold_us = integer(wanted[_THRESHOLD], _THRESHOLD, -1, _NUMBER_MAX)
    length = integer(wanted[_LENGTH], _LENGTH, 0, ENTRIES_MAX)
    if others := {name: value for name, value in changes.items() if name not in own}:
        connection.server.change_settings(others)
    log.slow_ms = threshold_us / 1000
    log.keep(length)


async def memory(call: Call, arguments: list[bytes]) -> bytes:
    """MEMORY USAGE key [SAMPLES count]. SAMPLES is ignored, because the exact size is stored."""
    options = arguments[3:]
    if arguments[1].upper() != b"USAGE" or (options and (len(options) != 2 or options[0].upper() != b"SAMPLES")):
        raise CallerError("syntax error: use MEMORY USAGE key [SAMPLES count]")
    if options:
        integer(options[1], "SAMPLES", 0, _NUMBER_MAX)
    key = call.key(arguments[2])
    found = await call.get(key)
    return replies.integer(summary_of(key[1], found).size_bytes) if found.found else replies.null(call.resp3)


def kv_top(connection: RespConnection, arguments: list[bytes]) -> None:
    activity = connection.server.activity
    if activity is None:
        raise CallerError("this server does not record its activity")
    pending = connection.pending_reply()
    activity.top(lambda document: pending.fill(replies.json(document)))


COMMANDS = [
    Command("slowlog", slowlog, 2, 3, "This node's slow commands", ADMIN, group="server"),
    on_keys("memory", memory, 3, 5, "The size of a key", READ, "server", (2, 2, 1)),
    Command("kv.top", kv_top, 1, 1, "The cluster's hot keys, large keys and slow commands", ADMIN, group="kv"),
]
