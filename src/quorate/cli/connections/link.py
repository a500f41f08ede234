"""One connection to one node, for commands that send a few requests and end.

These commands use the Python client's connection and errors, not its routing: fetching the ring costs more than a
forwarded request, and `--node` must mean exactly that node. If it names several, the first that responds is used.

If a command has a time limit, requests that the node certainly did not execute are retried until that limit.

If a node's port is full or slow to answer, the link tries its admin port, and then waits for the main port after all.
The main port comes first, because an older node, a load balancer or a firewall may offer no other.
"""

import json
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import wraps
from typing import Any, NamedTuple, Protocol, Self, cast

import click

from quorate.base.errors import (
    BucketFull,
    CallerError,
    Forbidden,
    OutcomeUnknown,
    Overloaded,
    PeerError,
    QuorateError,
    Unavailable,
    with_code,
)
from quorate.base.limits import LIST_PAGE_KEYS_MAX, REQUEST_TIMEOUT_MAX_MS
from quorate.base.members import Member
from quorate.base.plain_text import printable
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.options import json_option, stack_decorators
from quorate.cli.connections.tls import has_certificate, raise_if_alert, tls_context, tls_options, wrap_in_tls
from quorate.client.connections.sockets import Connection
from quorate.client.policy.pauses import Pauses
from quorate.client.wire.credentials import credentials, login_arguments
from quorate.client.wire.protocol import HTTP_PORT_ERROR, AttemptFailure, FailureKind, encode, failure_of_error
from quorate.interface.calls.call import AdminCall
from quorate.interface.client_tools import Tool
from quorate.server.addresses import admin_address, parse_address
from quorate.server.directory.json_files import reason

NODE_DEFAULT = "127.0.0.1:7401"
CONNECT_TIMEOUT_S = 5.0
_PROMPT_S = 0.25
"""How long a main port may take for each step of a new connection, before the link tries the admin port."""
_ADMIN_TIMEOUT_S = 2.0
_crowded_addresses: set[str] = set()
"""The addresses that this process has reached through their admin port. Further links go there first."""
REPLY_TIMEOUT_S = REQUEST_TIMEOUT_MAX_MS / 1000 + 5.0
"""How long to wait for a reply. It exceeds every deadline of a node, so it only expires if the node hangs."""
_KEY_WRITES = ("KV.PUT", "KV.DEL")

_ERRORS_BY_FAILURE_KIND: dict[FailureKind, type[QuorateError]] = {
    FailureKind.REFUSED: CallerError,
    FailureKind.WRONG_TYPE: CallerError,
    FailureKind.BUCKET_FULL: BucketFull,
    FailureKind.FORBIDDEN: Forbidden,
    FailureKind.NOT_SENT: Unavailable,
    FailureKind.UNAVAILABLE: Unavailable,
    FailureKind.UNKNOWN: OutcomeUnknown,
    FailureKind.MALFORMED: PeerError,
}


class _JobStatus(Protocol):
    @property
    def is_running(self) -> bool: ...


class PasswordRefused(CallerError):
    """A node has refused the password. Another node may accept it while the password is being changed."""


