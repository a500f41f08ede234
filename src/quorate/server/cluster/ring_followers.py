"""Keeps a running node's cluster file and secrets up to date with its current ring.

The store also has the ring. The file names the members if the store is lost, and can start any member on a new disk.
Its writes are atomic, off the event loop, and one at a time; of the rings that arrive during a write, only the newest
is written. It is written before the first client is served, so a node whose file is `new` has acknowledged nothing.
Nothing is written into a directory that is no longer the node's, as after an unmount.

A node uses the configured `secret` only to found or join a cluster. An outdated one is ignored afterwards, and the log
explains what to change.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from quorate.base.errors import StartupError
from quorate.net.handshake import Credentials
from quorate.node.membership.metadata import of_value
from quorate.node.membership.paxos.protocol import RingValue
from quorate.node.membership.secrets import ClusterSecret
from quorate.server.cluster.cluster_file import ClusterFile, keep_secret, write_cluster_file
from quorate.server.configuration import decode_secret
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


def credentials_of(secrets: Sequence[ClusterSecret]) -> Credentials:
    """Return the credentials with which a member authenticates to others. Raises `StartupError` if `secrets` is
    empty."""
    if not secrets:
        raise StartupError("the ring has no secrets: start with --cluster FILE, the cluster.json of another member")
    return Credentials(
        tuple(decode_secret(one.secret) for one in secrets), tuple(bytes.fromhex(one.membership_key) for one in secrets)
    )


class SecretsInUse:
    """Keeps a running node's secrets in step with its ring.

    `configured` is the secret in the node's configuration, or empty. `data` is its data directory.
    """

    def __init__(self, configured: str, data: str, use: Callable[[Credentials], None]) -> None:
        self._configured = configured
        self._data = data
        self._use = use
        self._known: list[ClusterSecret] = []

    def on_ring(self, ring: RingValue) -> None:
        secrets = of_value(ring).secrets
        if secrets == self._known:
            return
        before, self._known = self._known, secrets
        self._use(credentials_of(secrets))
        if before and len(secrets) > 1:
            log.info("the cluster is changing its secret: this node accepts the old one and the new one")
        elif before:
            log.info("the cluster has changed its secret: this node accepts only the new one")
        if self._configured and len(secrets) == 1 and self._configured != secrets[0].secret:
            in_environment = os.environ.get("QUORATE_SECRET") == self._configured
            log.warning(
                "%s is not the secret of the cluster. This node works without it, but could not return after it has "
                "lost its disk. Replace it with the output of `quorate secret show --data %s`",
                "QUORATE_SECRET in the environment" if in_environment else "`secret` in the file of --config",
                shlex.quote(self._data),
            )
