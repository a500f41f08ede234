"""Chooses how maintenance commands reach each member: at its own address, or relayed by the node that --node names.

Behind a forwarded port, the members' addresses are unreachable, or belong to another cluster on the operator's machine.
The choice is made once, before the work begins, so that no connection attempt prolongs a backup's pause.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Cluster, MemberRoute

_CONCURRENT_PROBES_MAX: Final = 64
_PROBE_TIMEOUT_S: Final = 2.0


def routed_members(cluster: Cluster) -> list[dict[str, Any]]:
    """Return all members, each with a field `relayed` that is true if it must be reached through --node."""
    ring = cluster.document("KV.RING")
    with ThreadPoolExecutor(_CONCURRENT_PROBES_MAX) as pool:
        relayed = pool.map(partial(_needs_relay, cluster, ring), ring["members"])
        return [{**member, "relayed": needs} for member, needs in zip(ring["members"], relayed, strict=True)]


def _needs_relay(cluster: Cluster, ring: dict[str, Any], member: dict[str, Any]) -> bool:
    if member["client_address"] == cluster.node:
        return False
    if (cluster_id := _probe(cluster.at(member), "KV.CLUSTER")) is not None:
        return bool(cluster_id != ring["cluster_id"].encode())
    # Test the relay too. If it also fails, connect directly, which gives the more helpful error.
    return _probe(cluster.at({**member, "relayed": True}), "KV.COMPACT", "STATUS") is not None


def _probe(node: MemberRoute, *command: str) -> Any:
    """Return the reply to `command`, or None if it fails."""
    try:
        with node.link(_PROBE_TIMEOUT_S) as link:
            return link.command(*command)
    except QuorateError:
        return None
