"""Pipelined connections to one database of a server that speaks RESP: a Redis, or a node of the cluster.

`pages` reads a collection in pages of about the same number of bytes, whatever the size of its elements.
"""

import socket
import ssl
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import hiredis

from quorate.base.errors import BucketFull, CallerError, Forbidden, OutcomeUnknown, PeerError, QuorateError, Unavailable
from quorate.base.limits import MIB
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.connections.link import reply_error
from quorate.server.directory.json_files import reason

Command = Sequence[bytes]
Info = dict[str, str]
READ_WINDOW_BYTES = 32 * 1024
"""The size limit of pipelined read commands. They must fit the socket's buffer, or both sides could block writing."""
REPLY_TIMEOUT_S = 90.0
_RECEIVE_BYTES = 256 * 1024
# The alias has a wider type, because hiredis's type stub allows only commands of one word.
_pack_command: Callable[[Any], bytes] = hiredis.pack_command
_TEMPORARY_ERROR_CODES = ("LOADING", "BUSY", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN")
RESHARDED_MESSAGE = "slots of the Redis Cluster have moved. When the resharding is complete, run the same command again"
RESTARTED_ADVICE = "Check that it still has its data, and start over with --restart"
FIRST_PAGE_ELEMENTS = 32
PAGE_ELEMENTS_MAX = 500
PAGE_BYTES = MIB

NextPageCommand = Callable[[int, Any, int], Command]
"""Builds the command for the next page from the number of elements read, the last element and the page size."""


class KeyRefused(CallerError):
    """One key cannot be copied, but the import can continue with the others."""


@dataclass(eq=False, repr=False)
class Server:
    """A client of one RESP server. It has two connections, so that `call` can fetch a key's next page while
    `pipeline_commands` is still receiving other keys.

    With a `run_id`, it refuses to reconnect to a restarted server: the old SCAN cursors would skip keys, and if the
    server has lost its data, the import would delete the only copy. `advice` is shown if the server closes a connection
    without a reply.
    """

    name: str
    connect: Callable[[], socket.socket]
    greeting: list[Command]
    """The commands to send first on each new connection, such as AUTH and SELECT."""
    run_id: str = ""
    advice: str = ""
    login_advice: str = ""
    fatal_codes: tuple[str, ...] = ()
    """The errors that concern the whole server, and not just one key."""
    restart_advice: str = RESTARTED_ADVICE
    _has_answered: bool = False
    _connections_by_role: dict[str, tuple[socket.socket, hiredis.Reader]] = field(default_factory=dict)

    def call(self, *words: bytes) -> Any:
        """Send one command, and return its reply. An error reply is raised, as in `raise_if_error`."""
        return self.raise_if_error(self.ask(*words))

    def ask(self, *words: bytes) -> Any:
        """Send one command, and return its reply, even if that is an error."""
        (reply,) = self._send_and_receive("single", encode(words), 1)
        return reply

    def pipeline_commands(self, commands: Iterable[Command], window_bytes: int = READ_WINDOW_BYTES) -> Iterator[Any]:
        """Pipeline `commands`, and yield their replies, including errors. After an exception, call `close` to discard
        the unread replies."""
        window, count = bytearray(), 0
        for command in commands:
            window += encode(command)
            count += 1
            if len(window) >= window_bytes:
                yield from self._send_and_receive("pipeline", window, count)
                window, count = bytearray(), 0
        if count:
            yield from self._send_and_receive("pipeline", window, count)

    def pipeline_within(self, requests: Iterable[tuple[Command, int]], reply_bytes_max: int) -> Iterator[Any]:
        """Pipeline `requests`, which are pairs of a command and the expected size of its reply.

        The outstanding replies total at most `reply_bytes_max`, unless a single reply is larger.
        """
        commands, total_bytes = list[Command](), 0
        for command, reply_bytes in requests:
            if total_bytes + reply_bytes > reply_bytes_max:
                yield from self.pipeline_commands(commands)
                commands, total_bytes = [], 0
            commands.append(command)
            total_bytes += reply_bytes
        yield from self.pipeline_commands(commands)

    def pushes_until_pong(self) -> Iterator[list[Any]]:
        """Send PING on the connection of `call`, and yield the RESP3 pushes that arrive before its reply."""
        for reply in self._send_and_receive("single", encode((b"PING",)), sys.maxsize):
            if not isinstance(self.raise_if_error(reply), list):
                return
            yield reply

    def info(self, *sections: bytes) -> Info:
        """Return the fields of the server's INFO reply."""
        lines = self.call(b"INFO", *sections).decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def raise_if_error(self, reply: Any) -> Any:
        """Return `reply` unless it is an error. Raises `KeyRefused`, `Unavailable` if a retry may help, or a fatal
        error."""
        if isinstance(reply, hiredis.ReplyError):
            raise self._translate_error(str(reply))
        return reply

    def close(self) -> None:
        """Close both connections. The next command connects again."""
        while self._connections_by_role:
            self._connections_by_role.popitem()[1][0].close()

    def _translate_error(self, text: str) -> QuorateError:
        code = text.partition(" ")[0]
        if code in ("MOVED", "ASK"):
            return PeerError(RESHARDED_MESSAGE)
        if code == "NOAUTH" and self.login_advice:
            return Forbidden(f"{self.name} refuses access: {text} {self.login_advice}")
        if code in ("NOAUTH", "WRONGPASS", "NOPERM"):
            return Forbidden(f"{self.name} refuses access: {text}")
        if code in self.fatal_codes:
            return CallerError(
                f"{self.name} refuses writes: {text}\nFix that, and run the same command again to resume"
            )
        error = reply_error(text)
        if code in _TEMPORARY_ERROR_CODES or isinstance(error, Unavailable | OutcomeUnknown):
            return Unavailable(f"{self.name}: {text}")
        return BucketFull(f"{self.name}: {error}") if code == "OOM" else KeyRefused(str(error))

    def _send_and_receive(self, role: str, payload: bytes | bytearray, count: int) -> Iterator[Any]:
        try:
            if role not in self._connections_by_role:
                self._open_connection(role)
            connected, reader = self._connections_by_role[role]
            connected.settimeout(REPLY_TIMEOUT_S)
            connected.sendall(payload)
            for _ in range(count):
                while (reply := reader.gets()) is False:
                    data = connected.recv(_RECEIVE_BYTES)
                    if not data:
                        raise ConnectionResetError("the connection was closed")
                    reader.feed(data)
                self._has_answered = True
                yield reply
        except OSError as error:
            # With TLS 1.3, the refusal of a client's certificate arrives after the handshake.
            if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
                raise CallerError(f"{self.name} refuses the TLS connection ({error.reason}). {self.advice}") from None
            advice = (
                f". {self.advice}"
                if self.advice and not self._has_answered and role in self._connections_by_role
                else ""
            )
            raise Unavailable(f"{self.name} does not answer: {reason(error)}{advice}") from None
        except hiredis.ProtocolError:
            raise PeerError(f"{self.name} does not speak the Redis protocol. Check the host and port") from None

    def _open_connection(self, role: str) -> None:
        self._connections_by_role[role] = self.connect(), hiredis.Reader()
        try:
            self._send_greeting(role)
        except QuorateError:
            # Close the connection, or the next command would run without the login, or in the wrong database.
            self._connections_by_role.pop(role)[0].close()
            raise

    def _send_greeting(self, role: str) -> None:
        for command in self.greeting:
            (reply,) = self._send_and_receive(role, encode(command), 1)
            try:
                self.raise_if_error(reply)
            except KeyRefused as error:
                # Cut off the arguments that Redis echoes for an unknown command, because they are the password here.
                cause = str(error).partition(", with args")[0]
                raise CallerError(f"{self.name} refuses {command[0].decode()}: {cause}") from None
        if self.run_id:
            (info,) = self._send_and_receive(role, encode((b"INFO", b"server")), 1)
            if self.run_id.encode() not in self.raise_if_error(info):
                raise CallerError(f"{self.name} has restarted or failed over during the copy. {self.restart_advice}")


def encode(command: Command) -> bytes:
    return _pack_command(tuple(command))


@dataclass
class PageSizer:
    """Chooses `count`, the number of elements in the next page, from the size of the last page.

    `left` and `unread_bytes` describe the unread part of the collection, if they are known.
    """

    count: int = FIRST_PAGE_ELEMENTS
    page_bytes: int = PAGE_BYTES
    left: int = 0
    """The number of unread elements, if it is known."""
    unread_bytes: int = 0
    count_max: int = PAGE_ELEMENTS_MAX

    def __post_init__(self) -> None:
        # Start a large collection with one element, because the first elements may be the large ones.
        if self.unread_bytes > self.page_bytes:
            self.count = 1

    def received(self, elements: int, page: Any) -> None:
        """Adjust `count` after a `page` with this many `elements` has arrived."""
        size_bytes = _reply_bytes(page)
        self.left, self.unread_bytes = self.left - elements, self.unread_bytes - size_bytes
        like_the_last = self.page_bytes * max(1, elements) // (1 + size_bytes)
        count = min(self.count_max, 2 * self.count, like_the_last)
        if self.left > 0 and self.unread_bytes > self.page_bytes:
            count = min(count, self.page_bytes * self.left // self.unread_bytes)
        self.count = max(1, count)


def pages(server: Server, reply: Any, request: NextPageCommand, pace: PageSizer) -> Iterator[list[Any]]:
    """Yield the pages of a list or stream, beginning with `reply`, the first page. Raises the errors of
    `Server.raise_if_error`."""
    done, last = 0, None
    while True:
        if pace.count > 1 and isinstance(reply, Exception) and code_of(reply) is ReplyCode.READ_TOO_LARGE:
            pace.count = 1
        else:
            yield server.raise_if_error(reply)
            if len(reply) < pace.count:
                return
            done, last = done + len(reply), reply[-1]
            pace.received(len(reply), reply)
        reply = server.ask(*request(done, last, pace.count))


def _reply_bytes(reply: Any) -> int:
    return len(reply) if isinstance(reply, bytes) else sum(map(_reply_bytes, reply)) if isinstance(reply, list) else 0