class Link:
    """A connection to the first node in `addresses` ("host:port,…") that answers. Raises `Unavailable` if none does.

    With `patience_ms`, connecting and each command are retried for that long. `prefix` is prepended to each command.
    """

    def __init__(
        self,
        addresses: str,
        password: str | None = None,
        reply_timeout_s: float = REPLY_TIMEOUT_S,
        patience_ms: float | None = None,
        prefix: tuple[str, ...] = (),
    ) -> None:
        self._command_prefix = prefix
        self._set_addresses(addresses)
        self._password = password
        self._reply_timeout_s = reply_timeout_s
        self._retry_window_ms = patience_ms
        self._connection: Connection | None = None
        self.incomplete = False
        """True once a listing with the PARTIAL option has returned a page for which too few replicas answered."""
        self._with_retries(self._connect)

    def _set_addresses(self, addresses: str) -> None:
        self._addresses = {each.strip(): parse_address(each.strip(), "--node") for each in addresses.split(",")}
        self._address = next(iter(self._addresses))
        """The address of the current or most recent connection."""

    def command(self, *arguments: bytes | str | int, write: bool = False) -> Any:
        """Send one command, and return its reply: bytes, int, None or a list of those. Raises the node's error.

        If the connection is lost first, it raises `OutcomeUnknown` for a `write`, and `Unavailable` otherwise.
        """
        return self._with_retries(lambda: self._connect_and_send((*self._command_prefix, *arguments), write))

    def _with_retries(self, attempt: Callable[[], Any]) -> Any:
        """Return the result of `attempt`, and retry it within the time limit while it raises `Unavailable`."""
        pauses = Pauses(time.monotonic() * 1000 + (self._retry_window_ms or 0))
        while True:
            try:
                return attempt()
            except Unavailable as error:
                if error.code == ReplyCode.RESTORING:  # A restore may take hours, or wait for an operator.
                    raise
                retry_after_ms = error.retry_after_ms if isinstance(error, Overloaded) else 0
                pause_ms = pauses.next_ms(time.monotonic() * 1000, retry_after_ms)
                if not pause_ms:
                    raise
                time.sleep(pause_ms / 1000)

    def _connect_and_send(self, arguments: tuple[bytes | str | int, ...], write: bool = False) -> Any:
        if self._connection is not None and not self._connection.usable():
            self.close()
        connection = self._connection or self._connect()
        if write and arguments[0] in _KEY_WRITES:  # The node then logs the write, in any bucket.
            self._ask(connection, ("CLIENT", "SETNAME", Tool.OPERATOR.value))
        return self._ask(connection, arguments, write)

    def _ask(self, connection: Connection, arguments: tuple[bytes | str | int, ...], write: bool = False) -> Any:
        texts = [
            each if isinstance(each, bytes) else str(each).encode("utf-8", "surrogateescape") for each in arguments
        ]
        reply = connection.exchange(encode(*texts), self._reply_timeout_s * 1000)
        if isinstance(reply, AttemptFailure):
            self.close()
            if reply.message == HTTP_PORT_ERROR:
                raise Unavailable(f"{self._address} is not a client port: {reply.message}")
            lost = f"{self._address} did not answer: {reply.message}"
            if write:
                raise OutcomeUnknown(f"{lost}; the command may have taken effect. Check before you repeat it")
            raise_if_alert(connection.error, self._address)
            raise Unavailable(f"{lost}; the node has stopped, or this is not its client port")
        if isinstance(reply, Exception):
            raise reply_error(str(reply))
        return reply

    def _connect(self) -> Connection:
        """Connect to the first address whose node answers and accepts the password. Each address is tried once."""
        problems: dict[str, QuorateError] = {}
        for address in self._addresses:
            try:
                return self._connect_to(address)
            except QuorateError as error:
                self.close()
                problems[address] = error
        for telling in (PasswordRefused, Overloaded):
            for problem in problems.values():
                if isinstance(problem, telling):
                    raise problem
        if len(problems) == 1:
            raise problems[self._address]
        kind = CallerError if all(isinstance(problem, CallerError) for problem in problems.values()) else Unavailable
        reasons = "; ".join(f"{address}: {problem}" for address, problem in problems.items())
        raise kind(f"none of these nodes can be used: {reasons}")

    def _connect_to(self, address: str) -> Connection:
        self._address = address
        timeout_s = (
            CONNECT_TIMEOUT_S if self._retry_window_ms is None else min(CONNECT_TIMEOUT_S, self._retry_window_ms / 1000)
        )
        try:
            answering = _open_past_crowd(address, min(timeout_s, self._reply_timeout_s))
            connection = answering or _open(address, timeout_s)
        except OSError as error:
            from quorate.cli.connections.missing_node import explain_missing_node  # noqa: PLC0415 - needed only on failure

            advice = explain_missing_node(address, is_ignored=isinstance(error, TimeoutError))
            raise Unavailable(f"no node answers at {address} ({reason(error)}). {advice}") from None
        self._connection = connection
        if self._password:
            self._ask(connection, ("AUTH", *login_arguments(self._password)))
        elif answering is None and tls_context() is not None:
            # Only a reply shows that the node has accepted the client's certificate. A write must not be the first
            # command, or a refusal that gets lost would leave its outcome unknown.
            self._ask(connection, ("PING",))
        if len(self._addresses) > 1:
            # Check that the server is a Quorate node, and has room for this connection.
            self._ask(connection, ("KV.CLUSTER",))
        return connection

    def call[R](self, call: AdminCall[R]) -> R:
        """Make an operator's call, and return its reply. Raises the same errors as `command`."""
        return call.read_reply(self.command(*call.words(), write=call.is_sent_once))

    def document(self, *arguments: bytes | str | int, write: bool = False) -> Any:
        """Send any command, and decode its JSON reply without a type. This is for tests: commands use `call`."""
        return json.loads(self.command(*arguments, write=write))

    def pages(self, command: Sequence[bytes | str | int], limit: int | None = None) -> Iterator[tuple[list[Any], bool]]:
        """Yield each page of the listing `command`, and whether more may follow, up to `limit` entries in all."""
        cursor = b""
        while limit != 0:
            size = min(limit or LIST_PAGE_KEYS_MAX, LIST_PAGE_KEYS_MAX)
            following, entries, *mark = self.command(*command, "LIMIT", size, *([b"CURSOR", cursor] if cursor else []))
            self.incomplete |= mark[:1] == [1]
            yield entries, bool(following)
            if not following:
                return
            if following == cursor:
                raise CallerError(
                    "the node returned the same page twice. Check that it runs the same version of Quorate as this "
                    "command"
                )
            cursor, limit = following, limit and max(0, limit - len(entries))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.socket.close()
            self._connection = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _open(address: str, timeout_s: float) -> Connection:
    """Raises `OSError` if no connection can be made, and the errors of `wrap_in_tls`."""
    host, port = parse_address(address)
    connected = socket.create_connection((host, port), timeout_s)
    # On macOS, this call fails if the connection was already reset.
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return Connection(wrap_in_tls(connected, host, address))


