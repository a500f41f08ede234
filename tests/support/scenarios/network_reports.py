"""Builds the status documents that nodes would send under a fault of the network."""

from typing import Any

import msgspec

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.reports.availability import DEFAULT_BUCKETS, group_quorums
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.network import describe_network


def status_under(names, is_cut, links=None, seen_by=None, buckets=None) -> dict[str, Any]:
    """`is_cut(one, other)` separates two nodes, and `links` has the fields of a `PeerLink` for some (from, to)."""
    seen_by = seen_by or names[0]

    def peers(name):
        return [other for other in names if other != name and not is_cut(name, other) and not is_cut(other, name)]

    def report(name):
        if name != seen_by and name not in peers(seen_by):
            return {"state": "unreachable", "reason": "no connection"}
        network = {other: link for (source, other), link in (links or {}).items() if source == name}
        return {"name": name, "state": "up", "connected_to": peers(name), "network": network}

    addresses = dict.fromkeys(("peer_address", "client_address", "http_address"), "h:1")
    members = [
        {"number": number, "id": name, "name": name, "host": name.partition(".")[0], "zone": ""}
        | {"weight": 1, "tokens": 1, "report": report(name), **addresses}
        for number, name in enumerate(names, 1)
    ]
    status = {"cluster_id": "c", "ring_version": 1, "partitions": 64, "seen_by": seen_by, "members": members}
    quorums = group_quorums({DEFAULT_BUCKETS: BucketProperties(), **(buckets or {})})
    network = describe_network(msgspec.convert(status, ClusterDocument), quorums)
    return status | {"network": msgspec.to_builtins(network)}
