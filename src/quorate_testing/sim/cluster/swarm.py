"""Chooses a seed's configuration: the cluster's size, the nodes' options and the buckets' settings.

This is swarm testing. One fixed configuration, or one with everything enabled, hides bugs that other combinations
expose. So each seed draws every setting that `SimOptions` leaves open. The faults and the clients draw their settings
separately.
"""

import msgspec

from quorate.base.limits import KIB, MIB
from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties, Durability
from quorate_testing.sim.base.buckets import (
    BUCKET_CHANGING,
    BUCKET_ELEMENTS,
    BUCKET_EXPIRING,
    BUCKET_LAST_WRITE_WINS,
    BUCKET_SIBLINGS,
    BUCKETS,
)
from quorate_testing.sim.base.databases import draw_databases
from quorate_testing.sim.base.fault_kinds import (
    DEAD_HOST,
    LARGE_HOST,
    LOST_HOST,
    MEMBERSHIP,
    PROPERTIES,
    enabled,
)
from quorate_testing.sim.base.layout import REGIONS, WORKERS_SHARE, Layout, draw_unequal_workers, draw_workers
from quorate_testing.sim.base.options import ELEMENT_CLIENTS_MAX, SimOptions
from quorate_testing.sim.base.random_streams import SeededRng, Streams

