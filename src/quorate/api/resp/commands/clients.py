"""The command CLIENT, which names, lists, unblocks and disconnects clients.

It covers this node's clients, its host's at a shared address, and those of all nodes if the setting `as_redis` is on.

With CLIENT TRACKING, clients keep caches of their own (`api.resp.tracking`).
"""

import re
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Final, cast

from quorate.api.arguments import parse_integer
from quorate.api.resp import replies
from quorate.api.resp.command import CONNECTION, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.refused import REASONS_BY_SUBCOMMAND
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.api.resp.options import INTEGER_MAX, parse_int64, split_clauses
from quorate.api.resp.subscriptions import CHANNEL, PATTERN, SHARDED
from quorate.api.resp.tracking import Tracker, member_of_client
from quorate.api.resp.traits import by_subcommand
from quorate.base import limits, steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import CLIENT_NAME_BYTES_MAX
from quorate.data.rights import Need
from quorate.interface.client_tools import Tool
from quorate.interface.notifications.protocol import TRACKS
from quorate.net.address import unmapped

_KILL_FILTERS: Final = dict.fromkeys((b"ID", b"TYPE", b"USER", b"ADDR", b"LADDR", b"SKIPME", b"MAXAGE"), 1)
_CLIENT_TYPES: Final = (b"normal", b"pubsub", b"master", b"replica", b"slave")
_UNBLOCKED: Final = replies.error("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")
_NO_SUCH_CLIENT: Final = replies.error("ERR", "No such client")
_SUPPORTED_SUBCOMMANDS: Final = (
    "SETINFO, SETNAME, GETNAME, ID, INFO, LIST, KILL, UNBLOCK, REPLY, TRACKING, CACHING, NO-EVICT, NO-TOUCH"
)
_TRACKING_FLAGS: Final = (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP")
_NO_REDIRECT_TARGET: Final = "The client ID you want redirect to does not exist, or belongs to another user"
_DISABLE_TRACKING_FIRST: Final = (
    "before disabling tracking for this client, and then re-enabling it with a different mode"
)


def client(connection: RespConnection, arguments: list[bytes]) -> None:
    account = connection.state.account
    match [arguments[1].upper(), *arguments[2:]]:
        case [b"TRACKING", mode, *options] if mode.upper() == b"ON":
            _start_tracking(connection, options)
        case [b"LIST", *_] as question:
            _run_on_visible_nodes(connection, question, lambda lines: replies.bulk(b"".join(lines)))
        case [b"KILL", address]:
            question = [b"KILL", b"ADDR", address, b"SKIPME", b"no"]
            _run_on_visible_nodes(connection, question, lambda killed: replies.OK if killed else _NO_SUCH_CLIENT)
        case [b"KILL", _, *_] as question:
            _run_on_visible_nodes(connection, question, _encode_client_count)
        case [b"UNBLOCK", number, *how] if len(how) <= 1:
            user = b"" if account.everything else account.name.encode()
            _run_on_visible_nodes(connection, [b"UNBLOCK", number, b"".join(how).upper(), user], _encode_client_count)
        case _:
            connection.reply(_run_local_subcommand(connection, arguments[1], arguments[2:]))


def _encode_client_count(clients: list[bytes]) -> bytes:
    return replies.integer(len(clients))


def _run_on_visible_nodes(
    connection: RespConnection, question: list[bytes], encode: Callable[[list[bytes]], bytes]
) -> None:
    own = answer_client_query(connection.server, question, connection)
    pending = connection.pending_reply()

    def on_answers(others: list[bytes]) -> None:
        pending.fill(encode(own + others))

    members = connection.state.visible_members()
    connection.store.notifications.ask_reachable(members, question, pending.unless_failed(on_answers))


def answer_client_query(
    server: RespListener, question: list[bytes], caller: RespConnection | None = None
) -> list[bytes]:
    """Run this node's part of a CLIENT command. Returns one item per affected client, or raises
    `CallerError`."""
    clients = cast("dict[int, RespConnection]", server.connections)
    match question:
        case [b"LIST", *options]:
            return list(map(_client_info_line, _select_for_list(clients, options)))
        case [b"KILL", *options]:
            return _kill_clients(clients, options, caller)
        case [b"UNBLOCK", number, how, user]:
            return _unblock_client(clients.get(parse_int64(number)), how, user)
        case [b"USER", number] if int(number) in clients:
            return [clients[int(number)].state.account.name.encode()]
        case [b"INVALIDATE", number, *names]:
            return server.tracking.deliver(int(number), names or None)
    return []


def _set_name(connection: RespConnection, name: bytes) -> None:
    connection.state.name = validate_client_name(name)
    if connection.state.tool is None and name in Tool:
        connection.state.tool = Tool(name)


def _run_local_subcommand(connection: RespConnection, action: bytes, rest: list[bytes]) -> bytes:
    match [action.upper(), *rest]:
        case [b"SETINFO", field, text] if field.upper() in (b"LIB-NAME", b"LIB-VER"):
            connection.state.library[field.lower()] = re.sub(rb"[^!-~]", b"_", text[:CLIENT_NAME_BYTES_MAX]).decode()
        case [b"SETNAME", name]:
            _set_name(connection, name)
        case [b"GETNAME"]:
            return replies.optional(connection.state.name or None, connection.state.resp3)
        case [b"ID"]:
            return replies.integer(connection.number)
        case [b"INFO"]:
            return replies.bulk(_client_info_line(connection))
        case [b"TRACKING", mode, *_] if mode.upper() == b"OFF":
            connection.end_tracking()
        case [b"CACHING", choice]:
            _set_caching(connection.tracker, choice.upper())
        case [b"GETREDIR"]:
            return replies.integer(_redirect_id_of(connection.tracker))
        case [b"TRACKINGINFO"]:
            return replies.encode(_tracking_info(connection.tracker), connection.state.resp3)
        case [b"REPLY", mode] if mode.upper() in replies.REPLY_MODES:
            connection.writer.muting = connection.writer.muting or replies.ReplyFilter()
            return replies.REPLY_MODES[mode.upper()]
        case [b"NO-EVICT" | b"NO-TOUCH", _] | [b"SETINFO", _, _]:
            pass
        case _:
            raise _unsupported_error(action, len(rest))
    return replies.OK


def _unsupported_error(action: bytes, argument_count: int) -> CallerError:
    shown = replies.quotable_text(action)
    if reason := REASONS_BY_SUBCOMMAND.get(b"CLIENT " + action.upper()):
        return CallerError(f"'CLIENT {shown}' is not supported: {reason}")
    return CallerError(
        f"'CLIENT {shown}' with {argument_count} arguments is not supported. Supported subcommands: "
        f"{_SUPPORTED_SUBCOMMANDS}"
    )


def validate_client_name(name: bytes) -> bytes:
    if len(name) > CLIENT_NAME_BYTES_MAX or not all(0x20 < byte < 0x7F for byte in name):
        raise CallerError(
            f"a client name must have at most {CLIENT_NAME_BYTES_MAX} printable characters, and no spaces"
        )
    return name


def _connection_age_s(connection: RespConnection) -> int:
    return int(connection.server.now_ms - connection.flow.connected_ms) // 1000


def _local_address(connection: RespConnection) -> str:
    local = None if connection.transport is None else connection.transport.get_extra_info("sockname")
    return f"{unmapped(local[0])}:{local[1]}" if isinstance(local, tuple) else ""


def _client_info_line(connection: RespConnection) -> bytes:
    """Return a client's line for CLIENT LIST. `cmd` is its last unanswered command. Buffer sizes that Quorate does not
    measure are 0."""
    subscribed = [0] * 3 if connection.subscriber is None else list(map(len, connection.subscriber.names))
    queued = connection.pipeline.transaction
    usage = connection.pipeline.pending[-1].usage if connection.pipeline.pending else None
    state = connection.state
    pipeline = connection.pipeline
    idle_ms = connection.server.now_ms - connection.flow.received_ms
    flags = "P" * any(subscribed) + "x" * (queued is not None) + "b" * pipeline.is_blocked()
    flags += "t" * (connection.tracker is not None)
    return (
        f"id={connection.number} addr={state.address} laddr={_local_address(connection)} "
        f"name={state.name.decode()} age={_connection_age_s(connection)} idle={int(idle_ms / 1000)} "
        f"flags={flags or 'N'} db={state.database} sub={subscribed[CHANNEL]} psub={subscribed[PATTERN]} "
        f"ssub={subscribed[SHARDED]} multi={-1 if queued is None else len(queued.commands)} "
        f"watch={len(connection.watched)} qbuf=0 qbuf-free=0 "
        f"argv-mem=0 multi-mem={0 if queued is None else queued.held_bytes} obl=0 oll={len(pipeline.pending)} "
        f"omem={pipeline.held_bytes} tot-mem={connection.flow.waiting_bytes()} "
        f"cmd={'NULL' if usage is None else usage.name} user={state.account.name} "
        f"redir={_redirect_id_of(connection.tracker)} resp={3 if state.resp3 else 2} "
        f"lib-name={state.library.get(b'lib-name', '')} lib-ver={state.library.get(b'lib-ver', '')} "
        f"tot-cmds={state.command_count}\n"
    ).encode()


def _select_for_list(clients: dict[int, RespConnection], options: list[bytes]) -> list[RespConnection]:
    """Select the clients for CLIENT LIST [TYPE type | ID id …]."""
    if len(options) < 2 or options[0].upper() != b"ID":
        return _matching_clients(clients, dict(split_clauses(options, 0, {b"TYPE": 1})))
    numbers = dict.fromkeys([parse_integer(text, "an id", 0, INTEGER_MAX, "Invalid client ID") for text in options[1:]])
    return [clients[number] for number in numbers if number in clients]


def _matching_clients(
    clients: dict[int, RespConnection], filters: dict[bytes, list[bytes]], caller: RespConnection | None = None
) -> list[RespConnection]:
    found = list(clients.values())
    for name, (text,) in filters.items():
        if name == b"ID":
            number = parse_integer(text, "ID", 1, INTEGER_MAX, "client-id should be greater than 0")
            found = [one for one in found if one.number == number]
        elif name == b"MAXAGE":
            age_s = parse_integer(text, "MAXAGE", 0, INTEGER_MAX)
            found = [one for one in found if _connection_age_s(one) >= age_s]
        elif name == b"TYPE":
            if text.lower() not in _CLIENT_TYPES:
                raise CallerError(f"Unknown client type '{replies.quotable_text(text)}'")
            found = [one for one in found if _CLIENT_TYPES[one.subscriber is not None] == text.lower()]
        elif name == b"SKIPME":
            if text.lower() not in (b"yes", b"no"):
                raise CallerError("syntax error; SKIPME takes yes or no")
            found = [one for one in found if one is not caller or text.lower() == b"no"]
        else:
            found = [one for one in found if _filtered_field_of(one, name).encode() == text]
    return found


def _filtered_field_of(connection: RespConnection, name: bytes) -> str:
    if name == b"USER":
        return connection.state.account.name
    return connection.state.address if name == b"ADDR" else _local_address(connection)


def _kill_clients(
    clients: dict[int, RespConnection], options: list[bytes], caller: RespConnection | None
) -> list[bytes]:
    found = _matching_clients(clients, {b"SKIPME": [b"yes"], **dict(split_clauses(options, 0, _KILL_FILTERS))}, caller)
    for other in found:
        if other is caller:
            other.server.scheduler.call_soon(other.flow.close_after_replies)
        else:
            other.kill()
    return [b"OK"] * len(found)


def _unblock_client(other: RespConnection | None, how: bytes, user: bytes) -> list[bytes]:
    """End a client's blocking command, if the client belongs to `user`. An empty `user` matches every client."""
    if how not in (b"", b"TIMEOUT", b"ERROR"):
        raise CallerError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if other is None or not other.pipeline.blocked or user not in (b"", other.state.account.name.encode()):
        return []
    next(iter(other.pipeline.blocked.values())).unblock(_UNBLOCKED if how == b"ERROR" else None)
    return [b"OK"]


# Tracking.


def _start_tracking(connection: RespConnection, words: list[bytes]) -> None:
    """CLIENT TRACKING ON [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN | OPTOUT] [NOLOOP]"""
    server = connection.server
    given = list(split_clauses(words, 0, {b"REDIRECT": 1, b"PREFIX": 1, **dict.fromkeys(_TRACKING_FLAGS, 0)}))
    options = {name for name, _ in given if name in _TRACKING_FLAGS}
    redirects = [
        parse_integer(values[0], "the client id", 1, INTEGER_MAX) for name, values in given if name == b"REDIRECT"
    ]
    if len(redirects) > 1:
        raise CallerError("A client can only redirect to a single other client")
    prefixes = _checked_prefixes(connection.tracker, options, [one[0] for name, one in given if name == b"PREFIX"])
    pending = connection.pending_reply()
    account = connection.state.account
    connection.pipeline.runs_alone = True  # Later reads must wait until all nodes have started to report their writes.

    def finish(reply: bytes) -> None:
        connection.pipeline.runs_alone = False
        pending.fill(reply)

    async def start() -> bytes:
        if redirects:
            users = await _look_up_client_user(server, redirects[0])
            if isinstance(users, Failure):
                return replies.failure(users)
            if not (connection.open and users and (account.everything or users == [account.name.encode()])):
                return replies.error("ERR", _NO_REDIRECT_TARGET)
        tracker = connection.tracker = server.tracking.trackers.setdefault(connection.number, Tracker(connection))
        tracker.options, tracker.prefixes, tracker.redirect = options, prefixes, sum(redirects)
        if prefixes:
            server.tracking.broadcasts[connection.number] = tracker
        await steps.Wait[None](lambda resume: server.store.notifications.listen(TRACKS, lambda: resume(None)))
        tracker.is_ready = True
        return replies.OK

    steps.run(start(), finish)


async def _look_up_client_user(server: RespListener, number: int) -> list[bytes] | Failure:
    """Look up the user of client `number` on that client's node. The list is empty if there is no such client."""
    question = [b"USER", b"%d" % number]
    member = member_of_client(number)
    if member == server.store.self_number():
        return server.answer(question)
    return await steps.Wait[list[bytes] | Failure](partial(server.store.notifications.ask, question, member=member))


def _checked_prefixes(tracker: Tracker | None, options: set[bytes], added: list[bytes]) -> list[bytes]:
    """Return the key prefixes that a client tracks once `added` are included. Without BCAST, there are none. Raises
    `CallerError` for contradictory options."""
    before = options if tracker is None else tracker.options
    if added and b"BCAST" not in options:
        raise CallerError("PREFIX option requires BCAST mode to be enabled")
    if (b"BCAST" in before) != (b"BCAST" in options):
        raise CallerError(f"You can't switch BCAST mode on/off {_DISABLE_TRACKING_FIRST}")
    if b"BCAST" in options and options & {b"OPTIN", b"OPTOUT"}:
        raise CallerError("OPTIN and OPTOUT are not compatible with BCAST")
    if {b"OPTIN", b"OPTOUT"} <= options:
        raise CallerError("You can't use both OPTIN and OPTOUT")
    if {b"OPTIN", b"OPTOUT"} <= options | before:
        raise CallerError(f"You can't switch OPTIN/OPTOUT mode {_DISABLE_TRACKING_FIRST}")
    prefixes = sorted({*added, *([] if tracker is None else tracker.prefixes)})
    if len(prefixes) > limits.TRACKED_PREFIXES_MAX or any(len(one) > limits.KEY_BYTES_MAX for one in added):
        raise CallerError(
            f"a client can track at most {limits.TRACKED_PREFIXES_MAX} prefixes, and none can be longer than the "
            "longest key"
        )
    for shorter, longer in pairwise(prefixes):
        if longer.startswith(shorter):
            raise CallerError(
                f"Prefix '{replies.quotable_text(longer)}' overlaps with '{replies.quotable_text(shorter)}'"
            )
    return prefixes or [b""] * (b"BCAST" in options)


def _set_caching(tracker: Tracker | None, choice: bytes) -> None:
    """CLIENT CACHING YES | NO"""
    mode = {b"YES": b"OPTIN", b"NO": b"OPTOUT"}.get(choice)
    if mode is None:
        raise CallerError("syntax error; CLIENT CACHING takes YES or NO")
    if tracker is None or mode not in tracker.options:
        raise CallerError(f"CLIENT CACHING {choice.decode()} needs tracking in {mode.decode()} mode")
    tracker.caching = True


def _redirect_id_of(tracker: Tracker | None) -> int:
    return -1 if tracker is None else tracker.redirect


def _tracking_info(tracker: Tracker | None) -> dict[str, object]:
    """CLIENT TRACKINGINFO"""
    if tracker is None:
        return {"flags": ["off"], "redirect": -1, "prefixes": []}
    flags = [b"on", *[flag.lower() for flag in _TRACKING_FLAGS if flag in tracker.options]]
    flags += [b"caching-yes" if b"OPTIN" in tracker.options else b"caching-no"] * tracker.caching
    flags += [b"broken_redirect"] * tracker.is_redirect_broken
    return {"flags": flags, "redirect": tracker.redirect, "prefixes": tracker.prefixes}


def _check_in_multi(arguments: list[bytes], database: int) -> None:
    if arguments[1].upper() == b"REPLY":
        raise CallerError("CLIENT REPLY is not allowed inside a transaction; send it before MULTI")


COMMANDS = [
    Command(
        "client",
        client,
        2,
        USUAL_ARGUMENTS_MAX,
        "Manage client connections",
        CONNECTION,
        group="connection",
        check_in_multi=_check_in_multi,
        need=by_subcommand({b"LIST": Need.ADMIN, b"KILL": Need.ACTION}, Need.NOTHING),
    ),
]
