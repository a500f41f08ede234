"""Keeps a running node's cluster file and secrets up to date with its current ring.

The store also has the ring. The file lists the members if the store is lost, and lets any member start on a new disk.
Writes to it are atomic, off the event loop, and one at a time; of the rings that arrive during a write, only the newest
is written. It is written before the first client is served, so a node whose file is `new` has acknowledged nothing.
Nothing is written into a directory that is no longer the node's, as after an unmount.

A node uses the configured `secret` only to found or join a cluster. An outdated one is ignored afterwards, and the log
explains what to change.
"""

import asyncio
import logging
import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from quorate.base.errors import StartupError
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.secrets import ClusterSecret
from quorate.net.handshake import Credentials
from quorate.server.cluster.cluster_file import ClusterFile, copy_secrets_into, write_cluster_file
from quorate.server.configuration import decode_secret
from quorate.server.directory.data_directory import DataDirectory

log = logging.getLogger("quorate.server")


@dataclass(repr=False)
class ClusterFileUpdater:
    """Writes each new ring of the running member `number` to DIR/cluster.json."""

    directory: DataDirectory
    kept: ClusterFile
    """The file's current content."""
    number: int
    shared: str = ""
    """The path of the cluster file of `quorate up`, if any, which must also get the newest secrets."""
    _file_to_write: ClusterFile | None = None
    _write_task: asyncio.Task[None] | None = None

    def on_ring(self, ring: RingValue) -> None:
        if all(member.number != self.number for member in decode_ring_value(ring).ring.members):
            # The node has left the ring. Keep the old file, so that it can restart until it has handed over its data.
            return
        self._file_to_write = self.kept.with_ring(ring)
        if self._write_task is None:
            self._write_task = asyncio.get_running_loop().create_task(self._write_pending_file())

    async def written(self) -> None:
        """Return when the file has the newest ring, or could not be written."""
        if self._write_task is not None:
            await self._write_task

    async def _write_pending_file(self) -> None:
        while (wanted := self._file_to_write) is not None:
            self._file_to_write = None
            if wanted != self.kept:
                try:
                    await asyncio.to_thread(self._replace_file, wanted)
                    self.kept = wanted
                except StartupError as error:
                    log.warning("%s; the ring is still saved in the node's store", error)
        self._write_task = None

    def _replace_file(self, wanted: ClusterFile) -> None:
        if self.directory.identity_path.exists():
            write_cluster_file(self.directory.cluster_path, wanted)
            if self.shared:
                copy_secrets_into(Path(self.shared), wanted)


def credentials_of(secrets: Sequence[ClusterSecret]) -> Credentials:
    """Return the credentials with which a member authenticates to others. Raises `StartupError` if `secrets` is
    empty."""
    if not secrets:
        raise StartupError("the ring has no secrets: start with --cluster FILE, the cluster.json of another member")
    return Credentials(
        tuple(decode_secret(one.secret) for one in secrets), tuple(bytes.fromhex(one.membership_key) for one in secrets)
    )


@dataclass(repr=False)
class SecretsInUse:
    """Keeps a running node's secrets in step with its ring."""

    configured: str
    """The secret in the node's configuration, or empty."""
    data: str
    """The path of the node's data directory, for messages."""
    use: Callable[[Credentials], None]
    """Called with the new credentials when the secrets change."""
    _known_secrets: list[ClusterSecret] = field(default_factory=list)

    def on_ring(self, ring: RingValue) -> None:
        secrets = decode_ring_value(ring).secrets
        if secrets == self._known_secrets:
            return
        before, self._known_secrets = self._known_secrets, secrets
        self.use(credentials_of(secrets))
        if before and len(secrets) > 1:
            log.info("the cluster is changing its secret: this node accepts the old one and the new one")
        elif before:
            log.info("the cluster has changed its secret: this node accepts only the new one")
        if self.configured and len(secrets) == 1 and self.configured != secrets[0].secret:
            in_environment = os.environ.get("QUORATE_SECRET") == self.configured
            log.warning(
                "%s is not the secret of the cluster. This node works without it, but could not return after it has "
                "lost its disk. Replace it with the output of `quorate secret show --data %s`",
                "QUORATE_SECRET in the environment" if in_environment else "`secret` in the file of --config",
                shlex.quote(self.data),
            )