def _open_past_crowd(address: str, timeout_s: float) -> Connection | None:
    """Return a connection to `address` if it answers promptly, or else to its admin port, or else None.

    Raises `ConnectionRefusedError` or `CallerError` for a fault of the main port that no crowd can cause.
    """
    admin = admin_address(address)
    if not admin:
        return None
    if address not in _crowded_addresses:
        connection = _open_if_reply(address, min(_PROMPT_S, timeout_s / 4), b"PING", _is_reply_to_admitted_client)
        if connection is not None:
            return connection
    _crowded_addresses.discard(address)
    with suppress(ConnectionRefusedError, CallerError):
        port = parse_address(address)[1]
        connection = _open_if_reply(
            admin, min(_ADMIN_TIMEOUT_S, timeout_s / 2), b"KV.MAINPORT", lambda one: one == port
        )
        if connection is not None:
            _crowded_addresses.add(address)
            return connection
    return None


def _open_if_reply(address: str, timeout_s: float, command: bytes, accepts: Callable[[Any], bool]) -> Connection | None:
    """Return a new connection if `accepts` its reply to `command`. Each step may take `timeout_s`."""
    try:
        connection = _open(address, timeout_s)
    except ConnectionRefusedError:
        raise
    except OSError, Unavailable:
        return None
    if accepts(connection.exchange(encode(command), timeout_s * 1000)):
        return connection
    connection.socket.close()
    return None


def _is_reply_to_admitted_client(reply: Any) -> bool:
    """True unless the connection has failed, or the node has refused it with an error."""
    return str(reply).startswith("NOAUTH ") if isinstance(reply, Exception) else not isinstance(reply, AttemptFailure)


class RelayedMember(Member, frozen=True):
    """A member that must be reached through --node."""


