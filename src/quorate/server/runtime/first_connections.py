"""A node that starts waits briefly for its peers before it accepts clients.

Members with a higher number dial it, and pause between their attempts. Until they have, it would act as one side of a
partition: it would write to fallbacks, and answer an increment from an empty value.
"""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.base.limits import RECONNECT_DELAY_MAX_MS
from quorate.node.store import Store

WAIT_S: Final = (RECONNECT_DELAY_MAX_MS + 500) / 1000
"""How long a starting node waits for its peers: one reconnect delay, and time for the handshake."""
_POLL_S: Final = 0.01


def awaited_peers(node: Store) -> list[int]:
    """Return the other members of the node's region, or an empty list if no bucket can use fallbacks there."""
    members = node.ring().members
    regions = [one.region for one in members if one.number == node.self_number()]
    near = [one.number for one in members if one.region in regions]
    if all(len(near) <= one.n for one in (node.bucket_properties(b""), *node.buckets().values())):
        return []
    return [number for number in near if number != node.self_number()]


async def wait_for_peers(node: Store, stopping: asyncio.Event, wait_s: float = WAIT_S) -> None:
    """Wait until the node's peers are reachable, `stopping` is set, or `wait_s` have passed."""
    loop, peers = asyncio.get_running_loop(), awaited_peers(node)
    ends_s = loop.time() + wait_s
    while not all(map(node.reachable, peers)) and not stopping.is_set() and loop.time() < ends_s:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
