"""Gives each process the production Redis and HTTP servers, behind simulated sockets."""

from functools import partial
from typing import Final, Literal, NamedTuple

from quorate.api.http_server import HttpServer
from quorate.api.logins import logins_for_password
from quorate.api.resp.server import RespServer
from quorate.base.admission.window import WINDOW_SIZES, WindowSizes
from quorate.base.limits import CLIENT_CONNECTIONS_MAX, HTTP_CONNECTIONS_MAX
from quorate.metadata.users import User, hash_generated_password
from quorate.server.network.client_ports import LISTEN_BACKLOG
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.machine.event_loop import event_loop_of, run_in
from quorate_testing.sim.peak import costs
from quorate_testing.sim.peak.sockets import Host, Port

Protocol = Literal["redis", "http"]

OTHER_USER: Final = "reports"
OTHER_PASSWORD: Final = "the password of a simulated user"
_SCALED_COUNT_MIN: Final = 2
"""With fewer requests in flight, a node would idle whenever it waits for a peer."""
_USERS: Final = {OTHER_USER: User(write=["*"], passwords=[hash_generated_password(OTHER_PASSWORD.encode(), bytes(16))])}


class Servers(NamedTuple):
    redis: RespServer
    http: HttpServer
    ports: dict[Protocol, Port]


class FrontEnds:
    """The servers of all running nodes."""

    def __init__(self, cluster: Cluster, meter: costs.Meter, as_redis: bool, slowdown: float) -> None:
        self._cluster = cluster
        self._meter = meter
        self._as_redis = as_redis
        self._slowdown = slowdown
        self.servers: dict[int, Servers] = {}
        cluster.on_death = self._on_process_death

    def open_ports(self) -> None:
        """Start the servers of the nodes that have become ready."""
        for number, machine in self._cluster.machines.items():
            if machine.ready and number not in self.servers:
                self.servers[number] = self._make_servers(number)

    def ports(self) -> list[Port]:
        return [port for servers in self.servers.values() for port in servers.ports.values()]

    def _make_servers(self, number: int) -> Servers:
        machine = self._cluster.machines[number]
        node, process, clock = machine.node, machine.process, machine.clock
        assert node is not None and process is not None
        queue = node.load.queue
        queue.sizes = WindowSizes(*map(self._scale, WINDOW_SIZES))
        queue.window = queue.sizes.initial
        queue.refusals.per_tick = self._scale(queue.refusals.per_tick)
        logins = logins_for_password(clock, process, None, node.count)
        logins.renew(_USERS)
        redis = RespServer(
            node,
            clock,
            process,
            connections_max=self._scale(CLIENT_CONNECTIONS_MAX),
            logins=logins,
            memory=node.load.memory,
            queue=queue,
        )
        redis.configured_as_redis = self._as_redis
        node.consensus.groups.preferred_leader = redis.sentinel.preferred_leader
        event_loop = event_loop_of(process, clock)
        http = run_in(
            event_loop,
            partial(
                HttpServer,
                node,
                clock,
                process,
                connections_max=self._scale(HTTP_CONNECTIONS_MAX),
                logins=logins,
                memory=node.load.memory,
                queue=queue,
            ),
        )
        http.redis = redis
        rng = self._cluster.streams.stream("commands", number, machine.incarnations)
        redis.database.random = http.database.random = rng.random
        machine.front_ends += [redis, http]
        host = Host(self._meter.cores, process, event_loop, self._meter, self._scale(LISTEN_BACKLOG), redis.queue)
        ports: dict[Protocol, Port] = {
            "redis": Port(host, redis.connect, costs.REDIS_READ, costs.REDIS_WRITE),
            "http": Port(host, http, costs.HTTP_READ, costs.HTTP_WRITE),
        }
        return Servers(redis, http, ports)

    def _scale(self, count: int) -> int:
        """Return how many requests or connections take a slow core as long as `count` take a real one."""
        return max(_SCALED_COUNT_MIN, round(count / self._slowdown))

    def _on_process_death(self, number: int) -> None:
        if number in self.servers:
            for port in self.servers.pop(number).ports.values():
                port.reset_all()


def start_idle_servers(cluster: Cluster) -> None:
    """Give each node this workload's servers, for a cluster to which no client will connect."""
    FrontEnds(cluster, costs.Meter(VirtualCores(callback_us=0)), as_redis=False, slowdown=1).open_ports()
