"""Which rights each command needs. A connection gets its table of commands by the rights of its user.

Users with every right call the commands as they are, and pay nothing. For all others, the commands are wrapped: those
on keys need a right to the bucket of every key, to read or to write as their flags say, and those in `NEEDS` what
stands there. A command that is missing there needs an admin, and fails a test.

A command is refused before it does anything, so the answer does not depend on what a bucket holds.

What operators do is written to the audit log, whoever does it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.api.resp import replies
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.commands.command import Command
from quorate.api.resp.commands.scan import pattern_of
from quorate.api.resp.key_order import NO_KEYS, Ticket
from quorate.api.resp.key_patterns import KeyPattern
from quorate.api.resp.subscriptions import CHANNEL, PATTERN, SHARDED, bucket_of
from quorate.api.rights import Need
from quorate.core.errors import CallerError
from quorate.core.keyspace import split_name
from quorate.core.users import NO_ADMIN

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection

ARGUMENT_BYTES_SHOWN: Final = 128
ARGUMENTS_SHOWN: Final = 8


Buckets = tuple[Need, list[bytes]]
"""To READ or to WRITE all of these."""
NeedOf = Callable[[list[bytes]], Need | bytes | Buckets]
"""The need of a command with these arguments; bytes: the right to read this bucket."""


def _second(actions: dict[bytes, Need], otherwise: Need) -> NeedOf:
    """By the first argument after the name."""
    return lambda arguments: actions.get(arguments[1].upper(), otherwise)


def _reading(kind: int) -> NeedOf:
    """To subscribe to channels, which belong to buckets as keys do."""
    return lambda arguments: (Need.READ, [bucket_of(kind, name) for name in arguments[1:]])


def _writing(arguments: list[bytes]) -> Buckets:
    return Need.WRITE, [bucket_of(CHANNEL, arguments[1])]


NEEDS: Final[dict[str, Need | NeedOf]] = {
    # The connection, and what clients route by.
    **dict.fromkeys(("hello", "auth", "quit", "reset", "ping", "echo", "select", "acl", "http"), Need.NOTHING),
    **dict.fromkeys(("multi", "exec", "discard", "unwatch"), Need.NOTHING),  # Each queued command has its own.
    "script": Need.NOTHING,  # As with transactions, each command of a script does.
    **dict.fromkeys(("readonly", "readwrite", "asking", "command", "info", "time"), Need.NOTHING),
    **dict.fromkeys(("cluster", "kv.cluster", "kv.ring"), Need.NOTHING),
    "client": _second({b"LIST": Need.ADMIN}, Need.NOTHING),
    # Channels.
    **dict.fromkeys(("unsubscribe", "punsubscribe", "sunsubscribe"), Need.NOTHING),
    "pubsub": Need.NOTHING,  # It shows the channels that the user may read.
    "subscribe": _reading(CHANNEL),
    "ssubscribe": _reading(SHARDED),
    "psubscribe": _reading(PATTERN),
    "publish": _writing,
    "spublish": _writing,
    # Buckets.
    "kv.buckets": Need.NOTHING,  # It lists those that the user may read.
    "kv.bucket": lambda arguments: arguments[1] if len(arguments) == 2 else Need.ACTION,
    "kv.defaults": lambda arguments: Need.NOTHING if len(arguments) == 1 else Need.ACTION,
    "kv.keys": lambda arguments: arguments[1],
    # Of all buckets, they go by the rights of the user themselves.
    "scan": lambda arguments: pattern_of(arguments).bucket or Need.NOTHING,
    "keys": lambda arguments: KeyPattern(arguments[1]).bucket or Need.NOTHING,
    **dict.fromkeys(("dbsize", "randomkey", "flushdb", "flushall"), Need.NOTHING),
    # What operators look at.
    **dict.fromkeys(("kv.status", "kv.staleness", "kv.transfers", "kv.members", "kv.users"), Need.ADMIN),
    # What operators do.
    **dict.fromkeys(("kv.plan", "kv.commit", "kv.abort", "kv.force", "kv.user"), Need.ACTION),
    "config": _second({b"SET": Need.ACTION}, Need.ADMIN),
    "kv.secret": _second({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.level": _second({b"SHOW": Need.ADMIN}, Need.ACTION),
    "kv.repair": _second({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.backup": _second({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.restore": _second({b"RECORDS": Need.ADMIN}, Need.ACTION),
}
"""By the command's name."""
SHOWN_OF: Final = {"kv.user": 4}
"""Arguments that the audit log shows, where others are secret."""


def commands_for_admins() -> dict[bytes, Command]:
    """All commands, for users with every right."""
    return {name: _logged(command) for name, command in ALL_COMMANDS.items()}


def commands_for_others() -> dict[bytes, Command]:
    """All commands, each of which asks for its right first."""
    return {
        name: _on_keys(command) if command.first_key else _asking(command) for name, command in ALL_COMMANDS.items()
    }


