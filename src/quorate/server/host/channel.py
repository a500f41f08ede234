"""The messages between a worker and its supervisor, and the socket that carries them as JSON lines.

The events on a worker's stdout cannot serve here: they are dropped when the pipe is full, and one scrape fills it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, cast

import msgspec

from quorate.base.limits import HOST_MESSAGE_BYTES_MAX, HOST_SCRAPES_MAX
from quorate.interface.reports.server_figures import HostAsk, HostReport, WorkerReport


class Heartbeat(msgspec.Struct, frozen=True, tag=True):
    """A serving worker sends this once a second, from its event loop."""

    lacking: str = ""
    """Why the worker is not ready, or empty."""
    has_left: bool = False
    """True if the worker is no longer a member, and only hands over its last data."""
    has_faulty_disk: bool = False
    is_last_resort: bool = False
    """True if the worker is unready only because it is cut off or catching up, so that it may serve some buckets."""


class Stopping(msgspec.Struct, frozen=True, tag=True):
    """The worker takes no more clients, and sends no more heartbeats."""


class LateClient(msgspec.Struct, frozen=True, tag=True):
    """The worker has got a client too late (`base.admission.backlog`)."""

    lateness: float


class HostHealth(msgspec.Struct, frozen=True, tag=True):
    """The supervisor sends this to all workers when it changes. All reasons are empty on a healthy host."""

    unready: str = ""
    """Why the host is not ready: it is still starting, has no ready worker, or its disk is faulty."""
    degraded: str = ""
    """Describes the workers that keep failing, while the others serve."""
    unusable: str = ""
    """Why the host should get no clients even as a last resort, whatever a single worker could serve."""
    admin_port_fault: str = ""
    """Why the admin port of a shared address is closed."""


STARTING: Final = HostHealth("this host is starting", unusable="this host is starting")


class ScrapeAsk(msgspec.Struct, frozen=True, tag=True):
    id: int
    with_usage: bool


class ScrapeReply(msgspec.Struct, frozen=True, tag=True):
    id: int
    text: str


Notice = Heartbeat | Stopping | LateClient | HostHealth | HostAsk | WorkerReport | HostReport
_decode = msgspec.json.Decoder(Notice | ScrapeAsk | ScrapeReply).decode


class Channel(asyncio.Protocol):
    """One end of the socket. `on_notice` receives the other end's notices, and `scrape` answers its scrapes."""

    def __init__(self, on_notice: Callable[[Notice], None], scrape: Callable[[bool], Awaitable[str]]) -> None:
        self._on_notice = on_notice
        self._scrape = scrape
        self._transport: asyncio.Transport
        self._partial_line = bytearray()
        self._last_id = 0
        self._awaited_replies: dict[int, asyncio.Future[str]] = {}
        self._answers: set[asyncio.Task[None]] = set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        *ends, rest = data.split(b"\n")
        for end in ends:
            self._on_line(bytes(self._partial_line) + end)
            self._partial_line.clear()
        if len(self._partial_line) < HOST_MESSAGE_BYTES_MAX:
            self._partial_line += rest

    def send(self, message: Notice | ScrapeAsk | ScrapeReply) -> None:
        """Send `message`, unless the other end is gone, or has long stopped reading."""
        if not self._transport.is_closing() and self._transport.get_write_buffer_size() < HOST_MESSAGE_BYTES_MAX:
            self._transport.write(msgspec.json.encode(message) + b"\n")

    async def ask_for_metrics(self, with_usage: bool, timeout_s: float) -> str | None:
        """Return the other end's metrics, or None if it does not answer in time."""
        if len(self._awaited_replies) >= HOST_SCRAPES_MAX:
            return None
        self._last_id += 1
        ask = ScrapeAsk(self._last_id, with_usage)
        self._awaited_replies[ask.id] = asyncio.get_running_loop().create_future()
        self.send(ask)
        try:
            return await asyncio.wait_for(self._awaited_replies[ask.id], timeout_s)
        except TimeoutError:
            return None
        finally:
            del self._awaited_replies[ask.id]

    def close(self) -> None:
        self._transport.close()
        for task in self._answers:
            task.cancel()

    def _on_line(self, line: bytes) -> None:
        try:
            message = _decode(line)
        except ValueError:
            return  # A worker that has rebuilt its store may resume reading in the middle of a line.
        if isinstance(message, ScrapeAsk):
            task = asyncio.create_task(self._answer_scrape(message))
            self._answers.add(task)
            task.add_done_callback(self._answers.discard)
        elif isinstance(message, ScrapeReply):
            reply = self._awaited_replies.get(message.id)
            if reply is not None and not reply.done():
                reply.set_result(message.text)
        else:
            self._on_notice(message)

    async def _answer_scrape(self, ask: ScrapeAsk) -> None:
        self.send(ScrapeReply(ask.id, await self._scrape(ask.with_usage)))
