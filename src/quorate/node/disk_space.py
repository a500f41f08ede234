"""Keeps the free space that RocksDB needs for its flushes and merges. If one of those fails, so does every later write.

A disk fills in two stages. Near the reserve, the node coordinates no write that adds data, but still stores what other
coordinators send. So if all disks fill together, clients can still delete. Within the reserve, the node stores nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.read_only import Cause, ReadOnlyMode
from quorate.node.membership.workers import split_worker_name
from quorate.node.node import Node
from quorate.node.reports.compaction import Room

CHECK_INTERVAL_S: Final = 0.1
SLACK_BYTES: Final = 64 * MIB
"""Extra room for the writes that arrive between two checks. On a small disk, it is a sixteenth of the disk instead."""
DELETES_SHARE: Final = 0.01
"""The share of the disk that is kept for deletes between the two stages, in addition to twice the slack."""

log = logging.getLogger("quorate.storage")


def keep_reserve(read_only_mode: ReadOnlyMode, room: Room, free_fraction_min: float) -> None:
    slack_bytes = min(SLACK_BYTES, room.disk_bytes // 16)
    reserve_bytes = room.needed_bytes + slack_bytes
    wanted_bytes = max(reserve_bytes, free_fraction_min * room.disk_bytes) + 2 * slack_bytes
    wanted_bytes += DELETES_SHARE * room.disk_bytes
    for cause, least_bytes in ((Cause.RESERVE_USED, reserve_bytes), (Cause.NEARLY_FULL, wanted_bytes)):
        if room.free_bytes < least_bytes:
            reason = (
                f"the disk is full: {room.free_bytes // MIB:,} MiB are free, and writes need "
                f"{int(least_bytes) // MIB:,} MiB. Free some space, or delete keys or buckets and run `quorate compact`"
            )
            if read_only_mode.enter(cause, reason):
                log.error("accepting %s: %s", "only deletes" if cause is Cause.NEARLY_FULL else "no writes", reason)
        elif (
            room.free_bytes > least_bytes + slack_bytes // 2
            and read_only_mode.lift(cause)
            and not read_only_mode.no_growth
        ):
            log.info("the disk has enough free space again; accepting writes")


async def follow_room(node: Node, measure: Callable[[], Room]) -> None:
    """Run as a task while the store is open."""
    while True:
        with contextlib.suppress(StorageError):  # The node's own check of the disk reports it.
            room = measure()
            shared = replace(room, needed_bytes=room.needed_bytes * _workers_beside(node))
            keep_reserve(node.read_only_mode, shared, node.ports.options.disk_free_fraction_min)
        await asyncio.sleep(CHECK_INTERVAL_S)


def _workers_beside(node: Node) -> int:
    """Return the number of workers that share this host's disk, all of which may compact at the same time."""
    members = node.view.ring.members
    host = next((member.host for member in members if member.number == node.ports.number), None)
    return max(1, sum(member.host == host and split_worker_name(member.name) is not None for member in members))
