"""Commands on the connection itself, such as HELLO, AUTH, PING, SELECT, RESET and QUIT.

After a failed SELECT, the connection refuses all commands until a valid SELECT arrives. Otherwise the commands
pipelined behind it would run in the wrong database.
"""

from collections.abc import Callable
from typing import Any

from quorate.api.logins import FAILURES_WITHOUT_DELAY, Login, Outcome
from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.api.resp.client_state import CONSISTENT_READS, LOCAL_READS, REPLICA_READS
from quorate.api.resp.command import CONNECTION, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.clients import validate_client_name
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import parse_database_number
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.rights import Need

REDIS_VERSION = "7.4.0"
"""The Redis version that the node reports. Clients choose their commands by it."""
_DEFAULT_USER = b"default"
_TOO_MANY_FAILURES = "too many wrong passwords on this connection"
_REFUSAL_DELAY_MS = 5.0
"""How long the refusal of a login is delayed, so that a client that keeps guessing passwords cannot keep the event loop
busy."""


def hello(connection: RespConnection, arguments: list[bytes]) -> None:
    """HELLO [2|3 [AUTH user password] [SETNAME name]]. If any part fails, nothing changes."""
    resp3 = connection.state.resp3
    if len(arguments) > 1:
        if arguments[1] not in (b"2", b"3"):
            connection.reply(replies.error("NOPROTO", "unsupported protocol version; use 2 or 3"))
            return
        resp3 = arguments[1] == b"3"
    credentials, name = _parse_hello_options(arguments)
    if credentials is None and not connection.flow.authenticated:
        connection.reply(replies.error("NOAUTH", "Authentication required: send HELLO with AUTH user password"))
        return

    def greet() -> bytes:
        if name is not None:
            connection.state.name = name
        connection.state.resp3 = resp3
        master = connection.state.lost_master() or connection.state.reported_master()
        greeting: dict[str, Any] = {
            "server": "redis",
            "version": REDIS_VERSION,
            "proto": 3 if resp3 else 2,
            "id": connection.number,
            "mode": "standalone" if connection.server.as_redis else "cluster",
            "role": "master" if master is None else "replica",
            "modules": [],
        }
        return replies.encode(greeting, resp3)

    if credentials is None:
        connection.reply(greet())
    else:
        _log_in(connection, *credentials, greet)


def _parse_hello_options(arguments: list[bytes]) -> tuple[tuple[bytes, bytes] | None, bytes | None]:
    credentials = name = None
    at = 2
    while at < len(arguments):
        option = arguments[at].upper()
        if option == b"AUTH" and at + 2 < len(arguments):
            credentials = (arguments[at + 1], arguments[at + 2])
            at += 3
        elif option == b"SETNAME" and at + 1 < len(arguments):
            name = validate_client_name(arguments[at + 1])
            at += 2
        else:
            # Do not quote the unknown option in the error: it may be a password whose AUTH keyword is missing.
            raise CallerError("syntax error in HELLO option; expected AUTH user password, or SETNAME name")
    return credentials, name


def auth(connection: RespConnection, arguments: list[bytes]) -> None:
    user, password = (_DEFAULT_USER, arguments[1]) if len(arguments) == 2 else (arguments[1], arguments[2])
    if connection.server.logins.initial is not None and len(arguments) == 2:
        raise CallerError("AUTH <password> called without any password configured for the default user")
    _log_in(connection, user, password, lambda: replies.OK)


def _log_in(connection: RespConnection, user: bytes, password: bytes, accepted: Callable[[], bytes]) -> None:
    """Check credentials, and reply with `accepted()` if they are valid. Later commands wait, since clients pipeline
    commands that depend on the login."""
    logins = connection.server.logins
    pending = connection.pending_reply()
    connection.pipeline.runs_alone = True

    def judged(outcome: Outcome) -> None:
        connection.pipeline.runs_alone = False
        if isinstance(outcome, Login):
            connection.log_in(outcome)
            logins.log_login(outcome, connection.state.address)
            pending.fill(accepted())
        elif outcome.retry_after_ms:
            pending.fill(replies.failure(Failure("overloaded", outcome.message, [], outcome.retry_after_ms)))
        else:
            connection.state.failed_logins += 1
            pending.fill(replies.error("WRONGPASS", "invalid username-password pair or user is disabled."))

    def turn_away() -> None:
        connection.pipeline.runs_alone = False
        logins.audit.login(user.decode(errors="backslashreplace"), connection.state.address, _TOO_MANY_FAILURES)
        pending.fill(replies.error("WRONGPASS", f"{_TOO_MANY_FAILURES}: this one was not checked. Reconnect"))

    if connection.state.failed_logins < FAILURES_WITHOUT_DELAY:
        logins.check(user, password, connection.state.address, judged)
    else:
        connection.server.scheduler.call_later(_REFUSAL_DELAY_MS, turn_away)


