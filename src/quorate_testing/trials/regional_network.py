"""Emulates several regions with latency between them on one machine. Each region is a bridge of network namespaces.

    eu:  n1 n2 n3 clients ── bridge ── wire ┐
    us:  n4 n5 n6 clients ── bridge ── wire ┼ switch in a process of its own, which delays frames by (source, target)
    ap:  …                                  ┘

The kernel carries the traffic within a region. Only frames between regions pass through Python, so the switch takes
little time from the nodes: 12% of a core for 2,000 frames per second. It needs no `netem`. The root namespace is in the
first region.

A *wire* is the TAP device between a region's bridge and the switch. The kernel counts its bytes, and taking it down
cuts the region off. ARP entries are permanent, so packets to a region that is cut off vanish, as on the internet,
instead of failing with an error.
"""

import asyncio
import json
import multiprocessing
import os
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import combinations
from math import inf
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple

from quorate.base.errors import QuorateError
from quorate_testing.trials.ground import CommandFailed, Skipped, command
from quorate_testing.trials.namespaces import Namespaces
from quorate_testing.trials.switch import Switch

DELAY_MS_MAX: Final = 10_000
_DELAY_PATTERN: Final = re.compile(r"(\w+)-(\w+)=(\d+(?:\.\d+)?)")
Delays = dict[tuple[str, str], float]
"""One-way latency in milliseconds, by (region, region). Each pair appears once, in the order of the regions."""


def parse_delays(text: str) -> Delays:
    """Read `eu-us=40,eu-ap=150,us-ap=150`; raises `ValueError` unless each pair of regions has one latency."""
    delays: Delays = {}
    for part in text.split(","):
        match = _DELAY_PATTERN.fullmatch(part.strip())
        if match is None or match[1] == match[2] or float(match[3]) > DELAY_MS_MAX:
            raise ValueError(f"`{part}` is not a latency between two regions in milliseconds, such as `eu-us=40`")
        if delays.keys() & {(match[1], match[2]), (match[2], match[1])}:
            raise ValueError(f"`{match[1]}-{match[2]}` has two latencies")
        delays[match[1], match[2]] = float(match[3])
    regions = region_names(delays)
    complete = {pair: delays.get(pair, delays.get(pair[::-1])) for pair in combinations(regions, 2)}
    missing = [f"{one}-{other}" for (one, other), delay_ms in complete.items() if delay_ms is None]
    if missing:
        raise ValueError(f"the latency of {', '.join(missing)} is missing")
    return {pair: delay_ms for pair, delay_ms in complete.items() if delay_ms is not None}


def region_names(delays: Delays) -> list[str]:
    return list(dict.fromkeys(name for pair in delays for name in pair))


class Traffic(NamedTuple):
    """Bytes of Ethernet frames between one region and all others."""

    sent: int
    received: int

    def since(self, before: Traffic) -> Traffic:
        return Traffic(self.sent - before.sent, self.received - before.received)


