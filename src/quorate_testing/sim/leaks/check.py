"""Deletes or expires every key after a workload, lets days pass, and compares each node with that of a new cluster.

The new cluster has the same members, indexes and bucket properties, apart from those of DynamoDB's tables. Whatever a
node holds in excess (`sizes`) is a leak, unless `bounds` allows for it.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.api.resp.server import RespServer
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, bucket_of_storage_key
from quorate.base.ports import Space
from quorate.interface.store import ExpiryRequest, KeysRequest
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.succession import without_settings
from quorate.metadata.table_names import BUCKET_PREFIX, is_dynamodb_bucket
from quorate.node.node import Node
from quorate.node.upkeep.buckets.deleted_tables import has_table_settings
from quorate.values.indexes.declarations import IndexChange
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.leaks.bounds import allowances
from quorate_testing.sim.leaks.sizes import sizes_of
from quorate_testing.sim.mixed.operator import Stuck
from quorate_testing.sim.observers.observer import Observer

DAYS_MAX: Final = 8
DAY_MS: Final = 24 * 3_600_000
AWAKE_MS: Final = 5_000
REQUEST_ATTEMPTS: Final = 20
REQUEST_LIMIT_MS: Final = 60_000


def start_redis_servers(cluster: Cluster) -> None:
    for machine in cluster.machines.values():
        assert machine.node is not None and machine.process is not None, "it has started"
        machine.front_ends.append(RespServer(machine.node, machine.clock, machine.process))


def check_leaks(cluster: Cluster, start_servers: Callable[[Cluster], None] = start_redis_servers) -> list[Violation]:
    """Empty a healthy cluster, and return a violation for each kind of row or table that does not shrink.

    `start_servers` gives the new cluster the front ends that the workload has used.
    """
    cluster.rings.on_newest.clear()  # Some workloads write keys whenever the ring changes.
    _end_workload(cluster)
    for machine in cluster.machines.values():
        machine.clock.match_wall_rate()  # Leases allow more drift than the removal of tombstones, which then waits.
    _run(cluster, AWAKE_MS)
    try:
        _remove_everything(cluster)
    except Stuck as stuck:
        return [Violation("heal", str(stuck))]
    new_cluster = _new_cluster_like(cluster)
    start_servers(new_cluster)
    allowed = _largest_sizes(new_cluster) + Counter(allowances(cluster))
    _pass_day(cluster)
    sizes = _largest_sizes(cluster)
    for _ in range(DAYS_MAX - 1):
        if not sizes - allowed:
            break
        _pass_day(cluster)
        # Keep each kind's smallest size, because background work that is under way also holds entries.
        sizes &= _largest_sizes(cluster)
    return [
        Violation("leak", f"{kind} keeps {sizes[kind]} entries in an emptied cluster, and may keep {allowed[kind]}")
        for kind in sorted(sizes - allowed)
    ]


def _end_workload(cluster: Cluster) -> None:
    """Disconnect the subscribers that a workload has left, and start the nodes that it killed last."""
    for number in cluster.awaited_members():
        machine = cluster.machines[number]
        if machine.process is None or not machine.up:
            cluster.start(number)
            continue
        for server in machine.front_ends:
            for connection in server.connections.values() if isinstance(server, RespServer) else ():
                machine.process.call_soon(connection.kill)


def _largest_sizes(cluster: Cluster) -> Counter[str]:
    largest: Counter[str] = Counter()
    for number in cluster.awaited_members():
        largest |= sizes_of(cluster.machines[number])
    return largest


def _remove_everything(cluster: Cluster) -> None:
    """Remove what a user can see. Internal keys, such as idempotency tokens, must go without help."""
    nodes = [node for number in cluster.awaited_members() if (node := cluster.machines[number].node)]
    admin = nodes[0].admin
    metadata = cluster.rings.newest.metadata
    for name, entry in {ALL_BUCKETS: metadata.bucket_epochs.shared, **metadata.bucket_epochs.buckets}.items():
        if entry.staged is not None:
            _ask(cluster, partial(admin.epochs.take, name, "cancel", entry.staged))
        if entry.previous is not None and admin.undo.versions().until_ms(name) is None:  # The others must expire.
            _ask(cluster, partial(admin.epochs.take, name, "prune", 0))
    for name in _tables_of(metadata):
        if declared := [index.name for index in metadata.indexes.get(name, ())]:
            _ask(cluster, partial(nodes[0].indexes.change, IndexChange(name, drop=declared)))
        _ask(cluster, partial(admin.delete_buckets, [name]))
    stored = {key for machine in cluster.machines.values() for key in machine.disk.keys[Space.DATA]}
    for name in sorted({bucket_name(bucket_of_storage_key(key)) for key in stored}):
        if not is_dynamodb_bucket(name):
            _remove_keys(cluster, nodes, name)


def _tables_of(metadata: ClusterMetadata) -> list[bytes]:
    return [name for name in metadata.buckets.buckets if name.startswith(BUCKET_PREFIX)]


def _remove_keys(cluster: Cluster, nodes: list[Node], bucket: bytes) -> None:
    """Delete half of a bucket's keys, and give the others a TTL."""
    rng = cluster.streams.stream("leaks", bucket.hex())
    cursor = ""
    while True:
        page = _ask(cluster, partial(nodes[0].keys, KeysRequest(bucket, cursor=cursor)))
        for key in page.keys:
            node = rng.choice(nodes)
            if rng.chance(0.5):
                _ask(cluster, partial(node.put, PutRequest(bucket, key, delete=True)))
            else:
                _ask(cluster, partial(node.change_expiry, ExpiryRequest(bucket, key, cluster.latest_wall_ms() + 1_000)))
        if not (cursor := page.cursor):
            return


