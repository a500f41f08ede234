"""CLIENT, which names, lists, unblocks and disconnects the clients of this node."""

from __future__ import annotations

import re
from typing import Final, cast

from quorate.api.arguments import integer
from quorate.api.resp import first_release, replies
from quorate.api.resp.command import ANY_NUMBER, CONNECTION, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import INTEGER_MAX, clauses, integer_amount
from quorate.api.resp.subscriptions import CHANNEL, PATTERN, SHARDED
from quorate.base.errors import CallerError
from quorate.base.limits import CLIENT_NAME_BYTES_MAX

_FILTERS: Final = dict.fromkeys((b"ID", b"TYPE", b"USER", b"ADDR", b"LADDR", b"SKIPME", b"MAXAGE"), 1)
_TYPES: Final = (b"normal", b"pubsub", b"master", b"replica", b"slave")
_UNBLOCKED: Final = replies.error("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")
_KNOWN: Final = "SETINFO, SETNAME, GETNAME, ID, INFO, LIST, KILL, UNBLOCK, REPLY, NO-EVICT, NO-TOUCH"


def client(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.client_release = first_release.LATER
    connection.reply(_reply(connection, arguments[1], arguments[2:]))


def _reply(connection: RespConnection, action: bytes, rest: list[bytes]) -> bytes:
    match [action.upper(), *rest]:
        case [b"SETINFO", field, text] if field.upper() in (b"LIB-NAME", b"LIB-VER"):
            connection.library[field.lower()] = re.sub(rb"[^!-~]", b"_", text[:CLIENT_NAME_BYTES_MAX]).decode()
        case [b"SETNAME", name]:
            connection.name = checked_name(name)
        case [b"GETNAME"]:
            return replies.optional(connection.name or None, connection.resp3)
        case [b"ID"]:
            return replies.integer(connection.number)
        case [b"INFO"]:
            return replies.bulk(_line(connection))
        case [b"LIST", *options]:
            return replies.bulk(b"".join(map(_line, _listed(connection, options))))
        case [b"KILL", address]:
            killed = _kill(connection, [b"ADDR", address, b"SKIPME", b"no"])
            return replies.OK if killed else replies.error("ERR", "No such client on this node")
        case [b"KILL", _, *_]:
            return replies.integer(_kill(connection, rest))
        case [b"UNBLOCK", number, *how] if len(how) <= 1:
            return replies.integer(_unblock(connection, integer_amount(number), b"".join(how).upper()))
        case [b"REPLY", mode] if mode.upper() in replies.REPLY_MODES:
            connection.muting = connection.muting or replies.Muting()
            return replies.REPLY_MODES[mode.upper()]
        case [b"NO-EVICT" | b"NO-TOUCH", _] | [b"SETINFO", _, _]:
            pass
        case _:
            shown = replies.shown(action)
            raise CallerError(f"'CLIENT {shown}' with {len(rest)} arguments is not supported; there are: {_KNOWN}")
    return replies.OK


def checked_name(name: bytes) -> bytes:
    if len(name) > CLIENT_NAME_BYTES_MAX or not all(0x20 < byte < 0x7F for byte in name):
        raise CallerError(f"a client's name has at most {CLIENT_NAME_BYTES_MAX} printable characters and no spaces")
    return name


def _others(connection: RespConnection) -> dict[int, RespConnection]:
    return cast("dict[int, RespConnection]", connection.server.connections)


def _age_s(connection: RespConnection) -> int:
    return int(connection.server.now_ms - connection.connected_ms) // 1000


def _local_address(connection: RespConnection) -> str:
    local = None if connection.transport is None else connection.transport.get_extra_info("sockname")
    return f"{local[0]}:{local[1]}" if isinstance(local, tuple) else ""


def _line(connection: RespConnection) -> bytes:
    """Describe a client with Redis's fields. `cmd` is its last unanswered command, and unmeasured buffers show 0."""
    subscribed = [0] * 3 if connection.subscriber is None else list(map(len, connection.subscriber.names))
    queued, usage = connection.transaction, connection.pending[-1].usage if connection.pending else None
    flags = "P" * any(subscribed) + "x" * (queued is not None) + "b" * bool(connection.blocked)
    return (
        f"id={connection.number} addr={connection.address} laddr={_local_address(connection)} "
        f"name={connection.name.decode()} age={_age_s(connection)} idle={int(connection.idle_ms() / 1000)} "
        f"flags={flags or 'N'} db={connection.database} sub={subscribed[CHANNEL]} psub={subscribed[PATTERN]} "
        f"ssub={subscribed[SHARDED]} multi={-1 if queued is None else len(queued.commands)} qbuf=0 qbuf-free=0 "
        f"argv-mem=0 multi-mem={0 if queued is None else queued.held_bytes} obl=0 oll={len(connection.pending)} "
        f"omem={connection.held_bytes} tot-mem={connection.waiting_bytes()} "
        f"cmd={'NULL' if usage is None else usage.name} user={connection.account.name} redir=-1 "
        f"resp={3 if connection.resp3 else 2} "
        f"lib-name={connection.library.get(b'lib-name', '')} lib-ver={connection.library.get(b'lib-ver', '')}\n"
    ).encode()


def _listed(connection: RespConnection, options: list[bytes]) -> list[RespConnection]:
    """Select the clients for CLIENT LIST [TYPE type | ID id …]."""
    if len(options) < 2 or options[0].upper() != b"ID":
        return _matching(connection, dict(clauses(options, 0, {b"TYPE": 1})))
    numbers = dict.fromkeys([integer(text, "an id", 0, INTEGER_MAX, "Invalid client ID") for text in options[1:]])
    return [_others(connection)[number] for number in numbers if number in _others(connection)]


def _matching(connection: RespConnection, filters: dict[bytes, list[bytes]]) -> list[RespConnection]:
    found = list(_others(connection).values())
    for name, (text,) in filters.items():
        if name == b"ID":
            number = integer(text, "ID", 1, INTEGER_MAX, "client-id should be greater than 0")
            found = [one for one in found if one.number == number]
        elif name == b"MAXAGE":
            age_s = integer(text, "MAXAGE", 0, INTEGER_MAX)
            found = [one for one in found if _age_s(one) >= age_s]
        elif name == b"TYPE":
            if text.lower() not in _TYPES:
                raise CallerError(f"Unknown client type '{replies.shown(text)}'")
            found = [one for one in found if _TYPES[one.subscriber is not None] == text.lower()]
        elif name == b"SKIPME":
            if text.lower() not in (b"yes", b"no"):
                raise CallerError("syntax error; SKIPME takes yes or no")
            found = [one for one in found if one is not connection or text.lower() == b"no"]
        else:
            found = [one for one in found if _field(one, name).encode() == text]
    return found


def _field(connection: RespConnection, name: bytes) -> str:
    if name == b"USER":
        return connection.account.name
    return connection.address if name == b"ADDR" else _local_address(connection)


def _kill(connection: RespConnection, options: list[bytes]) -> int:
    found = _matching(connection, {b"SKIPME": [b"yes"], **dict(clauses(options, 0, _FILTERS))})
    for other in found:
        if other is connection:
            connection.server.scheduler.call_soon(connection.close_after_replies)
        else:
            other.kill()
    return len(found)


def _unblock(connection: RespConnection, number: int, how: bytes) -> bool:
    """End another client's blocking command. Only admins can do that to the clients of other users."""
    if how not in (b"", b"TIMEOUT", b"ERROR"):
        raise CallerError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other, account = _others(connection).get(number), connection.account
    if other is None or not other.blocked or not (account.everything or account.name == other.account.name):
        return False
    next(iter(other.blocked.values())).unblock(_UNBLOCKED if how == b"ERROR" else None)
    return True


COMMANDS = [Command("client", client, 2, ANY_NUMBER, "Manage client connections", CONNECTION, group="connection")]
