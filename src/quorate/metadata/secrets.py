"""The cluster's two secrets, and what each allows.

- The *cluster secret* is in the configuration of new nodes. It only lets a node ask to join.
- The *membership key* is random, and operators never handle it. It is stored in the ring, and sent only to members. It
  lets a node read, write and vote.

So a leaked configuration file gives no access to data. The two form a *pair*, and are rotated together
(`node.admin.secret_rotation`).

The id of a joining node is derived from a public key, and the node must prove that it holds the private key. Otherwise
anyone with the cluster secret could claim a member's id, and receive the membership key.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.base.ranges import Reason, Text
from quorate.net.handshake import MACS_MAX

ACCEPTED_SECRETS_MAX: Final = MACS_MAX
"""The most `ClusterSecret`s that a cluster accepts at the same time. It needs more than one during a rotation."""
KEY_BYTES: Final = 32
_NODE_ID_DIGITS: Final = 32


class ClusterSecret(msgspec.Struct, frozen=True):
    """A cluster secret, with the membership key that belongs to it."""

    secret: Reason
    membership_key: Text
    """The membership key, in hexadecimal digits."""

    def __repr__(self) -> str:
        """Omit the secrets, which would otherwise reach the log when an invalid ring is logged."""
        return "ClusterSecret(…)"

    def derived(self, purpose: str) -> ClusterSecret:
        """Return a new pair, hashed from this pair and `purpose`. The original cannot be recovered from the result."""
        return ClusterSecret(_derive_secret(purpose, self.secret), _derive_secret(purpose, self.membership_key))


def node_id_of_key(key: str) -> str:
    return hashlib.sha256(f"quorate node {key}".encode()).hexdigest()[:_NODE_ID_DIGITS]


def newest_secret(secrets: Sequence[ClusterSecret]) -> ClusterSecret | None:
    """Return the newest pair of secrets, which is the one that remains after a rotation. None if there is none."""
    return secrets[-1] if secrets else None


def _derive_secret(*parts: str) -> str:
    return hashlib.sha256("\n".join(("quorate derived secret", *parts)).encode()).hexdigest()
