"""One client's session with a `RespServer` over a `FakeStore`, without sockets and with a manual clock."""

import asyncio
from collections.abc import Sequence
from typing import Any

import hiredis

from quorate.api.resp.server import RespServer
from quorate.api.sockets import Timeouts
from tests.support.protocols.fake_store import FakeClock, FakeScheduler, FakeStore

Command = str | Sequence[Any]
"""A line such as "SET k 1", or its words."""
PAUSES_MAX = 20
"""A command may pause before it replies, for example to ask other nodes for a cursor."""


class FakeTransport(asyncio.Transport):
    """Records what the connection does to its socket."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[bytes] = []
        self.reading = True
        self.closed = False
        self.aborted = False
        self.high: int | None = None
        """The high-water mark that the connection has set for its write buffer."""
        self.taken = True
        """True if the client reads the replies that were written."""

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 50_000) if name == "peername" else default

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.closed, "nothing is written after closing"
        self.written.append(bytes(data))

    def is_closing(self) -> bool:
        return self.closed

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.high = high

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def get_write_buffer_size(self) -> int:
        return 0 if self.taken else sum(map(len, self.written))

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = self.aborted = True


def command(*arguments: bytes | str | int) -> bytes:
    """A command as a client sends it."""
    parts = [argument if isinstance(argument, bytes) else str(argument).encode() for argument in arguments]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


class Session:
    """A server and one connection to it. For a node of a cluster, use `ClusterClient`."""

    def __init__(
        self,
        password: str | None = None,
        server: RespServer | None = None,
        timeouts: Timeouts | None = None,
        **options: Any,
    ) -> None:
        if server is None:
            self.clock = FakeClock()
            self.scheduler = FakeScheduler()
            self.store = FakeStore(self.clock)
            self.server = RespServer(self.store, self.clock, self.scheduler, password, timeouts=timeouts, **options)
        else:
            self.server = server
            self.clock = server.clock  # type: ignore[assignment]
            self.scheduler = server.scheduler  # type: ignore[assignment]
            self.store = server.store  # type: ignore[assignment]
        self.transport = FakeTransport()
        self.connection = self.server.connect()
        self.connection.connection_made(self.transport)

    def send(self, *commands: Command) -> None:
        """Send the commands in one write, and do not wait."""
        words = [one.split() if isinstance(one, str) else one for one in commands]
        self.connection.data_received(b"".join([command(*one) for one in words]))

    def hang_up(self) -> None:
        self.connection.connection_lost(ConnectionResetError())

    def time_out(self) -> None:
        """Wait in vain for 100 ms on the fake clock, and then disconnect."""
        self.clock.monotonic += 100
        self.hang_up()

    def close_its_side(self) -> None:
        self.connection.eof_received()

    def receive(self, data: bytes) -> None:
        """Feed bytes from the client, and run the loop until no callback is due."""
        self.connection.data_received(data)
        self.scheduler.run()

    def raw(self, *arguments: bytes | str | int) -> bytes:
        """Send a command, and return the raw bytes of the reply."""
        self.transport.written.clear()
        self.receive(command(*arguments))
        return b"".join(self.transport.written)

    def call(self, *arguments: bytes | str | int) -> Any:
        """Send a command, and return its parsed reply. An error is a `hiredis.ReplyError`."""
        self.raw(*arguments)
        for _ in range(PAUSES_MAX):
            if not self.transport.written:
                self.pass_time(0)
        replies = parse_replies(b"".join(self.transport.written))
        assert len(replies) == 1, f"one command has one reply, not {replies}"
        return replies[0]

    def error(self, *arguments: bytes | str | int) -> str:
        reply = self.call(*arguments)
        assert isinstance(reply, hiredis.ReplyError), reply
        return str(reply)

    def replies(self) -> list[Any]:
        """All replies written since the last call."""
        body = b"".join(self.transport.written)
        self.transport.written.clear()
        return parse_replies(body)

    def pass_time(self, milliseconds: float) -> None:
        """Move both clocks, then let the timers fire."""
        self.clock.monotonic += milliseconds
        self.clock.wall += int(milliseconds)
        self.scheduler.fire_timers()
        self.scheduler.run()


def parse_replies(body: bytes) -> list[Any]:
    reader = hiredis.Reader(notEnoughData=Ellipsis)
    reader.feed(body)
    found = []
    while (reply := reader.gets()) is not Ellipsis:
        found.append(reply)
    assert not reader.has_data(), "replies end where the bytes end"
    return found
