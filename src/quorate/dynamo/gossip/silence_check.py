"""The check for peers that have stopped responding (`dynamo.gossip.silence` has the rules), and what follows.

Looked at once in a turn of the wheel that all requests share, so it costs a request nothing: in a healthy cluster
hardly one in flight is old enough to be looked at. When a turn came late, this node was busy or stopped, and what its
peers have said may lie unread: then nobody is judged.

When a peer falls silent the operations that await it are told, once, and may ask somebody else within their budgets.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.silence import SILENT_MS
from quorate.net.requests import TICK_MS

if TYPE_CHECKING:
    from quorate.dynamo.gossip.peers import Peers

LATE_MS = TICK_MS / 2
"""A turn that came so late judges nobody."""
OPERATIONS_LOOKED_AT_MAX = 512
"""In one turn. They are the oldest, and a peer that is silent keeps many waiting."""


def check_silence(peers: Peers, ports: Ports, now_ms: float, late_ms: float) -> None:
    """Judge who is silent, and tell the operations that await them."""
    if late_ms > LATE_MS:
        return
    asked_ms: dict[int, float] = {}
    for operation in islice(peers.requests.aged(), OPERATIONS_LOOKED_AT_MAX):
        for member, when_ms in operation.owed():
            if when_ms < asked_ms.get(member, now_ms - SILENT_MS):
                asked_ms[member] = when_ms
    heard_ms = ports.transport.heard_ms
    quiet_ms = {member: now_ms - max(when_ms, heard_ms(member)) for member, when_ms in asked_ms.items()}
    for member in peers.detector.judge_silence(quiet_ms, now_ms):
        ports.count("peers_silent")
        for operation in peers.requests.operations(list(peers.requests.pending)):
            operation.on_silent(member)
