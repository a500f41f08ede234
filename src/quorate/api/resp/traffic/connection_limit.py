"""Decides which new connections a node admits.

At the limit, the oldest unauthenticated connection makes room, so idle strangers cannot lock out real clients. The
admin ports have a limit of their own, and neither side evicts connections of the other.
"""

from collections.abc import Callable

from quorate.api.resp.traffic.client import Client
from quorate.api.sockets import admin_connections_max
from quorate.base.admission.fair_queue import FairQueue
from quorate.base.measures import ListenerStatistics


class ConnectionLimit:
    """Adds clients to `connections`, and removes them. `count` counts an event by its name."""

    def __init__(
        self,
        connections: dict[int, Client],
        connections_max: int,
        statistics: ListenerStatistics,
        count: Callable[[str], None],
        queue: FairQueue,
    ) -> None:
        self._connections = connections
        self.connections_max = connections_max
        self._statistics = statistics
        self._count = count
        self._queue = queue
        self._unauthenticated: dict[int, Client] = {}
        self._on_admin_ports: dict[int, Client] = {}
        self.ignores_new_clients = False  # If True, new clients wait unanswered until the node has stopped.
        self.holds_new_clients = False  # If True, their input is only buffered (`client_pause`).
        self.is_closed = False
        self.on_empty: list[Callable[[], None]] = []  # Called when the last client has disconnected.

    def admit(self, connection: Client) -> bool:
        """Register a new connection, or return False."""
        if self.is_closed:
            return False
        is_admin = connection.is_on_admin_port
        if self._is_full(is_admin):
            self._queue.note_connection_limit()
            oldest = next((one for one in self._unauthenticated.values() if one.is_on_admin_port == is_admin), None)
            if oldest is None:
                self._statistics.connections_rejected += 1
                return False
            self.forget(oldest)
            oldest.flow.abort()
            self._count("strangers_dropped")
        self._connections[connection.number] = connection
        if is_admin:
            self._on_admin_ports[connection.number] = connection
        connection.flow.ignores_input = self.ignores_new_clients
        if self.holds_new_clients:
            connection.flow.hold_input()
        self.mark_unauthenticated(connection)
        return True

    def _is_full(self, is_admin_port: bool) -> bool:
        if is_admin_port:
            return len(self._on_admin_ports) >= admin_connections_max(self.connections_max)
        return len(self._connections) - len(self._on_admin_ports) >= self.connections_max

    def mark_unauthenticated(self, connection: Client) -> None:
        """Mark a connection as unauthenticated, which makes it a candidate for eviction."""
        connection.stranger = True
        self._unauthenticated[connection.number] = connection

    def mark_authenticated(self, connection: Client) -> None:
        """Protect an authenticated connection from eviction."""
        connection.stranger = False
        self._unauthenticated.pop(connection.number, None)

    def forget(self, connection: Client) -> None:
        """Unregister a connection that has closed."""
        self._unauthenticated.pop(connection.number, None)
        self._on_admin_ports.pop(connection.number, None)
        self._connections.pop(connection.number, None)
        if not self._connections:
            for listener in self.on_empty:
                listener()
