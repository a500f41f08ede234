"""Simulated TCP between clients and one port of a node, as Linux and uvloop present it.

- The kernel completes a connection and buffers its input while the node is busy. Beyond the backlog, it drops the
  connection's first packet, and the client resends that after a second.
- The node accepts connections as `server.network.intake` does, with the production budget and backlog.
- A client's close is read after its data, and not while reading is paused. The kernel knows of it earlier.
- A closed client answers a reply with a reset.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Any, Final, NamedTuple

from quorate._platform import TrafficAges
from quorate.api.client_presence import WAIT_MS
from quorate.base.admission.accept_budget import PAUSE_MS, AcceptBudget
from quorate.base.admission.backlog import Backlog
from quorate.base.admission.fair_queue import FairQueue
from quorate_testing.sim.base.loop import Callback, Process
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.machine.event_loop import run_in
from quorate_testing.sim.peak import costs

ONE_WAY_MS: Final = 0.1
RESEND_MS: Final = 1_024
"""Linux rounds its timer of a second up. So a client whose timeout is whole seconds does not connect as it leaves."""


class Host(NamedTuple):
    """What the ports of one process share."""

    loop: VirtualCores
    process: Process
    event_loop: asyncio.AbstractEventLoop
    meter: costs.Meter
    backlog: int
    queue: FairQueue

    def run_soon(self, callback: Callback) -> None:
        self.process.call_soon(partial(run_in, self.event_loop, callback))


class Port:
    """A listening socket. `make_protocol` is the production server's factory."""

    def __init__(
        self, host: Host, make_protocol: Callable[[], Any], read_cost: costs.Cost, write_cost: costs.Cost
    ) -> None:
        self.host = host
        self.read_cost = read_cost
        self.write_cost = write_cost
        self.sockets: dict[Socket, None] = {}
        """Every connection that the node has not closed, including those that wait in the backlog."""
        self._make_protocol = make_protocol
        self._unaccepted: deque[Socket] = deque()
        self._backlog = Backlog(host.backlog, lambda length: None, host.process.call_later)
        self._backlog.length_min = 1  # A slow core needs longer for one connection than a real one for `LENGTH_MIN`.
        self._budget = AcceptBudget(host.queue, *self._read_clocks_ms())
        self._is_accept_due = False

    def connect(self, on_data: Callable[[bytes], None], on_closed: Callback) -> Socket:
        socket = Socket(self, on_data, on_closed)
        self.sockets[socket] = None
        self._enter_backlog(socket)
        return socket

    def reset_all(self) -> None:
        """End all connections, because the process has died."""
        for socket in list(self.sockets):
            socket.release()

    def _enter_backlog(self, socket: Socket) -> None:
        if socket.closed_by_client_us is not None:
            socket.release()
        elif len(self._unaccepted) > self._backlog.length:
            self.host.loop.after_ms(RESEND_MS, partial(self._enter_backlog, socket))
        else:
            socket.note_arrival()
            self._unaccepted.append(socket)
            if not self._is_accept_due:
                self._accept_soon()

    def _accept_soon(self) -> None:
        self._is_accept_due = bool(self._unaccepted)
        if self._is_accept_due:
            self.host.run_soon(self._accept)

    def _accept(self) -> None:
        budget = self._budget
        budget.refill(*self._read_clocks_ms())
        while self._unaccepted and budget.may_accept():
            budget.spend(self._serve(self._unaccepted.popleft()))
        if budget.is_used_up():
            self.host.process.call_later(PAUSE_MS, self._accept_soon)
        else:
            self._accept_soon()

    def _serve(self, socket: Socket) -> float:
        """Serve a client, unless it has already given up on a busy node. Returns the cost in milliseconds."""
        queue = self.host.queue
        meter = self.host.meter
        if queue.is_peak or queue.is_full():
            ages = socket.traffic_ages()
            if lateness := self._budget.lateness(ages.data_ms):
                self._backlog.on_late_client(lateness)
            if (waited_ms := ages.data_ms - ages.packet_ms) >= WAIT_MS:
                meter.spend(costs.DROP)
                socket.release()
                queue.note_lost_wait(waited_ms)
                return meter.duration_ms(costs.DROP)
        meter.spend(costs.ACCEPT)
        socket.serve(self._make_protocol())
        return meter.duration_ms(costs.ACCEPT) + meter.duration_ms(costs.CLOSE)

    def _read_clocks_ms(self) -> tuple[float, float]:
        """Return the time, and the node's processor time."""
        loop = self.host.loop
        return loop.now_us / 1000, loop.used_us[self.host.process] / 1000


