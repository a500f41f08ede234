"""One sick host at a time among real hosts with workers, and no option set.

From ten seconds after a host has become sick, the other hosts' clients must get no errors, and at most twice their
usual p99. `status` must name the host and the cause. Tables, plans, backups and flushes must go on, and the host must
return afterwards. The latency means little unless the cores are quiet.
"""

import asyncio
import json
import re
import secrets
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

import aiohttp
import hiredis

from quorate._process import quorate_command
from quorate.cli.exit_codes import ERROR, OK, UNAVAILABLE
from quorate_testing.processes import WAIT_S, LaunchError
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.peak.requests import SIGNATURE
from quorate_testing.trials.dialogues import exchange
from quorate_testing.trials.ground import Skipped, require_command
from quorate_testing.trials.hosts import Host, new_hosts
from quorate_testing.trials.namespaces import Namespaces

LATENCY_CHECK: Final = "latency"
_SLOWDOWN_MAX: Final = 2
_PHASE_S: Final = 10.0
_THINKING_S: Final = 0.1
_FAR_MS: Final = 200
_COLD_KEYS: Final = 500
_COLD_BYTES: Final = 4_000
_PROBES: Final = (
    "SET free:{number} v",
    "GET free:{number}",
    "INCR free:n{number}",
    "SET free:lock{number} v NX PX 500",
    "SET free:cold{cold} v",
    "INCR ordered:{number}",
    "GET ordered:{number}",
    "MULTI; INCR ordered:a{number}; INCR ordered:b{number}; EXEC",
)
_HOT_KEYS: Final = 20


class Sickness(NamedTuple):
    name: str
    cause: str
    """A part of the cause that `status` and `backup` must give."""
    disk_fault: str = ""
    """The link that `sick_disk.c` looks for. Empty for a far host."""
    has_errors: bool = False
    needs_restart: bool = False


SICKNESSES: Final = (
    Sickness("slow disk", "slowly", "syncs"),
    Sickness("far", "far from"),
    Sickness("read errors", "EIO", "reads", has_errors=True),
    Sickness("quota used up", "EDQUOT", "writes", has_errors=True, needs_restart=True),
)


