"""Watches the free disk space, and makes the node read-only before the disk fills. After a failed write, the node would
have to be restarted.

The *reserve* is the space that the storage engine needs for flushes and compactions. There are two stages:
1. Close to the reserve, the node coordinates no write that adds data, but still stores what other coordinators send. So
   clients can still delete, even if all disks fill together.
2. Within the reserve, or below `disk_free_fraction_min`, the node stores nothing.
"""

import contextlib
import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.node_ports import Ports
from quorate.base.read_only import Cause, ReadOnlyMode
from quorate.interface.reports.compaction import DiskRoom
from quorate.metadata.view import NodeView
from quorate.metadata.workers import split_worker_name

CHECK_INTERVAL_MS: Final = 1_000
RESERVE_CHECK_INTERVAL_MS: Final = 100
AMPLE_FREE_BYTES: Final = 16_384 * MIB
"""With this much free space, the disk cannot fill within `CHECK_INTERVAL_MS`."""
SLACK_BYTES: Final = 64 * MIB
"""Extra room for the writes that arrive between two checks. It is capped at a sixteenth of the disk."""
DELETES_SHARE: Final = 0.01
"""The fraction of the disk that is kept for deletes. New data is refused this much earlier than all other writes."""

log = logging.getLogger("quorate.storage")


def enforce_disk_reserve(read_only_mode: ReadOnlyMode, room: DiskRoom, free_fraction_min: float) -> float:
    """Enter or leave read-only mode. Returns the share of the disk that can still fill before new data is refused."""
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
            and read_only_mode.remove_cause(cause)
            and not read_only_mode.no_growth_reason
        ):
            log.info("the disk has enough free space again; accepting writes")
    return max(0.0, room.free_bytes - wanted_bytes) / max(1, room.disk_bytes)


class DiskWatch:
    """Checks the disk periodically. It calls `on_failed` if the store's directory is gone or unreadable."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        read_only_mode: ReadOnlyMode,
        measure_room: Callable[[], DiskRoom] | None,
        on_failed: Callable[[StorageError], None],
    ) -> None:
        self._ports = ports
        self._view = view
        self._read_only_mode = read_only_mode
        self._on_failed = on_failed
        ports.tasks.add("disk-space", self.check, RESERVE_CHECK_INTERVAL_MS)
        self.writable_fraction: float | None = None
        self.writable_bytes: int | None = None
        self._measure_room = measure_room
        """None if the engine needs no space for flushes and compactions."""

    def check(self) -> float:
        """Enter or leave read-only mode according to the free space. Raises `StorageError`."""
        minimum = self._ports.options.disk_free_fraction_min
        try:
            _enforce_free_fraction(self._read_only_mode, self._ports.engine.free_fraction(), minimum)
        except StorageError as error:
            self._on_failed(error)
            raise
        if self._measure_room is not None:
            with contextlib.suppress(StorageError):  # If the disk has failed, the next check reports it.
                room = self._measure_room()
                shared = replace(room, needed_bytes=room.needed_bytes * self._workers_on_disk())
                self.writable_fraction = enforce_disk_reserve(self._read_only_mode, shared, minimum)
                self.writable_bytes = int(self.writable_fraction * room.disk_bytes)
                if self.writable_bytes > AMPLE_FREE_BYTES:
                    return CHECK_INTERVAL_MS
        return CHECK_INTERVAL_MS if self._measure_room is None else RESERVE_CHECK_INTERVAL_MS

    def _workers_on_disk(self) -> int:
        """Return the number of workers that share this host's disk, all of which may compact at the same time."""
        members = self._view.ring.members
        host = next((member.host for member in members if member.number == self._ports.number), None)
        return max(1, sum(member.host == host and split_worker_name(member.name) is not None for member in members))


def _enforce_free_fraction(read_only_mode: ReadOnlyMode, free: float, minimum: float) -> None:
    if free < minimum:
        reason = f"the disk is full: {free:.1%} free, and writes need {minimum:.1%}"
        if read_only_mode.enter(Cause.DISK_FULL, reason):
            log.error("not accepting writes: %s", reason)
    elif free > minimum * 1.5 and read_only_mode.remove_cause(Cause.DISK_FULL):
        log.info("the disk has enough free space again; accepting writes")