class Cluster(NamedTuple):
    """How a command reaches its cluster: the addresses of --node, and the credentials."""

    node: str
    password: str | None

    def link(self, reply_timeout_s: float = REPLY_TIMEOUT_S, patience_ms: float | None = None) -> Link:
        """Connect to the cluster."""
        return Link(self.node, self.password, reply_timeout_s, patience_ms)

    def call[R](self, call: AdminCall[R]) -> R:
        """Make one call on a connection of its own."""
        with self.link() as link:
            return link.call(call)

    def at(self, member: Member) -> MemberRoute:
        """Return the route to `member`: direct, or relayed through --node, as `routed_members` has chosen."""
        if isinstance(member, RelayedMember):
            return MemberRoute(self, ("KV.RELAY", member.name))
        return MemberRoute(self._replace(node=member.client_address))


class MemberRoute(NamedTuple):
    """How a command reaches one member: it connects to `entry`, and begins each request with `prefix`."""

    entry: Cluster
    prefix: tuple[str, ...] = ()

    def link(self, reply_timeout_s: float = REPLY_TIMEOUT_S) -> Link:
        """Connect to the member, directly or through the relaying node."""
        return Link(*self.entry, reply_timeout_s, prefix=self.prefix)

    def call[R](self, call: AdminCall[R]) -> R:
        with self.link() as link:
            return link.call(call)

    def job[Status: _JobStatus](self, start: AdminCall[Status], show: AdminCall[Status]) -> Iterator[Status]:
        """Start a job, and yield its status until it has ended. The node delays its replies, so this needs no sleep."""
        with self.link() as link:
            found = link.call(start)
            while found.is_running:
                yield found
                found = link.call(show)
            yield found


_node_options = stack_decorators(
    click.option(
        "--node",
        envvar="QUORATE_NODE",
        default=NODE_DEFAULT,
        metavar="HOST:CLIENTPORT,…",
        help="Any node of the cluster. If you name several, the first that answers is used."
        f"  [env: QUORATE_NODE; default: {NODE_DEFAULT}]",
    ),
    click.option("--user", envvar="QUORATE_USER", help="User.  [env: QUORATE_USER; default: default]"),
    click.option(
        "--password", envvar="QUORATE_PASSWORD", help="Password of the cluster, or of --user.  [env: QUORATE_PASSWORD]"
    ),
    tls_options,
    json_option,
)


def node_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options of every command that talks to a running node: --node, --user, --password, --tls and --json.

    The command receives `cluster` and `as_json`.
    """

    @wraps(function)
    def command(*arguments: Any, node: str, user: str | None, password: str | None, **options: Any) -> Any:
        if user and password is None and sys.stdin.isatty():
            password = click.prompt(f"Password of {printable(user)}", hide_input=True, err=True)
        try:
            return function(*arguments, cluster=Cluster(node, credentials(user, password)), **options)
        except Forbidden as error:
            if code_of(error) is not ReplyCode.NOT_ADMIN:
                raise
            # Name the command that the user typed, instead of the internal request in the node's error.
            name = click.get_current_context().command_path
            who = "the certificate's user" if has_certificate() and not password else f"user '{user or 'default'}'"
            raise Forbidden(f"`{name}` needs admin rights, which {who} does not have") from None

    return cast(F, _node_options(command))


def reply_error(text: str) -> QuorateError:
    """Convert a RESP error reply to the exception that its first word stands for."""
    if text.startswith("NOAUTH "):
        cause = "the certificate names no user, so " if has_certificate() else ""
        return PasswordRefused(f"{cause}this cluster needs a password; give it with --password or QUORATE_PASSWORD")
    if text.startswith("WRONGPASS "):
        return PasswordRefused("the password is wrong, or there is no such user")
    if text.startswith("NOTLS "):
        return CallerError("this cluster needs TLS. Use --tls, or name the CA of its certificates with --ca")
    failure = failure_of_error(text)
    if failure.kind is FailureKind.OVERLOADED:
        message = f"{failure.message}; retry in {failure.retry_after_ms} ms"
        return Overloaded(message, failure.retry_after_ms)
    return with_code(_ERRORS_BY_FAILURE_KIND[failure.kind](failure.message), failure.code)