class _Input(Enum):
    OPEN = auto()
    CLOSED = auto()
    """The client has closed, and the node has not read that yet."""
    ENDED = auto()
    RESET = auto()


class Socket(asyncio.Transport):
    """One connection. The client calls `send` and `hang_up`, and the node uses it as its transport."""

    def __init__(self, port: Port, on_data: Callable[[bytes], None], on_closed: Callback) -> None:
        super().__init__()
        self._port = port
        self._host = port.host
        self._on_data = on_data
        self._on_closed = on_closed
        self._protocol: Any = None
        self._unread = b""
        self._input = _Input.OPEN
        self._is_reading = False
        self._is_read_due = False
        self._is_closing = False
        self._sent_us = self._received_us = self._host.loop.now_us
        self.closed_by_client_us: int | None = None

    # The client's side.

    def send(self, data: bytes) -> None:
        self._unread += data
        self._received_us = self._host.loop.now_us
        self._read_soon()

    def hang_up(self) -> None:
        if self._input is _Input.OPEN:
            self._input = _Input.CLOSED
            self.closed_by_client_us = self._host.loop.now_us
            self._read_soon()

    def _deliver(self, data: bytes) -> None:
        if self._input is _Input.OPEN:
            self._on_data(data)
        elif self._input is not _Input.ENDED:
            self._input = _Input.RESET
            self._read_soon()
        else:
            self._input = _Input.RESET
            self._is_reading = False  # The event loop no longer polls it, so only the next write fails.

    # The event loop's side.

    def note_arrival(self) -> None:
        """Record that the kernel has completed the connection, and received the data that was waiting for that."""
        self._sent_us = self._received_us = self._host.loop.now_us

    def traffic_ages(self) -> TrafficAges:
        packet_us = self.closed_by_client_us or max(self._received_us, self._sent_us)
        now_us = self._host.loop.now_us
        sent_ms, data_ms, packet_ms = [(now_us - one) / 1000 for one in (self._sent_us, self._received_us, packet_us)]
        return TrafficAges(sent_ms, data_ms, packet_ms, ONE_WAY_MS)

    def serve(self, protocol: Any) -> None:
        self._protocol = protocol
        self.resume_reading()
        protocol.connection_made(self)

    def release(self) -> None:
        """Close the descriptor."""
        self._port.sockets.pop(self, None)
        self._protocol = None
        self._host.loop.after_ms(ONE_WAY_MS, self._on_closed)

    def _read_soon(self) -> None:
        is_readable = bool(self._unread) or self._input in (_Input.CLOSED, _Input.RESET)
        if is_readable and self.is_reading() and not self._is_read_due:
            self._is_read_due = True
            self._host.run_soon(self._read)

    def _read(self) -> None:
        self._is_read_due = False
        if not self.is_reading():
            return
        data, self._unread = self._unread, b""
        if data:
            self._host.meter.spend(self._port.read_cost, len(data))
            self._protocol.data_received(data)
            self._read_soon()
        elif self._input is _Input.RESET:
            self._end(ConnectionResetError())
        else:
            self._input = _Input.ENDED
            if not self._protocol.eof_received():
                self.close()

    def _end(self, error: Exception | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._host.run_soon(partial(self._report_loss, error))

    def _report_loss(self, error: Exception | None) -> None:
        self._host.meter.spend(costs.CLOSE)
        self._protocol.connection_lost(error)
        self.release()

    # The node's side.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._host.meter.spend(self._port.write_cost, len(data))
        if self._input is _Input.RESET:
            self._end(BrokenPipeError())
        elif not self._is_closing:
            self._sent_us = self._host.loop.now_us
            self._host.loop.after_ms(ONE_WAY_MS, partial(self._deliver, bytes(data)))

    def close(self) -> None:
        self._end(None)

    def abort(self) -> None:
        self._end(None)

    def is_closing(self) -> bool:
        return self._is_closing

    def is_reading(self) -> bool:
        return self._is_reading and not self._is_closing

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._read_soon()

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because clients read their replies promptly."""

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "peer_closed":
            return self._is_closing or self._input is not _Input.OPEN
        if name == "traffic_ages":
            return self.traffic_ages()
        return ("127.0.0.1", 50_000) if name == "peername" else default