class SickHostTrial:
    def __init__(self, folder: Path, network: Namespaces, shape: Sequence[int], as_redis: bool) -> None:
        self._folder = folder.resolve()
        self._network = network
        library = folder / "sick_disk.so"
        require_command("cc", "-shared", "-fPIC", str(Path(__file__).with_name("sick_disk.c")), "-o", str(library))
        program = ("env", f"LD_PRELOAD={library}", f"DISK_FAULTS={folder}", *quorate_command())
        self._hosts = new_hosts(folder, network, shape, as_redis, "", program=program)
        self._phase = ""
        self._samples_ms: dict[tuple[str, str], list[float]] = defaultdict(list)
        """The latencies of the current sickness, by phase and probe."""
        self._errors: Counter[tuple[str, str]] = Counter()
        self._cold_numbers = count()
        self.latencies: dict[str, str] = {}
        self.violations: list[Violation] = []

    async def run(self, sicknesses: Sequence[Sickness], on_done: Callable[[Sickness], None]) -> None:
        try:
            for host in self._hosts:
                await self._start(host, waits=False)
            for host in self._hosts:
                await host.wait_ready()
            await self._hosts[0].run("bucket", "set", "ordered", "conflicts=none")
            for sickness in sicknesses:
                await self._try(sickness)
                on_done(sickness)
        finally:
            for host in self._hosts:
                host.kill()

    async def _start(self, host: Host, waits: bool = True) -> None:
        host.start("--insecure")  # Without a password, DynamoDB's API accepts any signature.
        if waits:
            await host.wait_ready()

    async def _try(self, sickness: Sickness) -> None:
        await self._send(
            self._hosts[0], [f"SET free:cold{one} {secrets.token_hex(_COLD_BYTES // 2)}" for one in range(_COLD_KEYS)]
        )
        sick = await self._find_leader()
        healthy = [host for host in self._hosts if host is not sick]
        if sickness.disk_fault == "reads":  # A restart moves the keys from memory to table files.
            await asyncio.to_thread(sick.stop)
            await self._start(sick)
        await self._await_good_status(healthy[0])
        self._samples_ms.clear()
        self._errors.clear()
        async with self._probing(healthy):
            await self._run_phase("before", asyncio.sleep(_PHASE_S))
        async with self._sick(sick, sickness):
            async with self._probing(healthy):
                await self._run_phase("onset", asyncio.sleep(_PHASE_S))
                await self._run_phase("during", asyncio.sleep(_PHASE_S))
                await self._run_phase("status", self._check_reports(healthy[0], sick, sickness))
                await self._run_phase("backup", self._back_up(healthy[0], sick, sickness))
                await self._run_phase("ring changes", self._change_ring(healthy[0]))
            await self._send(healthy[0], ["FLUSHALL"])  # Even among healthy hosts, it may fail the writes in flight.
        self._judge(sickness)
        if sickness.needs_restart:
            await asyncio.to_thread(sick.kill)
            await self._start(sick)
        await self._await_good_status(healthy[0], sickness.cause)
        await sick.wait_ready()
        await self._send(sick, ["INCR ordered:returned", "INCR free:returned"])

    async def _find_leader(self) -> Host:
        """Return a host that leads, because its sickness costs most."""
        await self._send(self._hosts[0], [f"INCR ordered:{number}" for number in range(_HOT_KEYS)])
        status = (await self._hosts[0].call("status")).stdout
        found = re.search(r"leaders of .*: (h\d+)", status)
        if found is None:
            raise LaunchError(f"`status` names no leader: {status}")
        return next(host for host in self._hosts if host.name == found[1])

    @asynccontextmanager
    async def _sick(self, host: Host, sickness: Sickness) -> AsyncIterator[None]:
        if sickness.disk_fault:
            link = self._folder / sickness.disk_fault
            link.symlink_to(self._folder / host.name)
            yield
            link.unlink()
        elif self._network.delays:
            await self._network.delay(self._hosts.index(host) + 1, _FAR_MS)
            yield
            await self._network.heal()
        else:
            raise Skipped(self._network.no_delay_reason)

    # --- The clients ---

    @asynccontextmanager
    async def _probing(self, hosts: list[Host]) -> AsyncIterator[None]:
        """Run the clients. The block must begin with `_run_phase`."""
        tasks = [asyncio.create_task(self._probe(host, probe)) for host in hosts for probe in _PROBES]
        try:
            yield
        finally:
            self._phase = ""
            await asyncio.gather(*tasks)

    async def _run_phase(self, phase: str, work: Awaitable[None]) -> None:
        self._phase = phase
        await work

    async def _probe(self, host: Host, probe: str) -> None:
        reader, writer = await asyncio.open_connection(host.ip, 7400)
        while phase := self._phase:
            cold = next(self._cold_numbers) % _COLD_KEYS if "{cold}" in probe else 0
            lines = probe.format(number=secrets.randbelow(_HOT_KEYS), cold=cold).split("; ")
            began_s = time.monotonic()
            replies = await exchange(reader, writer, [tuple(line.split()) for line in lines], WAIT_S)
            self._samples_ms[phase, probe].append(1000 * (time.monotonic() - began_s))
            self._errors.update((phase, f"{probe}: {error}") for error in _errors_in(replies))
            await asyncio.sleep(_THINKING_S)
        writer.close()

    async def _send(self, host: Host, lines: list[str]) -> None:
        reader, writer = await asyncio.open_connection(host.ip, 7400)
        replies = await exchange(reader, writer, [tuple(line.split()) for line in lines], WAIT_S)
        writer.close()
        if errors := _errors_in(replies):
            raise LaunchError(f"`{lines[0]:.40}` has failed at {host.name}: {errors[0]}")

    def _judge(self, sickness: Sickness) -> None:
        for (phase, error), times in self._errors.items():
            self._require(phase == "onset", f"{sickness.name}, {phase}: {times} times {error}")
        before_ms, during_ms = self._p99_ms("before"), self._p99_ms("during")
        slowest = max(_PROBES, key=lambda probe: _p99(self._samples_ms["during", probe]))
        longest_ms = max(max(self._samples_ms["backup", probe], default=0) for probe in _PROBES)
        self.latencies[sickness.name] = text = (
            f"p99 {before_ms:.0f} ms before, {self._p99_ms('onset'):.0f} ms in the first {_PHASE_S:.0f} s, and then "
            f"{during_ms:.0f} ms (slowest: {slowest}); at most {longest_ms:.0f} ms during the backup"
        )
        if during_ms > _SLOWDOWN_MAX * before_ms:
            self.violations.append(Violation(LATENCY_CHECK, f"{sickness.name}: {text}"))

    def _p99_ms(self, phase: str) -> float:
        return _p99([sample for probe in _PROBES for sample in self._samples_ms[phase, probe]])

    # --- The operator ---

    def _require(self, holds: bool, problem: str) -> None:
        if not holds:
            self.violations.append(Violation("sick host", problem))

    async def _check_reports(self, healthy: Host, sick: Host, sickness: Sickness) -> None:
        done = await healthy.call("status")
        is_right = done.returncode == (ERROR if sickness.disk_fault else OK) and _names(done.stdout, sick, sickness)
        self._require(is_right, f"{sickness.name}: `status` exits with {done.returncode}: {done.stdout}")
        is_ready = await sick.is_ready(7500)
        self._require(is_ready != sickness.has_errors, f"{sickness.name}: /readyz of {sick.name} is wrong")
        _, metrics = await _fetch(sick, "GET", "/metrics")
        has_alarm = re.search(r"^quorate_disk_errors\{.*\} 1", metrics, re.MULTILINE) is not None
        self._require(has_alarm == sickness.has_errors, f"{sickness.name}: quorate_disk_errors is wrong")

    async def _back_up(self, healthy: Host, sick: Host, sickness: Sickness) -> None:
        folder = str(self._folder / "backups")
        expected = UNAVAILABLE if sickness.disk_fault else OK
        done = await healthy.call("backup", folder)
        is_right = done.returncode == expected and (expected == OK or _names(done.stdout, sick, sickness))
        self._require(is_right, f"{sickness.name}: `backup` exits with {done.returncode}: {done.stdout}{done.stderr}")
        done = await healthy.call("backup", "verify", folder, has_node=False)
        self._require(done.returncode == expected, f"{sickness.name}: `backup verify`: {done.stdout}{done.stderr}")

    async def _change_ring(self, healthy: Host) -> None:
        """Create a table, and run a plan."""
        name = f"t{secrets.token_hex(4)}"
        table = {
            "TableName": name,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        }
        headers = {
            "X-Amz-Target": "DynamoDB_20120810.CreateTable",
            "Content-Type": "application/x-amz-json-1.0",
            "Authorization": SIGNATURE,
        }
        status, body = await _fetch(healthy, "POST", "/", json.dumps(table), headers)
        self._require(status == HTTPStatus.OK, f"CreateTable has failed: {body}")
        await self._send(healthy, [f"SET {name}:k v"])
        await healthy.run("bucket", "set", name, "r=3", "--yes")

    async def _await_good_status(self, healthy: Host, cause: str = "") -> None:
        ends_s = time.monotonic() + WAIT_S
        while (done := await healthy.call("status")).returncode or (cause and cause in " ".join(done.stdout.split())):
            if time.monotonic() > ends_s:
                raise LaunchError(f"`status` still reports a problem: {done.stdout}{done.stderr}")


async def _fetch(
    host: Host, method: str, path: str, body: str | None = None, headers: dict[str, str] | None = None
) -> tuple[int, str]:
    url, timeout = f"http://{host.ip}:7500{path}", aiohttp.ClientTimeout(WAIT_S)
    async with aiohttp.request(method, url, data=body, headers=headers, timeout=timeout) as response:
        return response.status, await response.text()


def _names(output: str, host: Host, sickness: Sickness) -> bool:
    """True if an entry of a command's `output` begins with the host, and gives the cause. Long entries are wrapped."""
    entries = output.replace("\n  ", " ").splitlines()
    return any(entry.startswith(host.name) and sickness.cause in entry for entry in entries)


def _errors_in(replies: list[object]) -> list[object]:
    """Return the errors among `replies`, including those in the reply to an EXEC."""
    flat = [one for reply in replies for one in (reply if isinstance(reply, list) else [reply])]
    return [one for one in flat if isinstance(one, hiredis.ReplyError)]


def _p99(samples: list[float]) -> float:
    return sorted(samples)[len(samples) * 99 // 100] if samples else 0.0