def _logged(command: Command) -> Command:
    need = NEEDS.get(command.name, Need.ADMIN)
    if command.first_key or need in (Need.NOTHING, Need.ADMIN) or "pubsub" in command.flags:
        return command

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        if (need if isinstance(need, Need) else need(arguments)) is Need.ACTION:
            _act(command, connection, arguments)
        else:
            command.handler(connection, arguments)

    return command.handled_by(handler)


def _act(command: Command, connection: RespConnection, arguments: list[bytes]) -> None:
    """Run an operator's action, and log it with its result."""
    account, address = connection.account, connection.address
    shown = arguments[: _shown_of(command, connection, arguments)]
    action = " ".join([argument[:ARGUMENT_BYTES_SHOWN].decode(errors="backslashreplace") for argument in shown])

    def answered(reply: bytes) -> None:
        result = reply[1:].partition(b"\r\n")[0].decode(errors="replace") if reply.startswith(b"-") else "ok"
        connection.server.logins.audit.action(account.name, address, action, result)

    try:
        command.handler(connection, arguments)
    except CallerError as error:
        answered(replies.caller_error(error))
        raise
    pending = connection.pending[-1]
    if pending.body is not None:
        answered(pending.body)
        return
    pending.ticket = Ticket(NO_KEYS, [])
    pending.ticket.answered = answered


def _shown_of(command: Command, connection: RespConnection, arguments: list[bytes]) -> int:
    """How many arguments the audit log shows. Of CONFIG SET, no value of a setting that is unknown here: it may be a
    password, as with Redis's `requirepass`."""
    if command.name != "config":
        return SHOWN_OF.get(command.name, ARGUMENTS_SHOWN)
    known = connection.server.settings()
    for at in range(2, min(len(arguments), ARGUMENTS_SHOWN), 2):
        if arguments[at].decode(errors="replace").lower() not in known:
            return at + 1
    return ARGUMENTS_SHOWN


def lacking_right(command: Command, connection: RespConnection, arguments: list[bytes]) -> bytes:
    """The error reply to a command for which the user of this connection lacks a right; empty: there is no such."""
    if connection.account.everything:
        return b""
    lacking = _lacking_on_keys if command.first_key else _lacking
    return lacking(command, connection, arguments)


def _asking(command: Command) -> Command:
    """`command`, which names no keys, for users who may lack the right to it."""
    if NEEDS.get(command.name, Need.ADMIN) is Need.NOTHING:
        return command

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        refusal = _lacking(command, connection, arguments)
        if refusal:
            connection.reply(refusal)
        else:
            command.handler(connection, arguments)

    return command.handled_by(handler)


def _lacking(command: Command, connection: RespConnection, arguments: list[bytes]) -> bytes:
    need = NEEDS.get(command.name, Need.ADMIN)
    found = need if isinstance(need, Need) else need(arguments)
    if isinstance(found, bytes):
        found = (Need.READ, [found])
    if isinstance(found, tuple):
        right, buckets = found
        may = connection.account.reads if right is Need.READ else connection.account.writes
        for bucket in buckets:
            if not may(bucket):
                return _refuse(command, connection, right.name.lower(), bucket)
        return b""
    if found in (Need.ADMIN, Need.ACTION):
        return _refuse(command, connection, "", b"")
    return b""


def _on_keys(command: Command) -> Command:
    """`command`, which names keys, for users who may lack the right to them."""
    run = command.handler
    writes = "write" in command.flags

    def asking(connection: RespConnection, arguments: list[bytes]) -> None:
        refusal = _lacking_on_keys(command, connection, arguments)
        if refusal:
            connection.reply(refusal)
        else:
            run(connection, arguments)

    def on_one_key(connection: RespConnection, arguments: list[bytes]) -> None:
        """The same, as fast as can be where the bucket has been judged."""
        name = arguments[1]
        colon = name.find(b":")
        judged = connection.account.writable if writes else connection.account.readable
        if colon > 0 and judged.get(name[:colon]):
            run(connection, arguments)
        else:
            asking(connection, arguments)

    return command.handled_by(on_one_key if command.last_key == 1 else asking)


def _lacking_on_keys(command: Command, connection: RespConnection, arguments: list[bytes]) -> bytes:
    account = connection.account
    writes = "write" in command.flags
    may = account.writes if writes else account.reads
    for name in command.keys(arguments):
        bucket, _ = split_name(name)
        if not may(bucket):
            return _refuse(command, connection, "write" if writes else "read", bucket)
    return b""


def _refuse(command: Command, connection: RespConnection, right: str, bucket: bytes) -> bytes:
    name = connection.account.name
    shown = bucket[:ARGUMENT_BYTES_SHOWN].decode(errors="backslashreplace")
    text = f"user '{name}'{NO_ADMIN}, and '{command.name}' with these arguments is for admins"
    if right:
        text = f"user '{name}' may not {right} bucket '{shown}'. An admin can allow it with `quorate user set`"
    connection.server.logins.audit.denied(name, connection.address, f"{command.name} {shown}".rstrip())
    return replies.error("NOPERM", text)
