"""Commands that remove and return a value (pops and `GETDEL`), and faults that leave their outcome unknown."""

import random
from collections.abc import Callable
from functools import partial
from typing import Any
from urllib.parse import unquote_to_bytes

from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.dynamo.quorum.messages import Write
from quorate.node.available.leases.messages import TakePrepare
from quorate.values.crdt.messages import PartialWrite
from tests.support.clusters.redis_cluster import AP, EU, US, RedisCluster, Regions, on_key, send
from tests.support.protocols.resp_session import Session

TAKES = [
    ("SADD @ job", "SPOP @", [b"job"]),
    ("ZADD @ 1.5 job", "ZPOPMIN @", [b"job", b"1.5"]),
    ("ZADD @ 2 job -inf low", "ZMPOP 2 @empty @ MAX COUNT 2", [b"b:{k}", b"job", b"2", b"low", b"-inf"]),
    ("SET @ job", "GETDEL @", [b"job"]),
    ("INCRBY @ 5", "GETDEL @", [b"5"]),
]
"""Each case: a command that stores a value, the command that pops it, and the popped values."""


def start_pop_in_doubt(cluster: RedisCluster, take: str) -> Session:
    """Run the command `take`, and isolate `first` once only it has stored the removal. Returns the waiting client."""
    transmit = cluster.transmit

    def cut_off(sender: int, target: int, message: Any) -> None:
        if not isinstance(message, Write):
            transmit(sender, target, message)

    cluster.transmit = cut_off
    client = send(cluster, cluster.first, on_key(take))
    cluster.part(cluster.first)
    cluster.transmit = transmit
    cluster.world.run(1_200)
    assert cluster.counter("takes_in_doubt") and not client.replies()
    return client


def begin_fault(cluster: RedisCluster, rng: random.Random, node: int, idle: list[int]) -> Callable[[], object]:
    """Start a fault, and return a function that ends it. Only `idle` nodes die, because they have no clients."""
    other = rng.choice(sorted(set(cluster.nodes) - {node}))
    match rng.choice(["mute", "slow", "cut", "part", "region", "kill"]):
        case "mute":
            cluster.muted.add(node)
            return partial(cluster.muted.discard, node)
        case "slow":
            cluster.delay_ms[node] = rng.choice((150, 400, 1_200))
            return partial(cluster.delay_ms.pop, node, 0)
        case "cut":
            cluster.cut(node, other)
        case "kill" if idle:
            cluster.kill(victim := idle.pop())
            return lambda: (cluster.join(victim), idle.append(victim))
        case kind:
            side = next(one for one in (EU, US, AP) if node in one) if kind == "region" else (node,)
            for one in set(side) & set(cluster.nodes):
                for far in set(cluster.nodes) - set(side):
                    cluster.cut(one, far)
    return cluster.heal


def work_through_faults(cluster: RedisCluster, seed: int, take: str) -> list[Any]:
    """Let workers run the command `take` until the faults end. Returns their replies."""
    rng = random.Random(seed)
    idle = rng.sample(cluster.preference_list(b"{k}")[0], rng.choice((0, 1, 1, 2)))
    nodes = [node for node in cluster.nodes if node not in idle] * 2
    workers, replies, ends = [send(cluster, node, on_key(take)) for node in nodes], [], []
    for step in range(8_000 + COMMAND_WAIT_MS_MAX):  # A write whose forward was lost waits that long.
        cluster.world.run(rng.choice((1, 5, 40)) if ends else 1 + 9 * rng.random() * isinstance(cluster, Regions))
        writers = [sender for sender, _, message in cluster.sent[-6:] if isinstance(message, (Write, PartialWrite))]
        cluster.sent.clear()
        if writers and step < 600 and rng.random() < 0.4 and len(ends) < 2:
            ends.append(begin_fault(cluster, rng, writers[-1], idle))
        elif ends and (step >= 600 or rng.random() < 0.02):
            ends.pop(0)()
        for place, worker in enumerate(workers):
            if worker is not None and rng.random() < 0.3 and (found := worker.replies()):
                replies += found
                line = "INCRBY @ 7" if take.startswith("GET") and rng.random() < 0.6 else take
                workers[place] = send(cluster, nodes[place], on_key(line)) if step < 600 else None
        if not any(workers) and not ends:
            break
    assert not any(workers)
    cluster.world.run(8_000)
    return replies


def popped_values_in_error(reply: Any) -> list[bytes]:
    """Return the popped values that an UNKNOWN error lists after `taken=`, or an empty list for any other reply."""
    _, found, taken = str(reply).rpartition("; taken=")
    return [unquote_to_bytes(one) for one in taken.split(",")] if found and str(reply).startswith("UNKNOWN") else []


def faults_of(cluster: RedisCluster, origin: int) -> dict[str, tuple[Callable[[], object], Callable[[], object]]]:
    """Return the start and end of each fault. No fault stops the client's node."""
    first, others = cluster.first, set(cluster.nodes) - {origin, cluster.first}
    faults = {"replicas stall": (lambda: cluster.muted.update(others), cluster.muted.clear)}
    if origin != first:
        faults["coordinator stalls"] = (lambda: cluster.muted.add(first), cluster.muted.clear)
        faults["coordinator dies"] = (lambda: cluster.kill(first), lambda: cluster.join(first))
        faults["link breaks"] = (lambda: cluster.cut(origin, first), cluster.heal)
    return faults


def change_after_each_prepare(cluster: RedisCluster, changes: int, is_dropped: Callable[[Any], bool]) -> list[Any]:
    """Overwrite the key with a running count after each of the first `changes` prepares. Returns the prepare
    messages."""
    cluster.call(cluster.first, on_key("SET @ 0"))
    transmit, notices = cluster.transmit, []

    def change_value(sender: int, target: int, message: Any) -> None:
        if isinstance(message, TakePrepare):
            notices.append(message)
            if len(notices) <= changes:
                send(cluster, cluster.first, on_key(f"SET @ {len(notices)}"))
        if not is_dropped(message):
            transmit(sender, target, message)

    cluster.transmit = change_value
    return notices
