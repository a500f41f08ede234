"""One of a host's shared ports, on which the supervisor accepts connections for its workers."""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate._platform import set_socket_option
from quorate.base.errors import StartupError
from quorate.server.network.client_ports import bind

_ACCEPTED_PER_ITERATION: Final = 64
_PAUSE_S: Final = 0.01


class SharedPort:
    """Passes each connection to `hand_over`, which returns False if no worker has room for it.

    The port then pauses, and further clients wait in the kernel's backlog. `on_fault` gets the first of consecutive
    failures to listen.
    """

    def __init__(
        self, address: str, hand_over: Callable[[socket.socket], bool], on_fault: Callable[[StartupError], None]
    ) -> None:
        self._address = address
        self._hand_over = hand_over
        self._on_fault = on_fault
        self._loop = asyncio.get_running_loop()
        self._listener: socket.socket | None = None
        self._waiting: deque[socket.socket] = deque()
        self._pause: asyncio.TimerHandle | None = None
        self.fault = ""
        """Why the last attempt to listen has failed, or empty."""

    @property
    def is_open(self) -> bool:
        return self._listener is not None

    def open(self) -> None:
        """Start listening. Safe to call repeatedly."""
        if self._listener is not None:
            return
        try:
            self._listener = bind(self._address, "client")
        except StartupError as error:
            if not self.fault:
                self._on_fault(error)
            self.fault = str(error)
        else:
            self.fault = ""
            self._loop.add_reader(self._listener, self._accept)

    def close(self) -> None:
        """Refuse new connections, and close those that wait. Safe to call repeatedly."""
        if self._listener is not None:
            self._loop.remove_reader(self._listener)
            self._listener.close()
            self._listener = None
        while self._waiting:
            self._waiting.pop().close()

    def limit_backlog(self, length: int) -> None:
        if self._listener is not None:
            self._listener.listen(length)

    def dispatch(self, client: socket.socket) -> None:
        """Hand over a connection now, or as soon as a worker has room."""
        if self._waiting or not self._hand_over(client):
            self._waiting.append(client)
            self._pause_accepting()

    def _accept(self) -> None:
        assert self._listener is not None
        for _ in range(_ACCEPTED_PER_ITERATION):
            try:
                client, _ = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # Usually there are too many open files.
                self._pause_accepting()
                return
            client.setblocking(False)
            set_socket_option(client, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.dispatch(client)

    def _pause_accepting(self) -> None:
        if self._listener is not None:
            self._loop.remove_reader(self._listener)
        if self._pause is None:
            self._pause = self._loop.call_later(_PAUSE_S, self._resume)

    def _resume(self) -> None:
        self._pause = None
        while self._waiting and self._hand_over(self._waiting[0]):
            self._waiting.popleft()
        if self._waiting:
            self._pause_accepting()
        elif self._listener is not None:
            self._loop.add_reader(self._listener, self._accept)
