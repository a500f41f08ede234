"""Sends valid and malformed requests to the HTTP port of a simulated node."""

import asyncio
from typing import Final

import uvloop

from quorate.api.http.routes import ROUTES
from quorate.api.http_server import HttpServer
from quorate_testing.fuzz.cluster import FuzzCluster
from quorate_testing.fuzz.findings import Findings
from quorate_testing.fuzz.resp_port import NODES
from quorate_testing.fuzz.sockets import Socket
from quorate_testing.sim.base.random_streams import Streams

REQUESTS_PER_CONNECTION: Final = 30
REQUESTS_PER_HEALTH_CHECK: Final = 5_000
LOOP_ITERATIONS_MAX: Final = 40
"""Maximum number of event loop iterations to wait for the reply to one request."""
HOST: Final = b"127.0.0.1:7400"

PATH_SEGMENTS: Final = (
    *(
        b"carts",
        b"alice",
        b"a%2Fb",
        b"%",
        b"%zz",
        b"%00",
        b"",
        b"..",
        b"k" * 1100,
        b"\xc3\xa9",
        b"%FF",
        b"n1",
        b"x" * 70,
    ),
)
QUERY_STRINGS: Final = (
    *(
        b"r=1",
        b"r=0",
        b"r=99999999999999999999",
        b"w=-1",
        b"timeout_ms=5",
        b"timeout_ms=x",
        b"ttl=10",
        b"ttl=",
        b"limit=3",
    ),
    *(
        b"cursor=AAAA",
        b"cursor=" + b"A" * 1900,
        b"prefix=a",
        b"prefix=%ff",
        b"=",
        b"&&",
        b"nosuch=1",
        b"r=1&r=2",
        b"a" * 3000,
    ),
)
HEADER_LINES: Final = (
    *(b"Quorate-Context: AAAA", b"Quorate-Context: " + b"A" * 9000, b"If-Match: *", b"Content-Type: application/json"),
    *(
        b"Content-Type: \xff",
        b"Origin: http://evil.example",
        b"Authorization: Basic ZGVmYXVsdDp4",
        b"Authorization: Bearer",
    ),
    *(b"Authorization: Basic %%", b"Expect: 100-continue", b"Connection: close", b"Transfer-Encoding: chunked"),
    *(b"Content-Length: 5", b"Content-Length: -1", b"Content-Length: 99999999999999999999", b"Host: evil.example"),
    *(b"X: " + b"y" * 9000, b"no colon", b" folded: x", b"Range: bytes=0-1", b"Upgrade: websocket", b"Accept: */*"),
    *(b"Idempotency-Key: 1", b"X-Request-Id: a b", b"Content-Encoding: gzip", b"Cookie: a=b"),
)
REQUEST_BODIES: Final = (
    *(b"", b"hello", b"{}", b"[]", b"null", b'{"n": 3}', b'{"n": "x"}', b'{"w": 99999999999999999999}', b"{" * 3000),
    *(
        b"5\r\nhello\r\n0\r\n\r\n",
        b"zz\r\n",
        b"FFFFFFFFFFFFFFFF\r\n",
        b"\x00" * 50,
        b'{"member": "n1"}',
        b'{"lost": ["n1"]}',
        b'{"siblings": [{"json": ["\\ud83d"]}], "expires": "2030-01-01T00:00:00Z"}',
    ),
)


