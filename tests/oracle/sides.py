"""The two servers: a Redis process on a Unix socket, and a Quorate node in this process, without a network."""

import socket
import subprocess
import time
from pathlib import Path
from typing import Any, Protocol

from quorate.api.resp.server import RespServer
from quorate.dynamo.ring.buckets import BucketProperties
from tests.oracle.replies import ReplyParser
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.programs import find_program
from tests.support.protocols.resp_session import Session, command

TIMEOUT_S = 30
TURNS_MAX = 10_000
PARTITIONS = 4


class Side(Protocol):
    def send(self, commands: list[list[bytes]]) -> None:
        """Send all commands in one write."""
        ...

    def receive(self, count: int) -> list[Any]:
        """Return the replies to the commands that were sent."""
        ...


class RedisProcess:
    """A Redis that has no port and writes no files."""

    def __init__(self, folder: Path, program: str = "redis-server-7.4") -> None:
        self._path = folder / "redis.sock"
        options = {"port": "0", "unixsocket": str(self._path), "save": "", "dir": str(folder)}
        arguments = [part for name, value in options.items() for part in (f"--{name}", value)]
        self._process = subprocess.Popen(
            ["redis-server", *arguments], executable=find_program(program), stdout=subprocess.PIPE, cwd=folder
        )
        assert self._process.stdout is not None
        log = []
        for line in self._process.stdout:
            log.append(line.decode(errors="replace"))
            if b"eady to accept connections" in line:
                return
        raise AssertionError("Redis did not start:\n" + "".join(log))

    def connect(self, protocol: int) -> RedisSide:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(self._path))
        side = RedisSide(connection)
        side.send([[b"HELLO", b"%d" % protocol], [b"FLUSHALL"]])
        side.receive(2)
        return side

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


class RedisSide:
    """One connection to an empty Redis."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._replies = ReplyParser()

    def send(self, commands: list[list[bytes]]) -> None:
        self._socket.sendall(b"".join([command(*arguments) for arguments in commands]))

    def receive(self, count: int) -> list[Any]:
        found: list[Any] = []
        while len(found) < count:
            data = self._socket.recv(1 << 20)
            assert data, "Redis has closed the connection"
            found += self._replies.feed(data)
        return found

    def close(self) -> None:
        self._socket.close()


class QuorateSide:
    """One connection to an empty node, which is a cluster of its own."""

    def __init__(self, protocol: int, uses_consensus: bool = False, as_redis: bool = False) -> None:
        """With `uses_consensus`, the node's buckets have `conflicts=none`."""
        defaults = BucketProperties(1, 1, 1, "none", strict=True) if uses_consensus and not as_redis else None
        self._cluster = SmallCluster(size=1, partitions=PARTITIONS, defaults=defaults, as_redis=as_redis)
        ports = self._cluster.ports[1]
        ports.skew_ms += int(1000 * time.time()) - ports.wall_ms()
        server = RespServer(self._cluster.nodes[1], ports, ports)
        self._session = Session(server=server)
        self._replies = ReplyParser()
        self.send([[b"HELLO", b"%d" % protocol]])
        self.receive(1)

    def send(self, commands: list[list[bytes]]) -> None:
        self._session.send(*commands)

    def pass_time(self, duration_ms: int) -> None:
        self._cluster.world.run(duration_ms)

    def receive(self, count: int) -> list[Any]:
        found: list[Any] = []
        for _ in range(TURNS_MAX):
            self._cluster.world.run(0)
            found += self._replies.feed(b"".join(self._session.transport.written))
            self._session.transport.written.clear()
            if len(found) >= count:
                return found
            self._cluster.world.run(1)
        raise AssertionError(f"Quorate has answered {len(found)} of {count} commands")
