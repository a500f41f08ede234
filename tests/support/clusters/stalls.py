"""Clusters whose nodes stall."""

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import server_of

KINDS = ["none", "siblings", "lww"]


def start(conflicts, size=3, level=FEATURE_LEVEL_MAX, **options):
    defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none")
    cluster = SmallCluster(size, defaults=defaults, options=NodeOptions(**options), level=level)
    cluster.talking = set(cluster.nodes)
    cluster.world.run(1_000)
    return cluster, [server_of(cluster, node) for node in cluster.nodes]


def pause(cluster, nodes, duration_ms):
    for node in nodes:
        cluster.ports[node].pause(cluster.world.loop.now_us + 1_000 * duration_ms)


def freeze(cluster, node, on_waking=lambda: None):
    """Stop a node for three seconds. Its peers close their connections, which it notices when it continues."""
    others = sorted(cluster.nodes.keys() - {node})
    cluster.ports[node].pause(cluster.world.loop.now_us + 3_000_000)
    cluster.talking.remove(node)
    cluster.world.run(PEER_SILENCE_TIMEOUT_MS)
    for other in others:
        cluster.cut_links |= {(node, other), (other, node)}
        cluster.nodes[other].on_disconnected(node)
    cluster.world.run(3_000 - PEER_SILENCE_TIMEOUT_MS)
    on_waking()
    for other in others:
        cluster.nodes[node].on_disconnected(other)
    cluster.world.run(200)
    cluster.talking.add(node)