class RegionalNetwork(Namespaces):
    """A network of several regions. Hosts are numbered across regions, and the last in each region is for clients."""

    def __init__(self, delays: Delays, hosts: int, bytes_per_s: float = inf) -> None:
        """`bytes_per_s` is the bandwidth of each direction between two regions."""
        self.bytes_per_s = bytes_per_s
        self.delays_ms = delays
        self.regions = region_names(delays)
        self._hosts_per_region = hosts + 1
        super().__init__(self._hosts_per_region * len(self.regions), delays=False)
        self._switch_process: multiprocessing.process.BaseProcess | None = None

    def hosts(self, region: str) -> range:
        """Return the numbers of a region's hosts, except for the host of its clients."""
        first = self.regions.index(region) * self._hosts_per_region + 1
        return range(first, first + self._hosts_per_region - 1)

    def clients(self, region: str) -> int:
        """Return the number of the host on which a region's clients run."""
        return self.hosts(region).stop

    def delay_ms(self, one: str, other: str) -> float:
        return self.delays_ms.get((one, other)) or self.delays_ms[other, one]

    def cut_off(self, region: str) -> None:
        """Drop all packets to and from a region, until `reconnect`."""
        command("ip", "link", "set", self._uplink_device_name(region), "down")

    def reconnect(self, region: str) -> None:
        command("ip", "link", "set", self._uplink_device_name(region), "up")

    def traffic(self, region: str) -> Traffic:
        counters = Path("/sys/class/net", self._uplink_device_name(region), "statistics")
        # Frames that the kernel sends to a TAP device are leaving the region.
        return Traffic(*(int((counters / name).read_text()) for name in ("tx_bytes", "rx_bytes")))

    @contextmanager
    def among_clients(self, region: str) -> Iterator[None]:
        """Within this block, sockets, threads and processes that this thread creates are in the namespace of a
        region's clients.
        """
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        there = os.open(f"/run/netns/{self.namespace(self.clients(region))}", os.O_RDONLY)
        try:
            _enter_namespace(there)
            yield
        finally:
            _enter_namespace(home)
            os.close(home)
            os.close(there)

    def close(self) -> None:
        if self._switch_process is not None:
            self._switch_process.kill()  # It may have inherited a handler that ignores SIGTERM.
            self._switch_process.join()
        super().close()
        for region in self.regions[1:]:
            with suppress(CommandFailed):
                command("ip", "link", "del", self._bridge_of(region))

    def _bridge_of(self, region: str) -> str:
        index = self.regions.index(region)
        return f"{self._bridge}-{index + 1}" if index else self._bridge

    def _uplink_device_name(self, region: str) -> str:
        return f"qw{self._bridge[2:]}-{self.regions.index(region) + 1}"

    def _make_network(self) -> None:
        super()._make_network()
        links = {number: self._hardware_address(number) for number in self._node_numbers}
        entries = [("neigh", "add", self._ip_address(number), "lladdr", link) for number, link in links.items()]
        for number in self._node_numbers:
            for entry in entries:
                if entry[2] != self._ip_address(number):
                    command(*self.launcher(number), "ip", *entry, "dev", "eth0", "nud", "permanent")

    def _hardware_address(self, number: int) -> str:
        (link,) = json.loads(command(*self.launcher(number), "ip", "-json", "link", "show", "eth0"))
        return str(link["address"])

    def _make_bridge(self) -> None:
        for region in self.regions[1:]:
            command("ip", "link", "add", self._bridge_of(region), "type", "bridge")
        self._start_switch_process()
        for region in self.regions:
            bridge = self._bridge_of(region)
            command("ip", "link", "set", bridge, "up")
            command("ip", "link", "set", self._uplink_device_name(region), "master", bridge, "up")
            for number in (*self.hosts(region), self.clients(region)):
                self._connect_to_bridge(number, bridge)

    def _start_switch_process(self) -> None:
        fork = multiprocessing.get_context("fork")
        ours, theirs = fork.Pipe()
        wires = [self._uplink_device_name(region) for region in self.regions]
        delays = {
            (self.regions.index(one), self.regions.index(other)): delay_ms
            for (one, other), delay_ms in self.delays_ms.items()
        }
        self._switch_process = fork.Process(
            target=_forward_frames, args=(ours, theirs, wires, delays, self.bytes_per_s), daemon=True
        )
        self._switch_process.start()
        theirs.close()
        self._ours = ours  # The switch process runs while this end of the pipe is open.
        if (problem := ours.recv()) is not None:
            raise Skipped(problem)


def _forward_frames(
    other_end: Connection, pipe: Connection, wires: list[str], delays: dict[tuple[int, int], float], bytes_per_s: float
) -> None:
    """Carry frames between regions until the parent process exits."""
    other_end.close()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with suppress(EOFError):
        asyncio.run(_run_switch(pipe, wires, delays, bytes_per_s))


async def _run_switch(
    pipe: Connection, wires: list[str], delays: dict[tuple[int, int], float], bytes_per_s: float
) -> None:
    switch = Switch(bytes_per_s)
    try:
        for port, wire in enumerate(wires):
            switch.add(port, wire)
        for (one, other), delay_ms in delays.items():
            switch.delay(one, delay_ms, other)
            switch.delay(other, delay_ms, one)
    except QuorateError as error:
        pipe.send(str(error))
        return
    pipe.send(None)
    await _wait_until_closed(pipe)


async def _wait_until_closed(pipe: Connection) -> None:
    """Wait until the other end of the pipe is closed."""
    loop = asyncio.get_running_loop()
    closed = loop.create_future()
    loop.add_reader(pipe.fileno(), closed.set_result, None)
    await closed


def _enter_namespace(namespace: int) -> None:
    if sys.platform == "linux":  # For type checks on macOS. Network namespaces need Linux anyway.
        os.setns(namespace, os.CLONE_NEWNET)
