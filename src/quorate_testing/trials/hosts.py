"""Real hosts with workers, started by the manual's command, and the faults of one whole host.

Each host has a network namespace, and uses the standard ports there.
"""

import asyncio
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate._process import quorate_command
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate_testing.processes import LaunchError, wait_until_gone
from quorate_testing.trials.namespaces import Namespaces

RECOVERY_S: Final = 300.0
_POLL_S: Final = 0.2
_QUORATE: Final = tuple(quorate_command())


class Host:
    """One `quorate start`, with its workers."""

    def __init__(
        self, name: str, ip: str, workers: int, command: Sequence[str], folder: Path, environment: dict[str, str]
    ) -> None:
        self.name = name
        self.ip = ip
        self.workers = workers
        self._data = folder / name
        self._command = [*command, "--data", str(self._data)]
        self._environment = environment
        self._process: subprocess.Popen[bytes] | None = None

    def client_ports(self) -> range:
        """The shared port, and each worker's own."""
        return range(7400, 7401 + self.workers)

    def replacement(self, network: Namespaces, number: int, member: Host) -> Host:
        """Prepare a new host of the same size, which asks `member` to let it join."""
        command = [*_start_command(network, number, self.workers), "--join", f"{member.ip}:7601"]
        ip = network.address(number)[0]
        return Host(f"h{number}", ip, self.workers, command, self._data.parent, self._environment)

    async def call(self, *words: str, has_node: bool = True) -> subprocess.CompletedProcess[str]:
        """Send a `quorate` command to this host. Raises `LaunchError` if it does not finish."""
        command = [*_QUORATE, *words, *(("--node", f"{self.ip}:7401") if has_node else ())]
        try:
            return await asyncio.to_thread(
                subprocess.run, command, capture_output=True, text=True, env=self._environment, timeout=RECOVERY_S
            )
        except subprocess.TimeoutExpired:
            raise LaunchError(f"`quorate {' '.join(words)}` did not finish") from None

    async def run(self, *words: str) -> str:
        """Like `call`, but return the command's output, and raise `LaunchError` if it fails."""
        done = await self.call(*words)
        if done.returncode:
            raise LaunchError(f"`quorate {' '.join(words)}` failed: {done.stderr}")
        return done.stdout

    def start(self, *options: str) -> None:
        """`options` override those of the host's usual command."""
        command = [*self._command, *options]
        with self._data.with_suffix(".log").open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environment, process_group=0
            )

    def _pids(self) -> list[int]:
        """The process ids of the supervisor and its workers."""
        if self._process is None or self._process.poll() is not None:
            return []
        pid = self._process.pid
        return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

    def signal_all(self, number: int) -> None:
        for one in self._pids():
            with suppress(ProcessLookupError):
                os.kill(one, number)

    def kill(self) -> None:
        """Kill all processes, and wait for each. On busy cores, a killed worker can keep its ports for seconds."""
        pids = self._pids()
        self.signal_all(signal.SIGKILL)
        for pid in pids:
            wait_until_gone(pid)
        if self._process is not None:
            self._process.wait(RECOVERY_S)

    def stop(self) -> None:
        assert self._process is not None
        self._process.terminate()
        if code := self._process.wait(RECOVERY_S):
            raise LaunchError(f"a clean stop of {self.name} ended with the code {code}")

    def lose_power(self) -> None:
        """Kill all processes, and make the next start look like one after a reboot. The disk loses nothing."""
        self.kill()
        for store in self._data.rglob("store"):
            high_water_mark_file(store).unlink(missing_ok=True)

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self._data)

    async def wait_ready(self) -> None:
        """Wait until each worker passes its health check, and then the host, whose shared port opens a little later."""
        assert self._process is not None
        ends_s = time.monotonic() + RECOVERY_S
        for port in (*range(7501, 7501 + self.workers), 7500):
            while not await self.is_ready(port):
                if self._process.poll() is not None or time.monotonic() > ends_s:
                    raise LaunchError(f"{self.name} did not become ready; see its log")
                await asyncio.sleep(_POLL_S)

    async def is_ready(self, port: int) -> bool:
        with suppress(OSError):
            async with asyncio.timeout(5):
                reader, writer = await asyncio.open_connection(self.ip, port)
                try:
                    writer.write(f"GET /readyz HTTP/1.1\r\nHost: {self.ip}\r\n\r\n".encode())
                    return b" 200 " in await reader.readline()
                finally:
                    writer.close()
        return False


def new_hosts(
    folder: Path,
    network: Namespaces,
    shape: Sequence[int],
    as_redis: bool,
    password: str,
    spares: Sequence[int] = (),
    *,
    program: Sequence[str] = _QUORATE,
) -> list[Host]:
    """Prepare a host for each number of workers in `shape`, and then in `spares`."""
    ips = [network.address(number)[0] for number in range(1, len(shape) + 1)]
    environment = {**os.environ, "QUORATE_SECRET": secrets.token_hex(32), "QUORATE_PASSWORD": password}
    hosts = []
    peers = ",".join([f"{one}:7601" for one in ips])
    for number, workers in enumerate([*shape, *spares], 1):
        ip = network.address(number)[0]
        name = f"h{number}"
        command = _start_command(network, number, workers, program)
        if number > len(shape):
            command += ["--join", peers, "--spare"]
        else:
            command += ["--peers", peers, *(["--as-redis"] if as_redis else [])]
        hosts.append(Host(name, ip, workers, command, folder, environment))
    return hosts


def _start_command(network: Namespaces, number: int, workers: int, program: Sequence[str] = _QUORATE) -> list[str]:
    name = f"h{number}"
    command = [*network.launcher(number), *program, "start", "--name", name, "--host", name, "--allow-clear-text"]
    return [*command, "--workers", str(workers), "--http-listen", f"{network.address(number)[0]}:7501"]
