"""Sends valid and malformed commands to the client port of a simulated node, before and after login."""

from typing import Final

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.commands.refused import REASONS_BY_COMMAND
from quorate.api.resp.server import RespServer
from quorate_testing.fuzz.cluster import FuzzCluster
from quorate_testing.fuzz.findings import Findings
from quorate_testing.fuzz.sockets import Socket
from quorate_testing.sim.base.random_streams import Streams

PASSWORD: Final = "correct horse"
COMMANDS_PER_CONNECTION: Final = 40
"""A connection is replaced after about this many commands."""
NODES: Final = 4
"""One more than the number of replicas, so that many commands are forwarded."""
COMMANDS_PER_HEALTH_CHECK: Final = 5_000
"""Number of commands between two health checks."""

ARGUMENT_CHOICES: Final = (
    *(
        b"",
        b"0",
        b"1",
        b"-1",
        b"7",
        b"100",
        b"9223372036854775807",
        b"99999999999999999999",
        b"1.5",
        b"nan",
        b"*",
        b"?",
    ),
    *(
        b"k",
        b"carts:k",
        b"carts:",
        b":",
        b"{t}k",
        b"{}",
        b"k" * 4097,
        b"k" * 4140 + b"*",
        b"b" * 65 + b":k",
        b"\x00",
        b"\xff\xfe",
        b"\r\n",
    ),
    *(b"EX", b"PX", b"EXAT", b"KEEPTTL", b"NX", b"GET", b"CTX", b"R", b"W", b"TIMEOUT", b"OP", b"TYPE", b"COUNT"),
    *(b"MATCH", b"PREFIX", b"LIMIT", b"CURSOR", b"AUTH", b"default", b"SETNAME", b"SLOTS", b"NODES", b"DOCS", b"LIST"),
    *(
        b"n",
        b"ttl",
        b"conflicts",
        b"lww",
        b"all",
        b"maxmemory",
        b"value",
        b"[a-",
        b"\\",
        b"AAAA",
        b"A" * 1900,
        b"=" * 50,
    ),
)
ARGUMENT_PLACEHOLDER: Final = b"?"
COMMAND_TEMPLATES: Final = tuple(
    tuple(shape.split())
    for shape in (
        *(b"SCAN 0 MATCH ?", b"SCAN 0 MATCH ? COUNT ?", b"KV.KEYS carts CURSOR ?", b"KV.KEYS carts PREFIX ? LIMIT ?"),
        *(b"KV.RANGE carts:{a} FROM ? TO ?", b"KV.RANGE {a} CURSOR ? REV VALUES", b"KV.RANGE ? LIMIT ?"),
        *(b"KV.PUT carts:k ? CTX ?", b"KV.PUT k v TTL ?", b"KV.PUT k v TYPE ? OP ?", b"KV.GET k R ? TIMEOUT ?"),
        *(b"SET k v PX ?", b"SET k v EXAT ?", b"EXPIRE k ?", b"PEXPIREAT k ?", b"SETEX k ? v", b"MSET k ? carts:k ?"),
        *(b"MULTI", b"MULTI", b"EXEC", b"EXEC", b"SUBSCRIBE k ?", b"PSUBSCRIBE ? k*", b"PUBLISH k ?", b"UNSUBSCRIBE ?"),
        *(
            b"KV.DEL k CTX ? OP ?",
            b"GETEX k PX ?",
            b"SET k v KEEPTTL",
            b"MGET ? ? ?",
            b"DEL ? ? ?",
            b"KV.BUCKET carts n ?",
        ),
    )
)
"""Templates of commands that reach other nodes."""
PROTOCOL_FRAGMENTS: Final = (
    *(b"*", b"$", b"\r\n", b"*3\r\n", b"$5\r\n", b"$-1\r\n", b"*-1\r\n", b"*1000000000\r\n", b"$99999999999\r\n"),
    *(
        b"*1\r\n$4\r\nPING",
        b"PING\r\n",
        b"GET k\r\n",
        b"GET 'k\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00",
    ),
    *(b"*2\r\n$3\r\nGET\r\n$1\r\nkX", b"\x00" * 30, b"+OK\r\n", b"*1\r\n:5\r\n", b"*0\r\n", b" " * 100),
)


