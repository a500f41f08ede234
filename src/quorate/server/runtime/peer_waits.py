"""Waits for the peers at startup, before the node serves clients."""

import asyncio
from collections.abc import Mapping
from typing import Final

from quorate.adapters.transport.dialer import Dialer
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.limits import HANDSHAKE_TIMEOUT_MS, RECONNECT_DELAY_MAX_MS
from quorate.interface.store import Store
from quorate.node.node import Node

PEER_WAIT_S: Final = (RECONNECT_DELAY_MAX_MS + 500) / 1000
"""How long a starting node waits for its peers: one reconnect delay, and time for the handshake."""
_POLL_S: Final = 0.01


def awaited_peers(node: Store) -> list[int]:
    """Return the peers that a starting node should wait for: the other members of its region. There is no need to wait,
    so the list is empty, if every member of the region stores every key and no bucket has `conflicts=none`."""
    members = node.ring().members
    regions = [one.region for one in members if one.number == node.self_number()]
    near = [one.number for one in members if one.region in regions]
    buckets = (node.bucket_properties(b""), *node.buckets().values())
    if all(len(near) <= one.n and one.conflicts != "none" for one in buckets):
        return []
    return [number for number in near if number != node.self_number()]


async def wait_for_peers(node: Store, stopping: asyncio.Event, wait_s: float = PEER_WAIT_S) -> None:
    """Wait until the node's peers are reachable, `stopping` is set, or `wait_s` have passed.

    Members with a higher number connect to this node, and pause between their attempts. Until they are connected, the
    node would behave as in a network partition: it would write to fallbacks, answer an increment from an empty value,
    and refuse `conflicts=none` keys. A migrating node refuses those keys too, so it waits up to another `wait_s` for
    the migration to end.
    """
    loop, peers = asyncio.get_running_loop(), awaited_peers(node)
    ends_s = loop.time() + wait_s
    while not all(map(node.reachable, peers)) and not stopping.is_set() and loop.time() < ends_s:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
    ends_s = loop.time() + wait_s
    while node.level() < FEATURE_LEVEL_MIN and not stopping.is_set() and loop.time() < ends_s:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)


async def wait_for_current_ring(node: Node, dialers: Mapping[int, Dialer], stopping: asyncio.Event) -> None:
    """Wait until a restarted node has the ring of most other hosts, or of all that it can reach.

    It may have been removed meanwhile. Then nobody dials it or holds hints for it, and it would serve its old copies
    until its own slow dialers connect. A peer sends its ring before it counts as connected.
    """
    loop = asyncio.get_running_loop()
    ends_s = loop.time() + HANDSHAKE_TIMEOUT_MS / 1000
    view = node.view
    while not (node.ports.engine.report.fresh or stopping.is_set()) and loop.time() < ends_s:
        connected = set(filter(node.peers.connected, view.other_numbers))
        untried = [dialer for number, dialer in dialers.items() if number not in connected and not dialer.has_failed]
        is_storing_ring = node.rings.chain.ring.version > view.version
        if not is_storing_ring and (not untried or view.other_hosts.is_majority(connected)):
            return
        for dialer in untried:
            dialer.hurry()
        await asyncio.sleep(_POLL_S)
