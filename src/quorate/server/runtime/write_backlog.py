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
"""Of the backlog at which RocksDB blocks. Transfers give way first."""
SLOW_DOWN_AT: Final = 0.55
"""Clients' writes are refused as overloaded."""
FENCE_AT: Final = 0.75
"""Writes from other nodes are refused too, and they keep hints."""
_REASON: Final = "the disk cannot keep up with the writes"

log = logging.getLogger("quorate.storage")


def limit_writes(node: Node, backlog: float) -> None:
    node.load.transfers.share.disk_is_behind = backlog >= SLOW_TRANSFERS_AT
    node.coordinator.write_holds.slow_down(backlog >= SLOW_DOWN_AT)
    if backlog >= FENCE_AT:
        if node.read_only_mode.enter(Cause.DISK_BEHIND, _REASON):
            log.warning("not accepting writes for now: %s", _REASON)
    elif backlog < SLOW_DOWN_AT and node.read_only_mode.lift(Cause.DISK_BEHIND):
        log.info("the disk has caught up; accepting writes")


async def follow_backlog(node: Node, backlog: Callable[[], float]) -> None:
    """Run as a task while the store is open."""
    while True:
        limit_writes(node, backlog())
        await asyncio.sleep(CHECK_INTERVAL_S)
