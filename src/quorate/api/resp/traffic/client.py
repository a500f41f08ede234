"""What the listener needs of a connection. It is separate because the connection imports the listener."""

import asyncio

from quorate.api.resp.traffic.flow_control import FlowControl
from quorate.api.resp.traffic.pipeline import Pipeline, ReplyOwner


class Client(ReplyOwner):
    """A connection as the listener sees it. `RespConnection` implements and documents the methods."""

    def __init__(self, pipeline: Pipeline, flow: FlowControl, number: int) -> None:
        super().__init__(pipeline)
        self.flow = flow
        self.number = number
        """The id that CLIENT ID shows."""
        self.clock_ms = flow.connected_ms
        """A cached monotonic time (`RespConnection.read_clock`)."""
        self.stranger = True
        """True until the client has run a command while authenticated. At the connection limit, the oldest such client
        is evicted."""
        self.is_on_admin_port = False

    @property
    def open(self) -> bool:
        """True until the connection is lost."""
        return self.flow.transport is not None

    @property
    def transport(self) -> asyncio.Transport | None:
        return self.flow.transport

    def flush(self) -> None:
        raise NotImplementedError

    def flush_soon(self) -> None:
        raise NotImplementedError

    def overdue(self, now_ms: float) -> bool:
        raise NotImplementedError

    def kill(self) -> None:
        raise NotImplementedError

    def renew_login(self) -> None:
        raise NotImplementedError