def _ask(cluster: Cluster, send: Callable[[Callable[[Any], None]], object]) -> Any:
    """Repeat a request until it succeeds, and return its result. Raises `Stuck`."""
    for _ in range(REQUEST_ATTEMPTS):
        results: list[Any] = []
        send(results.append)
        limit_us = cluster.loop.now_us + 1000 * REQUEST_LIMIT_MS
        while not results and cluster.loop.now_us < limit_us:
            _run(cluster, 2)
        if results and not isinstance(results[0], Failure):
            return results[0]
        _run(cluster, 1_000)
    raise Stuck(f"a healthy cluster could not be emptied: {results}")


def _run(cluster: Cluster, duration_ms: int) -> None:
    cluster.loop.run_until(cluster.loop.now_us + 1000 * duration_ms)


def _pass_day(cluster: Cluster) -> None:
    """Let a day pass for the cost of a few seconds. Timers and monotonic clocks advance too."""
    quiet_ms = cluster.options.collect_quiet_ms  # A tombstone is removed this long after the members have confirmed it.
    for sleep_ms in (DAY_MS, quiet_ms, quiet_ms):
        for machine in cluster.machines.values():
            machine.clock.jump((1 - machine.clock.rate) * sleep_ms)  # Cancel the drift, as NTP would.
        cluster.loop.skip(1000 * sleep_ms)
        _run(cluster, AWAKE_MS)


def _new_cluster_like(used: Cluster) -> Cluster:
    present = used.rings.newest.metadata
    buckets = without_settings(
        present, [one for one in _tables_of(present) if has_table_settings(present, one)]
    ).buckets
    cluster = Cluster(
        nodes=len(present.ring.members),
        defaults=used.defaults,
        loop=VirtualLoop(),
        streams=Streams(0),
        trace=Trace(None),
        observer=Observer(judges=False),
        options=used.options,
        layout=used.layout,
        level=present.level,
        metadata=ClusterMetadata(
            replace(present.ring, version=1), buckets, secrets=present.secrets, used_indexes=present.used_indexes
        ),
    )
    for number in cluster.machines:
        cluster.start(number)
    _run(cluster, AWAKE_MS)
    return cluster
