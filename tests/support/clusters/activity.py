"""The reports behind `quorate top`, for a node of a `SmallCluster`."""

from quorate.api.resp.server import RespServer
from quorate.interface.reports.activity import NodeHistory
from quorate.node.admin.reports.activity_survey import ActivityReports
from tests.support.clusters.small_cluster import SmallCluster


def reports_of(cluster: SmallCluster, number: int, server: RespServer) -> ActivityReports:
    node = cluster.nodes[number]
    return ActivityReports(
        node.router, server.command_log, lambda _: NodeHistory([], [], None), node.admin.bucket_sizes
    )
