"""Simulate what an idle node sends and spends in clusters of several sizes, as one feature after another is turned on.

    python -m benchmarks.scaling.idle [--shapes 3x1,3x4,3x16,6x16] [--seconds 40]

The simulated network has no pings. So this runs the transport's `Heartbeats` beside it, on the frames that the nodes
send. The pings of a small ring, which has no heartbeats, are counted at their highest rate.
"""

import argparse
import gc
import statistics
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, NamedTuple

from benchmarks.scaling.hosts import Shape, parse_shapes
from benchmarks.scaling.simulated_hosts import ONE_WAY_MS, SimulatedHosts
from benchmarks.shared.local_nodes import say, say_table
from quorate.base.limits import PEER_PING_INTERVAL_MS
from quorate.net.heartbeats import PINGED_PEERS_MAX, Heartbeats, Pulse

TABLES = 10
SETTLING_MS = 8_000


class IdleCost(NamedTuple):
    messages: Counter[str]
    """What an average node sends in a second, by kind."""
    core_percent: float


class _Link:
    """One end of a simulated connection, as `Heartbeats` sees it."""

    def __init__(self, cluster: IdleCluster, own: int, member: int) -> None:
        self.member = member
        self.pulse = Pulse()
        self._cluster = cluster
        self._own = own
        self._transport = cluster.hosts.cluster.network.transport_of(own)
        self._signals_out = 0
        self._signals_in = 0
        self._signal_ms = 0.0

    @property
    def received_ms(self) -> float:
        return max(self._signal_ms, self._transport.heard_ms(self.member))

    def frame_counts(self) -> tuple[int, int]:
        sent, received = self._transport.exchanged(self.member)
        return sent + self._signals_out, received + self._signals_in

    def signal(self, body: bytes) -> None:
        self._signals_out += 1
        self._cluster.signals += 1
        other = self._cluster.links[self.member][self._own]
        other._transport.process.call_later(ONE_WAY_MS, partial(other._receive, body))

    def _receive(self, body: bytes) -> None:
        self._signals_in += 1
        self._signal_ms = self._transport.clock.monotonic_ms()
        self._cluster.heartbeats[self._own].on_signal(self, body)

    def end(self, cause: Exception | None) -> None:
        raise AssertionError(f"a healthy connection was closed: {cause}")


class IdleCluster:
    """An `--as-redis` cluster with heartbeats."""

    def __init__(self, shape: Shape, is_timed: bool = True) -> None:
        self.hosts = SimulatedHosts(shape, as_redis=True, is_timed=is_timed)
        self.signals = 0
        machines = self.hosts.cluster.machines
        self.links = {own: {one: _Link(self, own, one) for one in machines if one != own} for own in machines}
        self.heartbeats = {
            own: Heartbeats(own, one.clock, one.process, self.links[own]) for own, one in machines.items()
        }
        for own, heartbeats in self.heartbeats.items():
            start = partial(heartbeats.configure, shape.members - 1)
            machines[own].process.call_later(7 * own, start)

    def measure(self, seconds: float) -> IdleCost:
        self.hosts.wait(SETTLING_MS)
        self.signals = 0
        usage = self.hosts.usage_of(partial(self.hosts.wait, 1_000 * seconds))
        members = self.hosts.shape.members
        pings = members * (members - 1) * 1_000 * seconds / PEER_PING_INTERVAL_MS
        sent = {**usage.messages, "ping": pings if members - 1 <= PINGED_PEERS_MAX else self.signals}
        rates = Counter({kind: count / seconds / members for kind, count in sent.items()})
        return IdleCost(rates, statistics.mean(usage.used_us) / seconds / 10_000)


async def _at_every_node(lines: Sequence[str], hosts: SimulatedHosts) -> None:
    for member in hosts.cluster.machines:
        replies = await hosts.connect(member)([line.split() for line in lines])
        assert not any(isinstance(reply, Exception) for reply in replies), replies


async def _ask_sentinels(hosts: SimulatedHosts) -> None:
    """Use one worker of each host. Any other worker with Sentinel clients would probe the candidates too."""
    for member in list(hosts.cluster.machines)[:: hosts.shape.workers]:
        await hosts.connect(member)([("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")])


async def _create_tables(hosts: SimulatedHosts) -> None:
    hosts.start_table_upkeep()
    for number in range(TABLES):
        name = {"TableName": f"table{number}"}
        definition = {
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        }
        await hosts.call_dynamodb(1, "CreateTable", name | definition)
        ttl = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "ends"}}
        reply = await hosts.call_dynamodb(1, "UpdateTimeToLive", name | ttl)
        assert "__type" not in reply, reply


FEATURES: dict[str, Callable[[SimulatedHosts], Coroutine[Any, Any, None]]] = {
    "nothing": partial(_at_every_node, ["SET key value"]),
    "subscribers": partial(_at_every_node, ["SUBSCRIBE news", "PSUBSCRIBE events.*"]),
    "keyspace events": partial(
        _at_every_node, ["CONFIG SET notify-keyspace-events Ex", "SUBSCRIBE __keyevent@0__:expired"]
    ),
    "client-side caching": partial(_at_every_node, ["CLIENT TRACKING ON", "GET key"]),
    "maxmemory": partial(_at_every_node, ["CONFIG SET maxmemory 10gb maxmemory-policy allkeys-lru"]),
    "Sentinel": _ask_sentinels,
    "tables with a TTL": _create_tables,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shapes", type=parse_shapes, default="3x1,3x4,3x16,6x16", help="separated by commas")
    parser.add_argument("--seconds", type=float, default=40, help="simulated time of each measurement")
    parser.add_argument(
        "--only", default=",".join(FEATURES), help="measure after these features (default: %(default)s)"
    )
    options = parser.parse_args()
    costs: defaultdict[str, list[IdleCost]] = defaultdict(list)
    gc.disable()  # A collection of all nodes' objects would count as one node's work.
    for shape in options.shapes:
        cluster = IdleCluster(shape)
        for name, turn_on in FEATURES.items():
            cluster.hosts.run(turn_on(cluster.hosts))
            if name in options.only.split(","):
                cluster.hosts.settle()
                cost = cluster.measure(options.seconds)
                commonest = ", ".join(f"{rate:.1f} {kind}" for kind, rate in cost.messages.most_common(12))
                say(f"{shape!s:5} {name:20} {commonest}")
                costs[name].append(cost)
            gc.collect()
    rows = [
        [
            name,
            " / ".join(f"{cost.messages.total():.0f}" for cost in row),
            " / ".join(f"{cost.core_percent:.2f}" for cost in row),
        ]
        for name, row in costs.items()
    ]
    say_table([" / ".join(map(str, options.shapes)), "messages a second", "% of a core"], rows)


if __name__ == "__main__":
    main()
