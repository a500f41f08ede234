"""Puts each node of a trial in its own network namespace, joined by a bridge in the root namespace.

    n1 … n5   each in `quorate-PID-nI`, 198.18.X.I or 198.19.X.I on its `eth0`
    clients   in the root namespace, host 254 of that network, on the bridge

Partitions and packet loss are nft rules on a node's incoming packets, by source, so each rule is one-way. Clients are
never cut off: both sides of a partition accept writes. 198.18.0.0/15 is reserved for network tests (RFC 2544). X and
all names derive from the process id, so concurrent trials do not collide, and the leftovers of a killed trial can be
identified.

Delays use `tc netem`. If the kernel lacks it, a user-space switch replaces the bridge (`switch.py`). If that is
impossible too, trials run without delays and report that.

Rejected: rules on loopback. All nodes share one address there, so a rule could only match ports, and outgoing
connections have random ones.
"""

import asyncio
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from quorate_testing.trials.ground import (
    CommandFailed,
    command,
    namespace_command_prefix,
    require_command,
    require_root,
)
from quorate_testing.trials.switch import Switch

PORT_BASE: Final = 7400
CLIENT_HOST_OCTET: Final = 254
PREFIX_BITS: Final = 24
_PACKET_COUNT: Final = re.compile(r"counter packets (\d+)")
NFT_FAULTS_TABLE: Final = """
table inet quorate {
    chain faults {
        type filter hook input priority 0;
    }
}
"""
_ISOLATION_TABLE: Final = """
table inet isolation {
    chain incoming {
        type filter hook input priority 0;
        ip saddr { OTHERS } drop
    }
    chain outgoing {
        type filter hook output priority 0;
        ip daddr { OTHERS } drop
    }
}
"""


@contextmanager
def namespaces(count: int, *, delays: bool = True) -> Iterator[Namespaces]:
    """Create a network for nodes 1 to `count`, and remove it afterwards. Raises `Skipped` if that is not possible."""
    made = Namespaces(count, delays=delays)
    made.open()
    try:
        yield made
    finally:
        made.close()


