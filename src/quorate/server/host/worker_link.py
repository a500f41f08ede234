"""A worker's side of its host: sends heartbeats, and serves the connections that the supervisor has accepted."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from typing import Final

from quorate.adapters.host_metrics import CONTENT_TYPE
from quorate.api.http.connection import HttpConnection
from quorate.api.http.handlers.health import scrape_node
from quorate.api.http_server import HttpServer
from quorate.api.resp.commands.reports.node_state import WorkerReporter
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.peers.shared_address import SharedAddress
from quorate.api.resp.server import RespServer
from quorate.base.limits import WORKER_SCRAPE_TIMEOUT_S
from quorate.interface.reports.server_figures import HostAsk, HostReport, HostRequest
from quorate.interface.store import Store
from quorate.node.node import Node
from quorate.server.host.channel import STARTING, Channel, Heartbeat, HostHealth, LateClient, Notice, Stopping
from quorate.server.host.client_queue import take_clients
from quorate.server.network.client_ports import AcceptedClients
from quorate.server.network.intake import Intake

_HEARTBEAT_MS: Final = 1_000.0

HostLink = tuple[int, int, int]
"""The descriptors from `Gateway.connect`: the channel, the queue of the main ports, and that of the admin ports."""


class WorkerLink:
    """Connects `node` to its supervisor. Implements `interface.host.Host`."""

    def __init__(self, node: Node, resp: RespServer, http: HttpServer) -> None:
        self._node = node
        self._resp = resp
        self._http = http
        self._health = STARTING
        self._channel = Channel(self._on_notice, self._scrape_node)
        self._address = SharedAddress(node, resp.scheduler, self._channel.send)
        self._reporter = WorkerReporter(resp)

    @asynccontextmanager
    async def serving(
        self, descriptors: HostLink, ports: Mapping[str, AcceptedClients], admin_ports: Mapping[str, AcceptedClients]
    ) -> AsyncIterator[None]:
        """Serve the host's clients while the block runs."""
        loop = asyncio.get_running_loop()
        # Use copies, because a node that has rebuilt its store serves again in the same process.
        channel, queue, admin_queue = [socket.socket(fileno=os.dup(descriptor)) for descriptor in descriptors]
        await loop.connect_accepted_socket(lambda: self._channel, channel)
        with queue, admin_queue, closing(self._channel):
            intakes = [
                self._open_intake(queue, ports, lambda lateness: self._channel.send(LateClient(lateness))),
                self._open_intake(admin_queue, admin_ports, lambda _: None),
            ]
            self._node.ports.tasks.add("heartbeat", self._send_heartbeat, 0)
            try:
                yield
            finally:
                for intake in intakes:
                    intake.close()
                self._channel.send(self._reporter.answer(HostAsk(0, HostRequest())))  # The host keeps these counts.
                self._channel.send(Stopping())
                self._address.close()

    def connect_redis(self) -> RespConnection:
        """Create the protocol object of a connection to the host's Redis address."""
        connection = self._resp.connect()
        connection.state.host = self._address
        return connection

    def connect_http(self) -> HttpConnection:
        """Create the protocol object of a connection to the host's HTTP address."""
        connection = self._http()
        connection.host = self
        return connection

    def unready_reason(self, bucket: bytes | None = None) -> str:
        if bucket is not None:
            return self._health.unusable or self._node.unready_reason(bucket)
        if self._health.degraded and not self._health.unready and not are_other_hosts_degraded(self._node):
            return self._health.degraded
        return self._health.unready

    @property
    def admin_port_fault(self) -> str:
        return self._health.admin_port_fault

    async def scrape(self, with_usage: bool) -> tuple[str, bytes] | None:
        text = await self._channel.ask_for_metrics(with_usage, 2 * WORKER_SCRAPE_TIMEOUT_S)
        return None if text is None else (CONTENT_TYPE, text.encode())

    def _open_intake(
        self, queue: socket.socket, ports: Mapping[str, AcceptedClients], on_late_client: Callable[[float], None]
    ) -> Intake:
        def take() -> tuple[AcceptedClients, socket.socket] | None:
            return next(((ports[kind], client) for kind, client in take_clients(queue)), None)

        return Intake(queue, take, self._node.load.queue, on_late_client)

    def _send_heartbeat(self) -> float:
        node = self._node
        lacking = node.unready_reason()
        heartbeat = Heartbeat(
            lacking,
            has_left=not node.view.is_member,
            has_faulty_disk=bool(node.verdict.unfit_reason()),
            is_last_resort=bool(lacking) and not node.admin.readiness.fault(),
        )
        self._channel.send(heartbeat)
        return _HEARTBEAT_MS

    def _on_notice(self, notice: Notice) -> None:
        if isinstance(notice, HostHealth):
            self._health = notice
        elif isinstance(notice, HostAsk):
            self._channel.send(self._reporter.answer(notice))
        elif isinstance(notice, HostReport):
            self._address.on_report(notice)

    async def _scrape_node(self, with_usage: bool) -> str:
        _, text = await scrape_node(self._http, with_usage)
        return text.decode()


def are_other_hosts_degraded(node: Store) -> bool:
    """True if this region has other hosts, and each of them lacks a worker.

    A degraded host then stays ready. Otherwise one failing worker on each host would leave a load balancer with none.
    """
    members = node.ring().members
    own = next((member for member in members if member.number == node.self_number()), None)
    others = [member for member in members if own and member.region == own.region and member.host != own.host]
    degraded = {member.host for member in others if not node.reachable(member.number)}
    return bool(others) and all(member.host in degraded for member in others)