def command(arguments: list[bytes]) -> bytes:
    """Encode a command as a client would."""
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in arguments)


class RespPortFuzzer:
    """Generates and sends the commands of one seed. If `authenticated`, it logs in first."""

    def __init__(self, seed: int, faults: Findings, authenticated: bool) -> None:
        self._findings = faults
        self._authenticated = authenticated
        self._rng = Streams(seed).stream("resp")
        self._command_names = [*ALL_COMMANDS, *REASONS_BY_COMMAND, b"NOSUCH"]
        self.world = FuzzCluster(seed, faults, size=NODES)
        self.world.advance(2_000)
        machine = self.world.machines[1]
        assert machine.process is not None
        self._server = RespServer(self.world.node(1), machine.clock, machine.process, PASSWORD)
        self._socket = self._connect()
        self.sent = self.refused = 0

    def run(self, messages: int) -> None:
        """Send `messages` commands or fragments, and check that other clients are still served."""
        for number in range(1, messages + 1):
            if self._socket.settle() or self._rng.chance(1 / COMMANDS_PER_CONNECTION):
                self.refused += self._socket.closed
                self._socket.close()
                self._socket.settle()
                self._socket = self._connect()
            self._send_random_command()
            if number % COMMANDS_PER_HEALTH_CHECK == 0 or number == messages:
                self._expect_service()

    def _connect(self) -> Socket:
        socket = Socket()
        socket.connect(self._server.connect())
        if self._authenticated:
            hello = [b"HELLO", self._rng.choice([b"2", b"3"]), b"AUTH", b"default", PASSWORD.encode()]
            socket.feed(command(hello))
            self.world.advance(0)
            socket.take()
        return socket

    def _send_random_command(self) -> None:
        data = self._random_command()
        if self._rng.chance(0.05):
            at = self._rng.below(len(data))
            data = data[:at] + self._rng.token_bytes(1) + data[at + 1 :]
        self._findings.context = f"{data[:300]!r}"
        self.sent += 1
        cut = self._rng.below(len(data) + 1) if self._rng.chance(0.2) else len(data)
        try:
            self._socket.feed(data[:cut])
            self._socket.feed(data[cut:])
        except Exception as error:
            self._findings.record_exception(error)
        self.world.advance(self._rng.choice([0, 0, 0, 1, 30]))
        self._socket.take()

    def _random_command(self) -> bytes:
        if self._rng.chance(0.1):
            return self._rng.choice(PROTOCOL_FRAGMENTS)
        if self._rng.chance(0.05):
            return self._rng.token_bytes(1 + self._rng.below(60))
        if self._rng.chance(0.4):
            shape = self._rng.choice(COMMAND_TEMPLATES)
            return command(
                [self._rng.choice(ARGUMENT_CHOICES) if word == ARGUMENT_PLACEHOLDER else word for word in shape]
            )
        words = [self._rng.choice(ARGUMENT_CHOICES) for _ in range(self._rng.choice([0, 1, 1, 2, 2, 3, 4, 5, 9]))]
        name = self._rng.choice(self._command_names)
        if b"STALENESS" in name and self._rng.chance(0.95):
            name = b"PING"  # Staleness estimates are slow, so usually send a cheap command instead.
        return command([name, *words])

    def _expect_service(self) -> None:
        """Check that another client can log in, write and read."""
        self._findings.context = f"another client, after {self.sent} messages"
        socket = Socket()
        socket.connect(self._server.connect())
        socket.feed(command([b"HELLO", b"2", b"AUTH", b"default", PASSWORD.encode()]))
        self.world.advance(20)
        socket.take()
        socket.feed(command([b"SET", b"checked", b"%d" % self.sent]) + command([b"GET", b"checked"]))
        self.world.advance(2_000)
        answer, expected = socket.take(), b"+OK\r\n$%d\r\n%d\r\n" % (len(str(self.sent)), self.sent)
        if answer != expected:
            self._findings.add(f"another client gets {answer[:100]!r}")
        socket.close()
        socket.settle()
