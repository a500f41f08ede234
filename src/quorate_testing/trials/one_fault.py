"""The one-fault check (`sim/one_fault/clients.py`) on real hosts. A real Redis gives the right replies."""

import asyncio
import secrets
import shutil
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

from quorate_testing.processes import WAIT_S, LaunchError
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.mixed.redis_port import NOT_DONE, UNKNOWN, Words, to_model_reply
from quorate_testing.sim.one_fault.clients import CONFLICTS, FAULTS, FLAP_MAX_MS, LOSS_PERCENTS, Clients, Exchange, Key
from quorate_testing.sim.one_fault.commands import comparable
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.dialogues import exchange
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.hosts import RECOVERY_S, Host, new_hosts
from quorate_testing.trials.namespaces import Namespaces

REDIS_PROGRAMS: Final = ("redis-server-7.4", "redis-server")
REPLY_TIMEOUT_S: Final = 45.0
"""Longer than any fault, so that clients get the first replies of a host that resumes."""
_THINKING_MS: Final = 400.0
_BUSY_MS: Final = 700.0
"""For this long around a fault's start and end, clients think a tenth as long."""
_BAD_LINK_MS: Final = (3_000, 15_000)
_RECOVERY_OF_TCP_MS: Final = 2_000
"""After lost packets, a connection can stay silent until it times out, although the host passes its health check."""

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@asynccontextmanager
async def real_redis(folder: Path) -> AsyncIterator[Connection]:
    """Run a Redis on a Unix socket in `folder`. Raises `Skipped` if none is installed."""
    program = next(filter(None, map(shutil.which, REDIS_PROGRAMS)), None)
    if program is None:
        raise Skipped("the program `redis-server` is not installed; install it")
    path = str(folder / "redis.sock")
    options = ("--port", "0", "--unixsocket", path, "--save", "")
    process = await asyncio.create_subprocess_exec(program, *options, stdout=subprocess.DEVNULL)
    try:
        reader, writer = await _connect_to_redis(path)
        yield reader, writer
        writer.close()
    finally:
        process.kill()
        await process.wait()


async def _connect_to_redis(path: str) -> Connection:
    ends_s = time.monotonic() + WAIT_S
    while time.monotonic() < ends_s:
        with suppress(OSError):
            return await asyncio.open_unix_connection(path)
        await asyncio.sleep(0.05)
    raise LaunchError("Redis did not start")


