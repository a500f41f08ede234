"""The cluster's secrets in a running node. They come from the ring, not from the configuration.

A node uses the configured `secret` only to found or join a cluster. An outdated one is ignored afterwards, and the log
explains what to change.
"""

from __future__ import annotations

import logging
import os
import shlex
from collections.abc import Callable, Sequence

from quorate.base.errors import StartupError
from quorate.net.handshake import Credentials
from quorate.node.membership.metadata import of_value
from quorate.node.membership.paxos.protocol import RingValue
from quorate.node.membership.secrets import ClusterSecret
from quorate.server.configuration import decode_secret

log = logging.getLogger("quorate.server")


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
        """Adopt the secrets of `ring`."""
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
