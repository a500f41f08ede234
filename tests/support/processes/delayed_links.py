"""Links with a delay on loopback: data that enters one end leaves the other later, in both directions.

Connecting is not delayed, because the kernel accepts the connection. So a client notices the distance only in the
replies, as it would behind any proxy. `quorate_testing.trials.switch` delays every packet, and needs root.
"""

import asyncio
import threading
from collections import deque
from types import TracebackType
from typing import Self, cast

WAITING_BYTES_MAX = 1 << 20
"""The most bytes in flight in one direction of a connection. Reading pauses above this."""


class _LinkEnd(asyncio.Protocol):
    """One end of a delayed connection. The data that it receives leaves at `other_end`."""

    def __init__(self, delay_s: float) -> None:
        self.other_end: _LinkEnd | None = None
        self._delay_s = delay_s
        self._delayed_chunks: deque[bytes] = deque()
        self._delayed_bytes = 0
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._forward_after_delay(data)

    def connection_lost(self, _: Exception | None) -> None:
        self._forward_after_delay(b"")

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def _forward_after_delay(self, data: bytes) -> None:
        """Forward `data` when its delay has passed. Empty data closes the other end."""
        self._delayed_chunks.append(data)
        self._delayed_bytes += len(data)
        if self._delayed_bytes > WAITING_BYTES_MAX and self._transport is not None:
            self._transport.pause_reading()
        asyncio.get_running_loop().call_later(self._delay_s, self._deliver_oldest_chunk)

    def _deliver_oldest_chunk(self) -> None:
        data = self._delayed_chunks.popleft()
        self._delayed_bytes -= len(data)
        if (
            self._transport is not None
            and not self._transport.is_closing()
            and self._delayed_bytes <= WAITING_BYTES_MAX
        ):
            self._transport.resume_reading()
        assert self.other_end is not None
        if data and self.other_end._transport is not None:
            self.other_end._transport.write(data)
        elif not data:
            self.other_end.close()


class DelayedLinks:
    """A context manager for TCP proxies that add latency. `to()` opens one, and exiting closes them all."""

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._servers: list[asyncio.Server] = []
        self._ends: list[_LinkEnd] = []
        return self

    def __exit__(self, *_: type[BaseException] | BaseException | TracebackType | None) -> None:
        self._loop.call_soon_threadsafe(self._close)
        self._thread.join()
        self._loop.close()

    def to(self, address: str, one_way_ms: float, port: int = 0) -> str:
        """Return a new loopback address that forwards to `address`, with a delay of `one_way_ms` in each direction."""
        return asyncio.run_coroutine_threadsafe(self._listen(address, one_way_ms / 1000, port), self._loop).result(10)

    async def _listen(self, address: str, delay_s: float, port: int) -> str:
        host, _, far_port = address.rpartition(":")

        def accepted() -> _LinkEnd:
            near, far = _LinkEnd(delay_s), _LinkEnd(delay_s)
            near.other_end, far.other_end = far, near
            self._ends += [near, far]
            self._tasks.add(task := self._loop.create_task(connect(near, far)))
            task.add_done_callback(self._tasks.discard)
            return near

        async def connect(near: _LinkEnd, far: _LinkEnd) -> None:
            try:
                await self._loop.create_connection(lambda: far, host, int(far_port))
            except OSError:
                near.close()

        self._tasks: set[asyncio.Task[None]] = set()
        server = await self._loop.create_server(accepted, "127.0.0.1", port)
        self._servers.append(server)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    def _close(self) -> None:
        for server in self._servers:
            server.close()
        for end in self._ends:
            end.close()
        self._loop.call_soon(self._loop.stop)