CLIENTS_MIN, CLIENTS_MAX = 3, 8
PARTITION_COUNTS: tuple[int, ...] = (16, 32, 32, 64)
CLUSTER_SIZES: tuple[int, ...] = (3, 4, 5, 5, 5, 6, 7)
ELEMENTS_SHARE = 0.2
"""Share of seeds that add clients of counters and sets, if the options request none."""
BURSTS_SHARE = 0.3
"""Share of seeds in which requests come in bursts, and even a single request is batched."""
REGIONS_SHARE = 0.2
"""Share of seeds with several regions."""
REGION_SIZES: tuple[int, ...] = (1, 2, 3, 3, 3)
REGION_LATENCY_RANGE_MS = (20.0, 150.0)
FAULT_FREE_MS = 3_000
HOUR_MS = 3_600_000
GRACE_PERIODS_MS = (HOUR_MS // 6, 24 * HOUR_MS)
EXCHANGE_INTERVALS_MS = (2_000, 10_000)
SWEEP_INTERVAL_MS = 6_000
COLLECT_QUIET_MS = 8_000
"""How long nodes wait for messages in flight before they collect a tombstone. It exceeds the timeouts of the simulated
clients and of hints."""
HINT_WAITS_MS = (HOUR_MS, 3_000)
EXPIRED_KEPT_MS = 1_200
"""Longer than the time limit of a simulated EXPIRE, and short enough for deletes to happen during faults."""
JOURNAL_SIZES_BYTES = (8_192, 65_536, NodeOptions().journal_bytes_max)
FSYNC_SHARE = 0.8
CACHE_SIZES_BYTES = (64 * MIB, 64 * MIB, 16 * KIB)
"""Possible cache sizes. With the smallest, nodes read nearly everything from their disks."""
WHOLE_RECORD_LIMITS_BYTES = (0, 200, 4 * KIB)
"""Possible record sizes above which replicas receive only the changes. Simulated records never reach the default."""


class Choices(msgspec.Struct, frozen=True):
    """One seed's configuration."""

    nodes: int
    defaults: BucketProperties
    options_of_nodes: NodeOptions
    next_day: bool
    """True if the clocks skip past `grace` after the cluster has healed, so that tombstones are collected."""
    calm_ms: int
    """How long the clients continue after the faults have stopped."""
    strict_buckets: tuple[bytes, ...]
    last_write_wins: tuple[bytes, ...]
    """The buckets that use last-write-wins. The others keep siblings."""
    clients: int
    skewed: bool
    """True if some keys are used more often than others."""
    large_values: bool
    ttl_clients: int
    """Number of clients that change TTLs."""
    layout: Layout
    cell_clients: int = 0
    register_clients: int = 0
    changing: tuple[bytes, ...] = ()
    """Buckets whose n, r and w change."""
    every_region: tuple[bytes, ...] = ()
    """Buckets with w=each."""
    databases: tuple[bytes, ...] = ()
    """The buckets of numbered databases, which keep siblings."""
    grows: bool = False
    """True if the cluster starts as one node, and adds replicas as hosts join."""


def choose(streams: Streams, options: SimOptions) -> Choices:
    """Draw the configuration of one run from its random `streams`, keeping whatever `options` specify."""
    rng = streams.stream("options")
    durability = durability_of(rng, options)
    options_of_nodes = _choose_node_options(rng, has_bursts(streams, options))
    next_day = rng.chance(0.3)
    calm_ms = FAULT_FREE_MS if rng.chance(0.5) else 0
    strict: tuple[bytes, ...] = (rng.choice((BUCKET_SIBLINGS, BUCKET_LAST_WRITE_WINS)),)
    if rng.chance(0.5):
        strict += (BUCKET_EXPIRING,)
    last_write_wins: tuple[bytes, ...] = (BUCKET_LAST_WRITE_WINS, BUCKET_EXPIRING)[: 1 + rng.chance(0.5)]
    nodes = options.nodes or rng.choice(CLUSTER_SIZES)
    regions, distances_ms = _choose_regions(streams.stream("options", "regions"), options)
    changing, grows = _choose_changing_buckets(streams, options, bool(regions))
    strict += tuple(bucket for bucket in changing if bucket == BUCKET_CHANGING)
    of_elements = streams.stream("options", "cells")
    cell_clients = 1 + of_elements.below(ELEMENT_CLIENTS_MAX) if of_elements.chance(ELEMENTS_SHARE) else 0
    strict += (BUCKET_ELEMENTS,) if of_elements.chance(0.5) else ()
    last_write_wins += (BUCKET_ELEMENTS,) if of_elements.chance(0.3) else ()
    nodes = 1 if grows else sum(regions) or nodes
    layout = _choose_layout(streams, options, nodes, is_fixed=grows or bool(options.nodes), regions=regions)
    if regions:
        layout = msgspec.structs.replace(layout, distances_ms=distances_ms)
    of_clients = streams.stream("options", "clients")
    clients = CLIENTS_MIN + of_clients.below(CLIENTS_MAX - CLIENTS_MIN + 1)
    n = min(3, max(regions, default=nodes))
    quorum = n // 2 + 1
    return Choices(
        nodes=sum(layout.workers),
        defaults=BucketProperties(n=n, r=quorum, w=quorum, durability=durability),
        options_of_nodes=options_of_nodes,
        next_day=next_day,
        calm_ms=calm_ms,
        strict_buckets=strict,
        last_write_wins=last_write_wins,
        clients=options.clients or clients,
        skewed=of_clients.chance(0.3),
        large_values=of_clients.chance(0.25),
        ttl_clients=int(of_clients.chance(0.6)),
        layout=layout,
        cell_clients=options.cell_clients or cell_clients,
        register_clients=options.register_clients,
        changing=changing,
        every_region=(BUCKET_LAST_WRITE_WINS,) if streams.stream("options", "w=each").chance(0.3) and regions else (),
        databases=() if grows else tuple(draw_databases(streams, 1)),
        grows=grows,
    )


def _choose_changing_buckets(streams: Streams, options: SimOptions, regions: bool) -> tuple[tuple[bytes, ...], bool]:
    """Return the buckets whose n, r and w change, and whether the cluster grows from one node."""
    kinds = enabled(options.faults, streams)
    if PROPERTIES not in kinds:
        return (), False
    grows = MEMBERSHIP in kinds and not (options.nodes or regions) and streams.stream("options", "growth").chance(0.3)
    grows = grows and LARGE_HOST not in kinds and DEAD_HOST not in kinds
    return (BUCKET_CHANGING, *BUCKETS) if grows else (BUCKET_CHANGING,), grows


def _choose_regions(rng: SeededRng, options: SimOptions) -> tuple[tuple[int, ...], tuple[float, ...]]:
    """Return the number of hosts in each region, and the latencies between regions. Empty for a single region."""
    several, count = rng.chance(REGIONS_SHARE), rng.choice((2, 2, 3))
    if options.regions or options.nodes or options.mutant:
        several, count = options.regions > 1, options.regions
    sizes = [rng.choice(REGION_SIZES) for _ in REGIONS]
    distances_ms = tuple(rng.uniform(*REGION_LATENCY_RANGE_MS) for _ in REGIONS)
    return (tuple(sizes[:count]) if several else ()), distances_ms


def _choose_layout(
    streams: Streams, options: SimOptions, nodes: int, is_fixed: bool, regions: tuple[int, ...]
) -> Layout:
    rng = streams.stream("options", "layout")
    share = 1.0 if LOST_HOST in enabled(options.faults, streams) else WORKERS_SHARE
    workers = draw_workers(streams, nodes, is_fixed=is_fixed, has_regions=bool(regions), share=share)
    if LARGE_HOST in options.faults and not is_fixed:
        workers = draw_unequal_workers(streams, nodes if regions else min(nodes, 4))
    return Layout(rng.choice(PARTITION_COUNTS), workers, zones=rng.choice((1, 1, 2, 3)), regions=regions)


def durability_of(rng: SeededRng, options: SimOptions) -> Durability:
    """Choose the buckets' durability: the default, `fsync`, in most seeds."""
    return options.durability or ("fsync" if rng.chance(FSYNC_SHARE) else "os")


def has_bursts(streams: Streams, options: SimOptions) -> bool:
    """True if clients send requests in bursts. With a planted bug, true only if the bug's name contains "batch"."""
    if options.mutant:
        return "batch" in options.mutant
    return streams.stream("options", "batches").chance(BURSTS_SHARE)


def _choose_node_options(rng: SeededRng, bursts: bool) -> NodeOptions:
    return NodeOptions(
        batch_requests_min=1 if bursts else 2,
        grace_ms=rng.choice(GRACE_PERIODS_MS),
        whole_record_bytes_max=rng.choice(WHOLE_RECORD_LIMITS_BYTES),
        record_cache_bytes=rng.choice(CACHE_SIZES_BYTES),
        anti_entropy_interval_ms=rng.choice(EXCHANGE_INTERVALS_MS),
        hint_home_awaited_ms=rng.choice(HINT_WAITS_MS),
        journal_bytes_max=rng.choice(JOURNAL_SIZES_BYTES),
        sweep_interval_ms=SWEEP_INTERVAL_MS,
        scrub_interval_ms=SWEEP_INTERVAL_MS,
        collect_quiet_ms=COLLECT_QUIET_MS,
        expired_kept_ms=EXPIRED_KEPT_MS,
        expired_bytes_min=0,
    )
