"""Chooses how maintenance commands reach each member: at its own address, or relayed by the node that --node names.

Behind a forwarded port, the members' addresses are unreachable, or belong to another cluster on the operator's machine.
The choice is made once, before the work begins, so that no connection attempt prolongs a backup's pause.
"""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from msgspec.structs import astuple

from quorate.base.errors import QuorateError
from quorate.base.members import Member
from quorate.cli.connections.link import Cluster, MemberRoute, RelayedMember
from quorate.interface.calls.maintenance import ShowCompaction
from quorate.interface.calls.reports import ShowRing

_CONCURRENT_PROBES_MAX: Final = 64
_PROBE_TIMEOUT_S: Final = 2.0


def routed_members(cluster: Cluster) -> list[Member]:
    """Return all members. Those that must be reached through --node are a `RelayedMember`."""
    ring = cluster.call(ShowRing())
    with ThreadPoolExecutor(_CONCURRENT_PROBES_MAX) as pool:
        return list(pool.map(partial(_route, cluster, ring.cluster_id), ring.members))


def _route(cluster: Cluster, cluster_id: str, member: Member) -> Member:
    if member.client_address == cluster.node:
        return member
    relayed = RelayedMember(*astuple(member))
    if (found := _probe(cluster.at(member), b"KV.CLUSTER")) is not None:
        return member if found == cluster_id.encode() else relayed
    # Test the relay too. If it also fails, connect directly, which gives the more helpful error.
    return member if _probe(cluster.at(relayed), *ShowCompaction().words()) is None else relayed


def _probe(node: MemberRoute, *command: bytes) -> Any:
    """Return the reply to `command`, or None if it fails."""
    try:
        with node.link(_PROBE_TIMEOUT_S) as link:
            return link.command(*command)
    except QuorateError:
        return None