def ping(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.reply(replies.PONG if len(arguments) == 1 else replies.bulk(arguments[1]))


def echo(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.reply(replies.bulk(arguments[1]))


def reply_ok(connection: RespConnection, arguments: list[bytes]) -> None:
    """Accept ASKING. It changes nothing, because any node serves any key."""
    connection.reply(replies.OK)


def choose_reads(connection: RespConnection, arguments: list[bytes]) -> None:
    """READONLY [LOCAL] allows local reads (`local_reads`), and READWRITE ends them. Writes work after both."""
    if len(arguments) == 1:
        connection.state.reads = REPLICA_READS if arguments[0].upper() == b"READONLY" else CONSISTENT_READS
    elif arguments[1].upper() == b"LOCAL":
        connection.state.reads = LOCAL_READS
    else:
        raise CallerError("syntax error: expected READONLY or READONLY LOCAL")
    connection.reply(replies.OK)


def select(connection: RespConnection, arguments: list[bytes]) -> None:
    try:
        number = parse_database_number(arguments[1])
    except CallerError:
        connection.hold("the last SELECT was refused; send a valid SELECT to continue", _ALLOWED_AFTER_BAD_SELECT)
        raise
    connection.release()
    _reply_in_database(connection, number, replies.OK)


def _reply_in_database(connection: RespConnection, number: int, reply: bytes) -> None:
    """Switch to the database `number` once all earlier commands have ended, and then send `reply`."""

    def switch() -> bytes:
        connection.state.database = number
        return reply

    if number == connection.state.database:
        connection.reply(reply)
    else:
        connection.after_earlier_commands(switch)


def reset(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.state.resp3 = False
    connection.state.name = b""
    connection.state.reads = CONSISTENT_READS
    connection.watched = {}
    connection.set_unordered(False)
    connection.end_subscriptions()
    connection.end_tracking()
    connection.log_in_without_password()
    _reply_in_database(connection, 0, (b"" if connection.writer.muting is None else replies.REPLY_ON) + b"+RESET\r\n")


def quit_(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.reply(replies.OK)
    connection.flow.close_after_replies()


def refuse_http_request(connection: RespConnection, arguments: list[bytes]) -> None:
    """Close a connection that sends an HTTP request. A web page can make a browser send one, and its body must not run
    as commands."""
    text = "this is the Redis protocol port; HTTP has its own port, by default this one plus 100"
    if arguments[-1] == b"HTTP/1.1":
        head = f"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {len(text) + 1}\r\n"
        connection.reply(f"{head}Connection: close\r\n\r\n{text}\n".encode())
    else:
        connection.reply(replies.error("ERR", text))
    connection.flow.close_after_replies()


def _echo_in_script(call: Call, arguments: list[bytes]) -> bytes:
    return replies.bulk(arguments[1]) if len(arguments) > 1 else replies.PONG


def _select_in_script(call: Call, arguments: list[bytes]) -> bytes:
    call.selected = parse_database_number(arguments[1])
    return replies.OK


def _check_same_database(arguments: list[bytes], database: int) -> None:
    if parse_database_number(arguments[1]) != database:
        raise CallerError("a transaction cannot change the database; send SELECT before MULTI")


def kv_main_port(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.MAINPORT returns the port that this admin port belongs to, or 0 on a main port.

    Two main ports can imply the same admin port. So the command line checks this before it sends a password.
    """
    connection.reply(replies.integer(connection.state.main_port))


BEFORE_AUTHENTICATION: list[Command] = [
    Command(
        "kv.mainport",
        kv_main_port,
        1,
        1,
        "The port that this admin port belongs to",
        CONNECTION,
        group="kv",
        need=Need.NOTHING,
    ),
    Command(
        "hello",
        hello,
        1,
        USUAL_ARGUMENTS_MAX,
        "Choose the protocol version",
        CONNECTION,
        group="connection",
        need=Need.NOTHING,
    ),
    Command("auth", auth, 2, 3, "Authenticate with a password", CONNECTION, group="connection", need=Need.NOTHING),
    Command(
        "quit", quit_, 1, USUAL_ARGUMENTS_MAX, "Close the connection", CONNECTION, group="connection", need=Need.NOTHING
    ),
    Command("reset", reset, 1, 1, "Reset the connection's state", CONNECTION, group="connection", need=Need.NOTHING),
]
ALWAYS_ALLOWED = {
    command.name.upper().encode(): command for command in BEFORE_AUTHENTICATION if command.name in ("quit", "reset")
}
"""The commands that work in every state of a connection."""
_SELECT = Command(
    "select",
    select,
    2,
    2,
    "Choose a database",
    CONNECTION,
    group="connection",
    in_script=_select_in_script,
    check_in_multi=_check_same_database,
    need=Need.NOTHING,
)
_ALLOWED_AFTER_BAD_SELECT: dict[bytes, Command] = {b"SELECT": _SELECT, **ALWAYS_ALLOWED}
HTTP_TRAP_COMMANDS: dict[bytes, Command] = {
    name: Command(
        "http", refuse_http_request, 1, USUAL_ARGUMENTS_MAX, "Refuse an HTTP request on this port", need=Need.NOTHING
    )
    for name in (b"POST", b"HOST:")
}
COMMANDS = [
    *BEFORE_AUTHENTICATION,
    Command(
        "ping",
        ping,
        1,
        2,
        "Test the connection",
        CONNECTION,
        group="connection",
        in_script=_echo_in_script,
        need=Need.NOTHING,
    ),
    Command(
        "echo",
        echo,
        2,
        2,
        "Return the argument",
        CONNECTION,
        group="connection",
        in_script=_echo_in_script,
        need=Need.NOTHING,
    ),
    _SELECT,
    Command("readonly", choose_reads, 1, 2, "Allow local reads", CONNECTION, group="cluster", need=Need.NOTHING),
    Command("readwrite", choose_reads, 1, 1, "End local reads", CONNECTION, group="cluster", need=Need.NOTHING),
    Command("asking", reply_ok, 1, 1, "Accepted; changes nothing", CONNECTION, group="cluster", need=Need.NOTHING),
]
