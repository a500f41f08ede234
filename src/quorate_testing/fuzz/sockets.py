"""A fake asyncio transport, for feeding bytes to a server without a network."""

import asyncio
from typing import Any, Final

ANSWER_BYTES_MAX: Final = 1 << 20
"""Maximum size of the buffered replies."""


class Socket(asyncio.Transport):
    """Buffers everything that the server writes, and reports a close to the protocol."""

    def __init__(self) -> None:
        super().__init__()
        self.protocol: Any = None
        self.written = bytearray()
        self.written_bytes = 0
        self.reading = True
        self.closed = False
        self._loss_reported = False

    def connect(self, protocol: Any) -> None:
        self.protocol = protocol
        protocol.connection_made(self)

    def feed(self, data: bytes) -> None:
        """Deliver bytes from the client, unless the connection is closed or reading is paused."""
        if not self.closed and self.reading:
            self.protocol.data_received(data)

    def take(self) -> bytes:
        """Return the bytes written since the last call, truncated to `ANSWER_BYTES_MAX`."""
        taken = bytes(self.written)
        self.written.clear()
        return taken

    def settle(self) -> bool:
        """Report a pending close to the protocol, as the event loop would. Returns True if the connection has ended."""
        if self.closed and not self._loss_reported:
            self._loss_reported = True
            self.protocol.connection_lost(None)
        return self.closed

    # The transport methods that protocols call.

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 50_000) if name == "peername" else default

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written_bytes += len(data)
        if len(self.written) < ANSWER_BYTES_MAX:
            self.written += data

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def is_reading(self) -> bool:
        return self.reading

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = True
