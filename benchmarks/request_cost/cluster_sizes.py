"""Count what a pipelined SET, GET and MGET costs for each key, in clusters of several sizes.

    python -m benchmarks.request_cost.cluster_sizes [--sizes 3,6,9,12] [--depth 64] [--keep FOLDER]
    python -m benchmarks.request_cost.cluster_sizes --simulated [--sizes 3,6,9,12,100]

Every node gets the same load: requests for `--depth` keys at a time on one connection, with values of 100 bytes. An
MGET has 16 keys. A *routed* client knows the ring, and sends each key to its first replica, as Redis Cluster clients
do. An *unrouted* client sends it to any node, which forwards the request unless it is a replica of the key.

The first form counts the instructions of real nodes, with the method of `instructions.py`. Only one node runs under
callgrind. The keys are spread evenly over the partitions, so that node does an average share of the work.

The second form runs all nodes in this process, on virtual time. It counts the calls of Quorate's functions, the
messages between nodes, and the frames that carry them. A frame holds all messages of one iteration of the event loop
for one peer, and costs a system call and a TLS record on each side.
"""

from __future__ import annotations

import argparse
import cProfile
import itertools
import random
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command

from benchmarks.request_cost import instructions
from benchmarks.request_cost.instructions import VALUE, Client
from benchmarks.shared.local_nodes import free_base_port, say
from quorate._compiled import PACKAGE_PATH, run_upon_sources
from quorate.base.keyspace import slot_of_name
from quorate.base.limits import PARTITIONS_DEFAULT, SLOTS
from quorate.cli.nodes.local_cluster import plan_cluster
from quorate.dynamo.gossip.failure_detector import TICK_INTERVAL_MS
from quorate.metadata.paxos.protocol import RecoveryQuestion
from quorate.net.messages import PeerMessage
from quorate_testing.processes import NodeProcess

MGET_KEYS = 16
KEYS_PER_NODE = 256
SIMULATED_KEYS_MAX = 6_400
REPLY_WAIT_MS = 10

