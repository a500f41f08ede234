"""Slows down writers before RocksDB does. RocksDB would block the event loop, and with it all reads and probes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from quorate.base.read_only import Cause
from quorate.node.node import Node

CHECK_INTERVAL_S: Final = 0.1
SLOW_TRANSFERS_AT: Final = 0.4
"""At this share of the backlog that makes RocksDB block, the node slows down background transfers."""
SLOW_DOWN_AT: Final = 0.55
"""At this share of the backlog that makes RocksDB block, the node refuses clients' writes as overloaded."""
READ_ONLY_AT: Final = 0.75
"""At this share of the backlog, the node also refuses writes from other nodes, which store hints instead."""
_REASON: Final = "the disk cannot keep up with the writes"

log = logging.getLogger("quorate.storage")


def limit_writes(node: Node, backlog: float) -> None:
    node.load.transfers.share.disk_is_behind = backlog >= SLOW_TRANSFERS_AT
    node.coordinator.write_holds.slow_down(backlog >= SLOW_DOWN_AT)
    if backlog >= READ_ONLY_AT:
        if node.read_only_mode.enter(Cause.DISK_BEHIND, _REASON):
            log.warning("not accepting writes for now: %s", _REASON)
    elif backlog < SLOW_DOWN_AT and node.read_only_mode.lift(Cause.DISK_BEHIND):
        log.info("the disk has caught up; accepting writes")


async def follow_backlog(node: Node, backlog: Callable[[], float]) -> None:
    """Throttle the node's writes according to `backlog()`. Run it as a task while the store is open."""
    while True:
        limit_writes(node, backlog())
        await asyncio.sleep(CHECK_INTERVAL_S)
