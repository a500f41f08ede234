"""Measure how long `conflicts=none` keys refuse writes after `kill -9` of their leader.

    python -m benchmarks.availability.failover [--kills 10] [--keys 10] [--read-lease]

It runs five nodes and a bucket with `conflicts=none`. One Python client writes keys that have the same leader, and
rewrites each key as soon as its last write is acknowledged. Then the leader is killed. The outage of a key is the
longest time between two of its acknowledged writes, from the kill until two seconds later. The node is started again,
and the next one is killed.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import quorate.aio
from benchmarks.shared.local_nodes import Nodes, running_cluster, say
from quorate.base.errors import QuorateError
from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.metadata.placement.leaders import Leaders
from quorate.node.consistent.groups.election import RETAKE_LEAD_AFTER_MS

BUCKET = "locks"
BEFORE_S, AFTER_S = 1.0, 2.0
OUTAGE_MAX_S = 1.0
REPLICAS = 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=10, help="how many leaders to kill")
    parser.add_argument("--keys", type=int, default=10, help="keys that are written at the same time")
    parser.add_argument("--read-lease", action="store_true", help="give the bucket read_lease=true")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="quorate-failover-") as folder,
        running_cluster(Path(folder) / "data") as nodes,
    ):
        outages_s = asyncio.run(measure(nodes, options.kills, options.keys, options.read_lease))
    worst_s, median_s = max(outages_s), statistics.median(outages_s)
    met = "ok  " if worst_s <= OUTAGE_MAX_S else "MISS"
    say(
        f"{met} {len(outages_s)} outages: median {median_s:.2f} s, worst {worst_s:.2f} s (required: ≤ {OUTAGE_MAX_S:g} "
        "s)"
    )


async def measure(nodes: Nodes, kills: int, count: int, read_lease: bool) -> list[float]:
    """Kill a leader `kills` times, and return the seconds for which each key could not be written each time."""
    outages_s: list[float] = []
    addresses = [member.client_address for member in nodes.members]
    async with quorate.aio.connect(",".join(addresses)) as client:
        bucket = client.bucket(BUCKET)
        await bucket.configure(conflicts="none", read_lease=read_lease)
        for turn in range(kills):
            victim = 1 + turn % len(nodes.members)
            histories: list[list[float]] = [[] for _ in range(count)]
            keys = keys_of(nodes, victim, count)
            writers = [asyncio.create_task(write(bucket, key, acks)) for key, acks in zip(keys, histories, strict=True)]
            await asyncio.sleep(BEFORE_S)
            killed_s = time.monotonic()
            nodes.kill(victim)
            await asyncio.sleep(AFTER_S)
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)
            found_s = [outage(acks, killed_s) for acks in histories]
            healthy_s = max(outage(acks, killed_s - BEFORE_S / 2, killed_s) for acks in histories)
            say(
                f"n{victim} killed: median {statistics.median(found_s):.2f} s, worst {max(found_s):.2f} s; "
                f"worst time between two writes before: {healthy_s:.2f} s"
            )
            outages_s += found_s
            await asyncio.to_thread(nodes.launch, victim)
            await asyncio.to_thread(nodes.wait_connected)
            await asyncio.sleep(RETAKE_LEAD_AFTER_MS / 1000)
    return outages_s


async def write(bucket: quorate.aio.Bucket, key: str, acks: list[float]) -> None:
    """Write `key` continuously, and add the time of each acknowledgement to `acks`."""
    while True:
        with suppress(QuorateError):
            await bucket.put(key, b"%d" % len(acks))
            acks.append(time.monotonic())


def outage(acks: list[float], from_s: float, until_s: float = 0.0) -> float:
    """Return the longest time without an acknowledgement between `from_s` and `until_s`."""
    until_s = until_s or from_s + AFTER_S
    times = [from_s, *[ack for ack in acks if from_s < ack < until_s], until_s]
    return max(later - earlier for earlier, later in pairwise(times))


def keys_of(nodes: Nodes, number: int, count: int) -> list[str]:
    """Return `count` keys whose replica group is led by the node `number` while all nodes are up."""
    cluster = nodes.plan.cluster
    ring = cluster.ring
    leaders = Leaders(ring, cluster.first_metadata().buckets.properties)
    preferences, found, tried = PreferenceLists(ring), list[str](), 0
    while len(found) < count:
        tried += 1
        slot = slot_of_name(canonical_name(BUCKET.encode(), b"key%d" % tried))
        voters = sorted(preferences.of(ring.partition_of_slot(slot), REPLICAS).replicas)
        if leaders.in_order(tuple(voters))[0] == number:
            found.append(f"key{tried}")
    return found


if __name__ == "__main__":
    main()
