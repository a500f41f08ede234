"""Keeps a node's own cluster file up to date with its current ring.

The store also has the ring. This copy names the members if the store is lost, and can start any member on a new disk.

Invariants: writes are atomic, off the event loop, and one at a time; of the rings that arrive during a write, only the
newest is written. The file is written before the first client is served, so a node whose file is `new` has acknowledged
nothing. Nothing is written into a directory that is no longer the node's, as after an unmount.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from quorate.base.errors import StartupError
from quorate.node.membership.metadata import of_value
from quorate.node.membership.paxos.protocol import RingValue
from quorate.server.cluster.cluster_file import ClusterFile, keep_secret, write_cluster_file
from quorate.server.directory.data_directory import DataDirectory

log = logging.getLogger("quorate.server")


class RingCopy:
    """Writes each new ring of a running node to DIR/cluster.json."""

    def __init__(self, directory: DataDirectory, kept: ClusterFile, number: int, shared: str = "") -> None:
        """`kept` is the file's current content, and `number` is this node's member number.

        `shared` is the path of the cluster file of `quorate up`, if any, which must also get the newest secrets.
        """
        self._shared = shared
        self._path: Path = directory.cluster_path
        self._identity_path: Path = directory.identity_path
        self._kept = kept
        self._number = number
        self._wanted: ClusterFile | None = None
        self._writing: asyncio.Task[None] | None = None

    def on_ring(self, ring: RingValue) -> None:
        """Schedule a write of `ring`, which the node has adopted."""
        if all(member.number != self._number for member in of_value(ring).ring.members):
            # The node has left the ring. Keep the old file, so that it can restart until it has handed over its data.
            return
        self._wanted = self._kept.renewed(ring)
        if self._writing is None:
            self._writing = asyncio.get_running_loop().create_task(self._write())

    async def written(self) -> None:
        """Return when the file has the newest ring, or could not be written."""
        if self._writing is not None:
            await self._writing

    async def _write(self) -> None:
        while (wanted := self._wanted) is not None:
            self._wanted = None
            if wanted != self._kept:
                try:
                    await asyncio.to_thread(self._replace, wanted)
                    self._kept = wanted
                except StartupError as error:
                    log.warning("%s; the node's own store has the ring", error)
        self._writing = None

    def _replace(self, wanted: ClusterFile) -> None:
        if self._identity_path.exists():
            write_cluster_file(self._path, wanted)
            if self._shared:
                keep_secret(Path(self._shared), wanted)
