"""Ends a stopping node's connections between pipelines, because clients resend a pipeline that was cut in two.

The protocol does not mark the end of a pipeline: input that follows a reply may be the rest of this pipeline, or the
next one. So the node withholds the last byte of its replies. For two `INCR`s it sends `:1\\r\\n:1\\r`. The client
sends whatever remains of its pipeline, but cannot begin another, and falls silent. The node then sends the byte, and
ignores all further input. The client can safely resend that input to another node.

A client that sends without waiting for replies may never fall silent. It is stopped between two commands.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final, cast

from quorate.api.resp.traffic.client import Client

POLL_MS: Final = 20
SILENT_POLLS: Final = 5
"""Silence is counted in polls, so that a stall of this node does not count as a client's silence."""
_PATIENT_POLLS: Final = 50
"""How long all other clients wait for one that keeps sending, stalls within a command, or does not read."""


class WithholdingTransport:
    """Wraps a transport, and keeps back the last byte written."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._withheld = b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        data = self._withheld + data
        self._withheld = data[-1:]
        self._transport.write(data[:-1])

    def release(self) -> asyncio.Transport:
        if self._withheld and not self._transport.is_closing():
            self._transport.write(self._withheld)
        self._withheld = b""
        return self._transport

    def close(self) -> None:
        self.release().close()


class LastPipelines:
    """Lets each of `connections` finish one more pipeline."""

    def __init__(self, connections: Mapping[int, Client]) -> None:
        self._connections = connections
        self._polls = 0

    def poll(self) -> bool:
        """Return True once all pipelines are answered. Call this every `POLL_MS`."""
        self._polls += 1
        # Quorate's own clients, which are unordered, retry safely.
        finished = [self._advance(one) for one in list(self._connections.values()) if not one.pipeline.unordered]
        return all(finished)

    def _advance(self, client: Client) -> bool:
        flow = client.flow
        if flow.transport is None:
            return True
        if not flow.is_last_pipeline:
            flow.is_last_pipeline = True
            flow.transport = cast(asyncio.Transport, WithholdingTransport(flow.transport))
            client.pipeline.wake_blocked()
        has_input = flow.reading_paused or flow.parser.in_command
        flow.silent_polls = 0 if has_input else flow.silent_polls + 1
        is_late = self._polls > _PATIENT_POLLS
        if flow.silent_polls > SILENT_POLLS or (is_late and not has_input and client.pipeline.transaction is None):
            flow.ignores_input = True
        transport: object = flow.transport
        if flow.ignores_input and isinstance(transport, WithholdingTransport):
            flow.transport = transport.release()
        is_running = bool(client.pipeline.pending) or flow.waiting_command is not None
        if is_late:
            return not is_running or flow.writing_paused
        return flow.ignores_input and not is_running and not flow.transport.get_write_buffer_size()
