"""The supervisor's side of a host's shared addresses: deals connections to the ready workers, and merges their metrics.

The supervisor accepts a connection, and passes its file descriptor to the next worker in turn. It never sees the
client's bytes, so requests cost nothing extra, and TLS ends in the worker.

If no worker is ready, the unready ones get the connections, because operators need them most then. If none serves at
all, the Redis port refuses connections, so that clients try another host, and the supervisor answers health checks.

Connections to the shared ports' admin ports have a queue of their own to each worker, which a crowd cannot fill.

`SO_REUSEPORT` would need no supervisor. But the kernel keeps choosing a worker that hangs, and resets the queued
connections of one that stops. Here those go to another worker.
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from quorate.adapters.host_metrics import WorkerFacts, merge_scrapes
from quorate.adapters.runtime.system import SystemClock
from quorate.base.admission.backlog import Backlog
from quorate.base.limits import HOST_OPEN_WAIT_S, WORKER_SCRAPE_TIMEOUT_S
from quorate.interface.reports.server_figures import HostAsk, WorkerReport
from quorate.net.address import split_address
from quorate.server.addresses import admin_address
from quorate.server.cluster.waiting_health import CONNECTIONS_MAX, health_server
from quorate.server.host.channel import STARTING, Channel, Heartbeat, HostHealth, LateClient, Notice
from quorate.server.host.client_queue import limit_clients, put_client, take_clients
from quorate.server.host.health import WorkerHealth, choose_receivers, judge_host
from quorate.server.host.ledger import HostLedger
from quorate.server.host.shared_port import SharedPort
from quorate.server.network.admin_ports import for_admin_port, is_needed, log_missing
from quorate.server.network.certificates import ClientTls
from quorate.server.network.client_ports import LISTEN_BACKLOG, AcceptedClients
from quorate.server.network.intake import call_later

log = logging.getLogger("quorate.server")


class _PortName(NamedTuple):
    kind: str
    is_admin: bool


class _Queue:
    """The socket pair that carries accepted connections to one worker."""

    def __init__(self) -> None:
        # The supervisor keeps the worker's end too, to take back the clients of a failed worker.
        self.own_end, self.worker_end = socket.socketpair()
        self.own_end.setblocking(False)
        self.worker_end.setblocking(False)

    def close(self) -> None:
        self.own_end.close()
        self.worker_end.close()


class _Link(NamedTuple):
    """The sockets to one worker's process."""

    channel: Channel
    worker_channel: socket.socket
    queue: _Queue
    admin_queue: _Queue