class HttpPortFuzzer:
    """Generates and sends the HTTP requests of one seed."""

    def __init__(self, seed: int, faults: Findings) -> None:
        self._findings = faults
        self._rng = Streams(seed).stream("http")
        self.world = FuzzCluster(seed, faults, size=NODES)
        self.world.advance(2_000)
        self.sent = self.refused = 0

    def run(self, messages: int) -> None:
        """Send `messages` requests or fragments, and check that other clients are still served."""
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(self._run(messages))

    async def _run(self, messages: int) -> None:
        machine = self.world.machines[1]
        assert machine.process is not None
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: self._on_loop_error(context))
        server = HttpServer(self.world.node(1), machine.clock, machine.process, addresses=[HOST.decode()])
        socket = self._connect(server)
        for number in range(1, messages + 1):
            if socket.settle() or self._rng.chance(1 / REQUESTS_PER_CONNECTION):
                self.refused += socket.closed
                socket.close()
                socket.settle()
                socket = self._connect(server)
            data = self._random_request()
            self._findings.context = f"{data[:300]!r}"
            self.sent += 1
            await self._exchange(socket, data)
            if number % REQUESTS_PER_HEALTH_CHECK == 0 or number == messages:
                await self._expect_service(server)
        server.abort()

    def _on_loop_error(self, context: dict[str, object]) -> None:
        error = context.get("exception")
        if isinstance(error, BaseException):
            self._findings.record_exception(error)
        else:
            self._findings.add(str(context.get("message")))

    def _connect(self, server: HttpServer) -> Socket:
        socket = Socket()
        socket.connect(server())
        return socket

    async def _exchange(self, socket: Socket, data: bytes) -> bytes:
        """Send bytes, and run the loop until a reply arrives or none can be expected."""
        try:
            socket.feed(data)
        except Exception as error:
            self._findings.record_exception(error)
        for turn in range(LOOP_ITERATIONS_MAX):
            await asyncio.sleep(0)
            if socket.written or socket.closed:
                break
            if turn % 4 == 3:
                self.world.advance(turn)
        return socket.take()

    def _random_request(self) -> bytes:
        if self._rng.chance(0.05):
            return self._rng.token_bytes(1 + self._rng.below(80))
        route = self._rng.choice(ROUTES)
        if "staleness" in route.path and self._rng.chance(0.95):
            route = ROUTES[0]  # Staleness estimates are slow, so usually pick another route.
        segments = [self._rng.choice(PATH_SEGMENTS) if "{" in part else part.encode() for part in route.path.split("/")]
        target = b"/".join(segments)
        if self._rng.chance(0.4):
            target += b"?" + b"&".join(self._rng.choice(QUERY_STRINGS) for _ in range(1 + self._rng.below(3)))
        method = (
            route.method.encode() if self._rng.chance(0.9) else self._rng.choice([b"HEAD", b"PATCH", b"TRACE", b"get"])
        )
        lines = [b"%b %b HTTP/1.1" % (method, target), b"Host: " + HOST]
        lines += [self._rng.choice(HEADER_LINES) for _ in range(self._rng.choice([0, 0, 1, 1, 2, 4]))]
        body = (
            self._rng.choice(REQUEST_BODIES) if route.method not in ("GET", "DELETE") or self._rng.chance(0.05) else b""
        )
        if body and self._rng.chance(0.8):
            lines.append(b"Content-Length: %d" % len(body))
            if self._rng.chance(0.7):
                lines.append(b"Content-Type: application/json")
        data = b"\r\n".join(lines) + b"\r\n\r\n" + body
        if self._rng.chance(0.05):
            at = self._rng.below(len(data))
            data = data[:at] + self._rng.token_bytes(1) + data[at + 1 :]
        return data

    async def _expect_service(self, server: HttpServer) -> None:
        """Check that another client can write and read."""
        self._findings.context = f"another client, after {self.sent} messages"
        socket = self._connect(server)
        value = b"%d" % self.sent
        path = b"/v1/buckets/checked/keys/k HTTP/1.1\r\nHost: " + HOST
        put = b"PUT %b\r\nContent-Length: %d\r\n\r\n%b" % (path, len(value), value)
        stored = await self._exchange(socket, put)
        found = await self._exchange(socket, b"GET %b\r\n\r\n" % path)
        if b" 20" not in stored[:13] or not found.endswith(b"\r\n\r\n" + value):
            self._findings.add(f"another client gets {stored[:60]!r}, {found[:60]!r}")
        socket.close()
        socket.settle()