class OneFaultTrial:
    """One trial. It is also the `World` of its clients."""

    def __init__(
        self, folder: Path, network: Namespaces, redis: Connection, shape: Sequence[int], as_redis: bool
    ) -> None:
        self._network = network
        self._redis = redis
        self._redis_lock = asyncio.Lock()
        self._password = secrets.token_hex(16)
        self._hosts = new_hosts(folder, network, shape, as_redis, self._password)
        self._log = folder / "faults.log"
        self._idle: dict[tuple[str, int], list[Connection]] = defaultdict(list)
        self._faulty: Host | None = None
        self._began_s = time.monotonic()
        self._busy_until_ms = 0.0
        self.clients = Clients(self, as_redis)
        self.faults: Counter[str] = Counter()

    async def run(self, seed: int, clients: int, goes_on: Callable[[int, float], bool]) -> None:
        """Inject faults while `goes_on(faults so far, minutes under load)`."""
        streams = Streams(seed)
        tasks: list[asyncio.Task[None]] = []
        try:
            await self._start_cluster()
            self._began_s = time.monotonic()
            tasks = [
                asyncio.create_task(self.clients.run_client(streams.stream("client", one))) for one in range(clients)
            ]
            await self._inject_faults(streams.stream("faults"), goes_on)
            self.clients.is_stopping = True
            await asyncio.gather(*tasks)
            self.clients.check_availability()
        finally:
            for task in tasks:
                task.cancel()
            for connections in self._idle.values():
                for _, writer in connections:
                    writer.close()
            for host in self._hosts:
                host.kill()

    async def _start_cluster(self) -> None:
        for host in self._hosts:
            host.start()
        await self._wait_ready()
        address = f"{self._hosts[0].ip}:7401"
        for name in CONFLICTS:
            await ask(address, self._password, "KV.BUCKET", name, f"conflicts={name}", timeout_s=WAIT_S)
        await self._wait_for(self._is_converted, "the bucket `none` was not converted")

    async def _is_converted(self) -> bool:
        """On busy cores, `KV.BUCKET` replies while the conversion still runs."""
        addresses = [f"{host.ip}:{port}" for host in self._hosts for port in host.client_ports()]
        found = [await ask(one, self._password, "KV.BUCKET", "none", timeout_s=WAIT_S) for one in addresses]
        return all(one["conflicts"] == "none" for one in found)

    async def _wait_for(self, condition: Callable[[], Awaitable[bool]], problem: str) -> None:
        ends_ms = self.now_ms() + 1000 * RECOVERY_S
        while not await condition():
            if self.now_ms() > ends_ms:
                raise LaunchError(problem)
            await self.sleep(1_000)

    async def _wait_ready(self) -> None:
        for host in self._hosts:
            await host.wait_ready()

    async def _inject_faults(self, rng: SeededRng, goes_on: Callable[[int, float], bool]) -> None:
        kinds: list[str] = []
        while goes_on(self.faults.total(), self.now_ms() / 60_000):
            # Each kind comes once before any repeats. Later rounds have more of the kinds that end quickly.
            pool = (*FAULTS, *("pause", "pause", "isolate") * 2) if self.faults else FAULTS
            kinds = kinds or rng.sample(pool, len(pool))
            await self._sleep_until_change(rng.uniform(1_000, 3_000))
            self._faulty = rng.choice(self._hosts)
            kind = kinds.pop()
            if kind in ("loss", "flap"):
                await self._disturb_link(kind, self._faulty, rng)
            else:
                await self._inject(kind, self._faulty, fault_length_ms(rng))
            await self.sleep(_BUSY_MS)
            await self._wait_ready()
            self._faulty = None

    async def _inject(self, kind: str, host: Host, length_ms: int) -> None:
        self.faults[kind] += 1
        self._note(f"{kind} of {host.name} for {length_ms} ms")
        if kind == "pause":
            host.signal_all(signal.SIGSTOP)
            await self._sleep_until_change(length_ms)
            host.signal_all(signal.SIGCONT)
        elif kind == "isolate":
            await self._cut_off(host, length_ms)
        else:
            await asyncio.to_thread({"kill": host.kill, "restart": host.stop, "wipe": host.wipe}[kind])
            await self.sleep(length_ms)
            host.start()

    async def _disturb_link(self, kind: str, host: Host, rng: SeededRng) -> None:
        length_ms = rng.uniform(*_BAD_LINK_MS)
        self.faults[kind] += 1
        self._busy_until_ms = ends_ms = self.now_ms() + length_ms
        if kind == "loss":
            percent = rng.choice(LOSS_PERCENTS)
            self._note(f"loss of {percent}% at {host.name} for {length_ms:.0f} ms")
            await self._network.lose_both_ways(self._hosts.index(host) + 1, percent)
            await self.sleep(length_ms)
            await self._network.heal()
        else:
            self._note(f"flap of {host.name} for {length_ms:.0f} ms")
            while self.now_ms() < ends_ms:
                await self._cut_off(host, fault_length_ms(rng, FLAP_MAX_MS))
                await self._sleep_until_change(fault_length_ms(rng, FLAP_MAX_MS))
        await self.sleep(_RECOVERY_OF_TCP_MS)

    def _note(self, event: str) -> None:
        with self._log.open("a") as log:
            print(f"{time.strftime('%X', time.gmtime())}, {self.now_ms():.0f} ms: {event}", file=log)

    async def _cut_off(self, host: Host, length_ms: int) -> None:
        number = self._hosts.index(host) + 1
        await self._network.isolate(number)
        await self._sleep_until_change(length_ms)
        await self._network.rejoin(number)

    async def _sleep_until_change(self, duration_ms: float) -> None:
        lead_ms = min(duration_ms, _BUSY_MS / 2)
        await self.sleep(duration_ms - lead_ms)
        self._busy_until_ms = self.now_ms() + _BUSY_MS
        await self.sleep(lead_ms)

    # --- The clients' world ---

    def now_ms(self) -> float:
        return 1000 * (time.monotonic() - self._began_s)

    async def sleep(self, delay_ms: float) -> None:
        await asyncio.sleep(delay_ms / 1000)

    async def think(self, rng: SeededRng) -> None:
        await self.sleep(rng.exponential(_THINKING_MS / 10 if self.now_ms() < self._busy_until_ms else _THINKING_MS))

    async def send(self, rng: SeededRng, database: int, pipeline: list[Words]) -> Exchange:
        host, port, (reader, writer) = await self._connect(rng)
        was_healthy = host is not self._faulty
        prelude = [("AUTH", self._password), ("SELECT", str(database))]
        replies = (await exchange(reader, writer, [*prelude, *pipeline], REPLY_TIMEOUT_S))[len(prelude) :]
        self._idle[host.ip, port].append((reader, writer))
        is_healthy = was_healthy and host is not self._faulty
        for words, reply in zip(pipeline, replies, strict=True):
            if is_healthy and to_model_reply(words, reply) in (UNKNOWN, NOT_DONE):
                self._note(f"{' '.join(words[:2])} failed at {host.name}:{port}: {reply}")
        return Exchange(f"{host.name}:{port}", is_healthy, replies)

    async def _connect(self, rng: SeededRng) -> tuple[Host, int, Connection]:
        """Return a connection to any worker that accepts one."""
        for _ in range(1_000):
            # Fewer requests go to a host in the midst of its fault, or all clients would soon wait there.
            is_avoided = self.now_ms() > self._busy_until_ms and rng.chance(0.7)
            host = rng.choice([one for one in self._hosts if not (is_avoided and one is self._faulty)])
            port = rng.choice(host.client_ports())
            idle = self._idle[host.ip, port]
            while idle:
                reader, writer = idle.pop()
                if not (reader.at_eof() or writer.is_closing()):
                    return host, port, (reader, writer)
                writer.close()
            with suppress(OSError):
                return host, port, await asyncio.wait_for(asyncio.open_connection(host.ip, port), 1)
        raise LaunchError("no host accepts connections")

    async def right_reply(self, key: Key, words: Words) -> Any:
        async with self._redis_lock:
            (reply,) = await exchange(*self._redis, [words], REPLY_TIMEOUT_S)
        modelled = key.model.reply_to(words)
        if comparable(words, modelled) != comparable(words, reply):
            problem = f"the simulator expects {modelled!r:.80} for {words!r:.80}, but Redis replies {reply!r:.80}"
            self.clients.violations.append(Violation("model", problem))
        return reply