Requests = list[tuple[str, ...]]
Rounds = list[list[Requests]]
"""The requests that each node gets in each round."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--simulated", action="store_true", help="count calls and messages on simulated nodes")
    parser.add_argument("--sizes", help="numbers of nodes, separated by commas")
    parser.add_argument("--depth", type=int, default=64, help="keys that each node gets at a time")
    parser.add_argument("--keep", type=Path, help="a new folder for the profiles and logs")
    options = parser.parse_args()
    sizes = map(int, (options.sizes or ("3,6,9,12,100" if options.simulated else "3,6,9,12")).split(","))
    if options.simulated:
        run_upon_sources()
        for size in sizes:
            simulate(size, options.depth)
        return
    instructions.check_compiled(sys.executable)
    with tempfile.TemporaryDirectory(prefix="quorate-sizes-") as temporary:
        for size in sizes:
            measure(size, options.depth, (options.keep or Path(temporary)) / str(size))


def generate_cases(owners: Sequence[int], depth: int, rounds: int) -> Iterator[tuple[str, Rounds]]:
    """Yield the name and the requests of each case. `owners` has the first replica of each partition."""
    rng = random.Random(0)
    routed = keys_by_node(owners, depth * rounds, rng)
    mixed = rng.sample(list(itertools.chain(*routed)), len(routed) * depth * rounds)
    unrouted = [mixed[place :: len(routed)] for place in range(len(routed))]
    for client, keys in (("routed", routed), ("unrouted", unrouted)):
        for name in ("SET", "GET", "MGET"):
            starts = range(0, depth * rounds, depth)
            yield f"{name} {client}", [[build_requests(name, own[at : at + depth]) for own in keys] for at in starts]


def keys_by_node(owners: Sequence[int], count: int, rng: random.Random) -> list[list[str]]:
    """Return `count` keys for each node, in random order, spread evenly over the partitions that it owns."""
    names = (f"plain:{number}" for number in itertools.count())
    unused: defaultdict[int, list[str]] = defaultdict(list)

    def key_in(partition: int) -> str:
        while not unused[partition]:
            name = next(names)
            unused[slot_of_name(name.encode()) * len(owners) // SLOTS].append(name)
        return unused[partition].pop()

    found = []
    for node in sorted(set(owners)):
        owned = [partition for partition, owner in enumerate(owners) if owner == node]
        rng.shuffle(owned)
        found.append(rng.sample([key_in(owned[place % len(owned)]) for place in range(count)], count))
    return found


def build_requests(name: str, keys: list[str]) -> Requests:
    if name == "MGET":
        return [(name, *keys[at : at + MGET_KEYS]) for at in range(0, len(keys), MGET_KEYS)]
    return [(name, key, VALUE) if name == "SET" else (name, key) for key in keys]


def measure(size: int, depth: int, folder: Path) -> None:
    """Print the instructions for each key, on real nodes."""
    port, rounds = free_base_port(size), max(1, KEYS_PER_NODE // depth)
    folder.mkdir(parents=True)
    plan = plan_cluster(folder / "data", size, port)
    ring = plan.cluster.ring
    instructions.set_clocks(folder, instructions.START_CLOCK_RATE)
    commands = [plan.start_command(member) for member in ring.members]
    commands[0] = [*instructions.callgrind_prefix(folder, "n1"), *commands[0]]
    with ExitStack() as stack:
        slowed = instructions.slow_clock_prefix(folder)
        nodes = [stack.enter_context(instructions.running_process([*slowed, *one], folder)) for one in commands]
        for node in nodes:
            node.wait_ready()
        clients = [Client([stack.enter_context(instructions.connect(port + one.number))]) for one in ring.members]
        clients[-1].wait_connected()
        measured = list(generate_cases(ring.owners, depth, rounds))
        warm_up([load for name, load in measured if name.startswith("SET")], folder, clients, nodes)
        instructions.send_to_callgrind(nodes[:1], "instrumentation", "on")
        for number, (name, load) in enumerate(measured, 1):
            instructions.send_to_callgrind(nodes[:1], "zero")
            run_rounds(load, clients, nodes)
            instructions.send_to_callgrind(nodes[:1], "dump")
            count = instructions.total_instructions(folder / f"n1.profile.{number}") / (depth * rounds)
            say(f"{size:3} nodes  {name:14} {count:9,.0f} instructions")


def warm_up(loads: list[Rounds], folder: Path, clients: list[Client], nodes: list[NodeProcess]) -> None:
    """Write every key through each of its coordinators, and then freeze the nodes' clocks.

    While the clocks run, the node under callgrind looks slow, so reads would avoid it. These writes take no time on the
    frozen clocks, which makes the latency estimates of all peers equal a few ticks later.
    """
    # Send the first writes while the clocks still run, because a new cluster may need its timers for them.
    for client, sent in zip(clients, loads[0][0], strict=True):
        client.exchange(sent)
    instructions.set_clocks(folder, instructions.COUNT_CLOCK_RATE)
    time.sleep(2)
    for load in loads:
        run_rounds(load, clients, nodes)
    instructions.set_clocks(folder, instructions.START_CLOCK_RATE)
    time.sleep(2 + 3 * TICK_INTERVAL_MS / 1000 / instructions.START_CLOCK_RATE)
    instructions.set_clocks(folder, instructions.COUNT_CLOCK_RATE)
    time.sleep(2)


def run_rounds(load: Rounds, clients: list[Client], nodes: list[NodeProcess]) -> None:
    with instructions.stopped_nodes(nodes):
        for own in load:
            for client, sent in zip(clients, own, strict=True):
                client.send(sent)
            for client, sent in zip(clients, own, strict=True):
                client.replies(sent, nodes)
            instructions.take_turns(nodes)  # The third replicas of the last writes may not have answered yet.


class CountedCluster(SmallCluster):
    def __init__(self, size: int) -> None:
        self.counted_frames: set[tuple[int, int, float]] = set()
        super().__init__(size, PARTITIONS_DEFAULT)

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        frame = (sender, target, self.world.now_ms)
        # Drop repeats of `RecoveryQuestion`. A new node sends it to all peers whenever one connects, and here all peers
        # connect at the same instant.
        if type(message) is not RecoveryQuestion or frame not in self.counted_frames:
            self.counted_frames.add(frame)
            super().transmit(sender, target, message)


def simulate(size: int, depth: int) -> None:
    """Print the calls, messages and frames for each key, on simulated nodes."""
    cluster = CountedCluster(size)
    sessions, frames = [session_of(cluster, number) for number in cluster.nodes], cluster.counted_frames
    rounds = max(1, min(KEYS_PER_NODE, SIMULATED_KEYS_MAX // size) // depth)

    def run_simulated(load: Rounds) -> None:
        for own in load:
            for session, sent in zip(sessions, own, strict=True):
                session.connection.data_received(b"".join(command(*request) for request in sent))
            cluster.world.run(REPLY_WAIT_MS)
            for session, sent in zip(sessions, own, strict=True):
                replies = session.replies()
                assert len(replies) == len(sent) and not any(isinstance(one, Exception) for one in replies), replies

    for name, load in generate_cases(cluster.ring.owners, depth, rounds):
        if name.startswith("SET"):
            run_simulated(load)
        cluster.sent.clear()
        frames.clear()
        with cProfile.Profile(builtins=False) as profile:
            run_simulated(load)
        keys, folder = size * depth * rounds, f"{PACKAGE_PATH}/"
        calls = sum(one.callcount for one in profile.getstats() if one.code.co_filename.startswith(folder))
        counts = f"{calls / keys:4.0f} calls {len(cluster.sent) / keys:5.2f} messages {len(frames) / keys:5.2f} frames"
        say(f"{size:3} nodes  {name:14} {counts}")


if __name__ == "__main__":
    main()