class Namespaces:
    """The namespaces of nodes 1 to `count`. `open` creates them, and `close` removes them.

    With `delays`, `open` needs a running event loop.
    """

    def __init__(self, count: int, *, delays: bool = True) -> None:
        self._wants_delays = delays
        self._node_numbers = range(1, count + 1)
        self._pid = os.getpid()
        self._bridge = f"qb{self._pid}"
        self.delays = False
        """True if this network can delay packets."""
        self.no_delay_reason = ""
        self._delayed_nodes: list[int] = []
        self._switch: Switch | None = None

    def open(self) -> None:
        """Create the network. If this machine or user does not allow it, clean up and raise `Skipped`."""
        require_root("making network namespaces")
        try:
            # These three commands probe the machine. If they succeed, any later failure is a bug.
            require_command("ip", "netns", "add", self.namespace(1))
            require_command("ip", "link", "add", self._bridge, "type", "bridge")
            require_command(*self.launcher(1), "nft", "list", "tables")
            self._make_network()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Remove all namespaces and devices. Idempotent."""
        if self._switch is not None:
            self._switch.close()
        for number in self._node_numbers:
            # Delete the link first, to free its name: lingering sockets can keep a deleted namespace alive for minutes.
            with suppress(CommandFailed):
                command("ip", "link", "del", self._outer_veth_name(number))
            with suppress(CommandFailed):
                command("ip", "netns", "del", self.namespace(number))
        with suppress(CommandFailed):
            command("ip", "link", "del", self._bridge)

    def namespace(self, number: int) -> str:
        return f"quorate-{self._pid}-n{number}"

    def launcher(self, number: int) -> Sequence[str]:
        return namespace_command_prefix(self.namespace(number))

    def address(self, number: int) -> tuple[str, int]:
        """(host, base port) of a node."""
        return self._ip_address(number), PORT_BASE

    async def cut(self, source: int, target: int) -> None:
        """Drop all packets from `source` to `target`."""
        await self._add_nft_rule(target, f"ip saddr {self._ip_address(source)} counter drop")

    async def split(self, side: Sequence[int]) -> None:
        """Cut these nodes off from the others, in both directions."""
        others = [number for number in self._node_numbers if number not in side]
        for number in self._node_numbers:
            hosts = ", ".join(map(self._ip_address, others if number in side else side))
            await self._add_nft_rule(number, f"ip saddr {{ {hosts} }} counter drop")

    async def isolate(self, number: int) -> None:
        """Cut one node off from all others in a single step, so that a cut can be very short. `rejoin` ends it."""
        others = ", ".join([self._ip_address(one) for one in self._node_numbers if one != number])
        await self._run_in_namespace(number, "nft", _ISOLATION_TABLE.replace("OTHERS", others))

    async def rejoin(self, number: int) -> None:
        await self._run_in_namespace(number, "nft", "delete table inet isolation")

    async def lose_both_ways(self, number: int, percent: int) -> None:
        """Drop `percent` of the packets between one node and all others, at random. `heal` ends that."""
        await self.lose(number, percent)
        for other in self._node_numbers:
            if other != number:
                rule = f"ip saddr {self._ip_address(number)} numgen random mod 100 < {percent} counter drop"
                await self._add_nft_rule(other, rule)

    async def lose(self, target: int, percent: int) -> None:
        """Drop `percent` of the packets from other nodes to `target`, at random."""
        assert 0 < percent < 100
        nodes = ", ".join(self._ip_address(number) for number in self._node_numbers if number != target)
        await self._add_nft_rule(target, f"ip saddr {{ {nodes} }} numgen random mod 100 < {percent} counter drop")

    async def delay(self, source: int, delay_ms: int) -> None:
        """Delay every packet from `source` by `delay_ms`."""
        assert self.delays, self.no_delay_reason
        if self._switch is not None:
            self._switch.delay(source, delay_ms)
        else:
            await self._run_in_namespace(
                source, "tc", "qdisc", "add", "dev", "eth0", "root", "netem", "delay", f"{delay_ms}ms"
            )
        self._delayed_nodes.append(source)

    async def heal(self) -> int:
        """End all network faults. Returns the number of packets that they dropped."""
        dropped = 0
        for number in self._node_numbers:
            rules = await self._run_in_namespace(number, "nft", "list", "chain", "inet", "quorate", "faults")
            dropped += sum(int(packets) for packets in _PACKET_COUNT.findall(rules))
            await self._run_in_namespace(number, "nft", "flush", "chain", "inet", "quorate", "faults")
        for number in dict.fromkeys(self._delayed_nodes):
            if self._switch is not None:
                self._switch.delay(number, 0)
            else:
                await self._run_in_namespace(number, "tc", "qdisc", "del", "dev", "eth0", "root")
        self._delayed_nodes.clear()
        return dropped

    async def _add_nft_rule(self, number: int, rule: str) -> None:
        await self._run_in_namespace(number, "nft", f"add rule inet quorate faults {rule}")

    async def _run_in_namespace(self, number: int, *arguments: str) -> str:
        return await asyncio.to_thread(command, *self.launcher(number), *arguments)

    def _ip_address(self, number: int) -> str:
        return f"198.{18 + (self._pid >> 8) % 2}.{self._pid % 256}.{number}"

    def _make_network(self) -> None:
        for number in self._node_numbers[1:]:
            command("ip", "netns", "add", self.namespace(number))
        if not self._wants_delays or self._has_netem() or not self._make_switch():
            self._make_bridge()
        command("ip", "addr", "add", f"{self._ip_address(CLIENT_HOST_OCTET)}/{PREFIX_BITS}", "dev", self._bridge)
        command("ip", "link", "set", self._bridge, "up")
        for number in self._node_numbers:
            self._set_up(number)

    def _make_bridge(self) -> None:
        for number in self._node_numbers:
            self._connect_to_bridge(number, self._bridge)

    def _outer_veth_name(self, number: int) -> str:
        return f"qv{self._pid}-{number}"

    def _connect_to_bridge(self, number: int, bridge: str) -> None:
        outer = self._outer_veth_name(number)
        peer = ("peer", "name", "eth0", "netns", self.namespace(number))
        command("ip", "link", "add", outer, "type", "veth", *peer)
        command("ip", "link", "set", outer, "master", bridge, "up")

    def _make_switch(self) -> bool:
        """Replace the bridge with a user-space switch of the same name. Returns False if that is not possible."""
        switch = Switch()
        try:
            for number in self._node_numbers:
                switch.add(number, f"qt{self._pid}-{number}")
            command("ip", "link", "del", self._bridge)
            switch.add(CLIENT_HOST_OCTET, self._bridge)
        except CommandFailed as error:
            switch.close()
            self.no_delay_reason += f", and there is no switch in user space ({error})"
            return False
        self._switch, self.delays = switch, True
        for number in self._node_numbers:
            inner = ("netns", self.namespace(number), "name", "eth0")
            command("ip", "link", "set", f"qt{self._pid}-{number}", *inner)
        return True

    def _set_up(self, number: int) -> None:
        """Configure a node's `eth0`, whether it belongs to the bridge or the switch."""
        inside = [*self.launcher(number), "ip"]
        command(*inside, "link", "set", "lo", "up")
        command(*inside, "addr", "add", f"{self._ip_address(number)}/{PREFIX_BITS}", "dev", "eth0")
        command(*inside, "link", "set", "eth0", "up")
        command(*self.launcher(number), "nft", NFT_FAULTS_TABLE)

    def _has_netem(self) -> bool:
        device = [*self.launcher(1), "tc", "qdisc"]
        try:
            command(*device, "add", "dev", "lo", "root", "netem", "delay", "1ms")
            command(*device, "del", "dev", "lo", "root")
        except CommandFailed as error:
            self.no_delay_reason = f"the kernel has no netem ({error})"
            return False
        self.delays = True
        return True