class Gateway:
    """Serves the shared `addresses`, which may have a `client` and an `http` one, while `serving` runs.

    It also serves the admin ports of those that are in `with_admin_port`.
    """

    def __init__(self, addresses: Mapping[str, str], with_admin_port: Mapping[str, str], tls: ClientTls | None) -> None:
        self.workers: dict[str, WorkerHealth] = {}
        """The workers that should run, by name."""
        port = split_address(addresses["client"])[1] if "client" in addresses else 0
        self.ledger = HostLedger(port, SystemClock(), call_later)
        self.on_progress: list[Callable[[], None]] = []
        """Called when a starting worker serves or is ready, before the host is judged. It may add `workers`."""
        self._addresses = {_PortName(kind, False): address for kind, address in addresses.items()}
        self._addresses |= {_PortName(kind, True): admin_address(main) for kind, main in with_admin_port.items()}
        self._tls = tls
        self._links: dict[str, _Link] = {}
        self._ports: dict[_PortName, SharedPort] = {}
        self._dealt = dict.fromkeys(self._addresses, 0)
        """How many connections each port has handed over."""
        self._receivers: list[_Link] = []
        """The workers that get new connections."""
        self._health = STARTING
        self._backlog = Backlog(LISTEN_BACKLOG, self._resize_backlogs, call_later)
        self._serving_s = 0
        self._is_stopping = False
        self._health_checks: AcceptedClients
        self._admin_health_checks: AcceptedClients

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        with (
            health_server(self._tls, lambda: self._health.unready or "connect again to reach a worker") as http,
            closing(AcceptedClients("http", http, CONNECTIONS_MAX, self._tls, http.store.count)) as self._health_checks,
            closing(
                AcceptedClients("http", for_admin_port(http), CONNECTIONS_MAX, self._tls, http.store.count)
            ) as self._admin_health_checks,
        ):
            for name, address in self._addresses.items():
                on_fault = partial(log_missing, address) if name.is_admin else partial(log.error, "%s")
                self._ports[name] = SharedPort(address, partial(self._hand_over, name), on_fault)
            try:
                yield
            finally:
                self._backlog.close()
                for port in self._ports.values():
                    port.close()

    async def connect(self, name: str) -> tuple[int, int, int]:
        """Create the sockets for a new process of a worker. Returns the descriptors that it must inherit."""
        ours, worker_channel = socket.socketpair()
        channel = Channel(partial(self._on_notice, name), self._scrape_workers)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: channel, ours)
        link = self._links[name] = _Link(channel, worker_channel, _Queue(), _Queue())
        return worker_channel.fileno(), link.queue.worker_end.fileno(), link.admin_queue.worker_end.fileno()

    def disconnect(self, name: str) -> None:
        """Close the sockets of a worker whose process has ended, and give its queued clients to the others."""
        self.workers[name].on_stopping()
        self.ledger.remove_worker(name)
        self._update()
        for end in self._links.pop(name, ()):
            end.close()

    def tick(self) -> None:
        """Call this once a second, after the workers' own ticks."""
        self._serving_s = self._serving_s + 1 if self._receivers else 0
        self._update()

    def stop(self) -> None:
        """Take no more clients, and report that the host is not ready."""
        self._is_stopping = True
        self._update()

    def _on_notice(self, name: str, notice: Notice) -> None:
        if isinstance(notice, HostAsk):
            self.ledger.on_ask(notice, self._links[name].channel.send)
        elif isinstance(notice, WorkerReport):
            self.ledger.on_report(name, notice)
        elif isinstance(notice, LateClient):
            self._backlog.on_late_client(notice.lateness)
        else:
            self._on_state(name, notice)

    def _resize_backlogs(self, length: int) -> None:
        for name, port in self._ports.items():
            if not name.is_admin:
                port.limit_backlog(length)
        for link in self._links.values():
            limit_clients(link.queue.own_end, length // len(self._links))

    def _on_state(self, name: str, notice: Notice) -> None:
        worker = self.workers[name]
        is_unchanged = worker.is_responsive and notice == worker.heartbeat
        if isinstance(notice, Heartbeat):
            if not worker.was_ready and not (worker.is_serving and notice.lacking):
                for listener in self.on_progress:
                    listener()
            worker.on_heartbeat(notice)
            self.ledger.add_worker(name, self._links[name].channel.send)
        else:
            worker.on_stopping()
            self.ledger.remove_worker(name)
        if not is_unchanged:
            self._links[name].channel.send(self._health)
            self._update()

    def _update(self) -> None:
        """Adapt the routing, the ports and the host's health to the state of the workers."""
        serving = [worker for worker in self.workers.values() if worker.is_serving]
        best = choose_receivers(serving)
        self._receivers = [] if self._is_stopping else [self._links[worker.name] for worker in best]
        health = HostHealth("this host is stopping") if self._is_stopping else judge_host(list(self.workers.values()))
        self._open_ports(is_ready=not health.unready)
        if not all(port.is_open for name, port in self._ports.items() if not name.is_admin):
            health = replace(health, unusable=health.unusable or health.unready)
        faults = [port.fault for name, port in self._ports.items() if port.fault and not name.is_admin]
        health = HostHealth(faults[0], unusable=faults[0]) if faults else health
        closed = (
            port.fault for name, port in self._ports.items() if name.is_admin and is_needed(self._addresses[name])
        )
        health = replace(health, admin_port_fault=next(filter(None, closed), ""))
        if health != self._health:
            self._health = health
            for worker in serving:
                self._links[worker.name].channel.send(health)
        for link in self._links.values():
            if link not in self._receivers:
                for is_admin, queue in (False, link.queue), (True, link.admin_queue):
                    for kind, client in take_clients(queue.worker_end):
                        self._ports[_PortName(kind, is_admin)].dispatch(client)

    def _open_ports(self, is_ready: bool) -> None:
        for (kind, _), port in self._ports.items():
            if kind == "client" and not self._receivers:
                port.close()
            # Wait a little for the other workers, or the first one would get all clients that are reconnecting.
            elif kind == "http" or is_ready or self._serving_s >= HOST_OPEN_WAIT_S:
                port.open()

    def _hand_over(self, port: _PortName, client: socket.socket) -> bool:
        if not self._receivers and port.kind == "http":
            (self._admin_health_checks if port.is_admin else self._health_checks).serve(client)
            return True
        for _ in self._receivers:
            self._dealt[port] += 1
            link = self._receivers[self._dealt[port] % len(self._receivers)]
            if put_client((link.admin_queue if port.is_admin else link.queue).own_end, port.kind, client):
                return True
        return False

    async def _scrape_workers(self, with_usage: bool) -> str:
        async def scrape(worker: WorkerHealth) -> WorkerFacts:
            text = None
            if worker.is_responsive:
                text = await self._links[worker.name].channel.ask_for_metrics(with_usage, WORKER_SCRAPE_TIMEOUT_S)
            return WorkerFacts(worker.name, text or "", worker.exits, bool(worker.fault()))

        return merge_scrapes(await asyncio.gather(*map(scrape, self.workers.values())))
