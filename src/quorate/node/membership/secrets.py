"""The secrets of a cluster, and what each of them lets a node do.

- The *cluster secret* is in the configuration of new nodes. It lets a node ask to join, and nothing else.
- The *membership key* is random, and no operator ever handles it. Members learn it with the ring, which the others send
  to a node only when that is a member of it. It lets a node be one: read, write, vote.

So a configuration file that leaks gives no access to data. The two belong together, and change together: during a
rotation a cluster accepts two pairs (`node.membership.secret_rotation`).

A node that waits to join proves who it is by a pair of keys: its id follows from the public one. Without that, whoever
knows the secret could ask under the id of a member, and be sent the membership key.

Rejected: members' ids as what only members know (they are in logs and in documents for operators); a key pair for each
member (one that has lost its disk has lost it, and the others could not always decide on a new one: of two members, the
one that is left has no majority).
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.base.ranges import Reason, Text
from quorate.net.handshake import MACS_MAX

ACCEPTED_MAX: Final = MACS_MAX
"""Pairs that a cluster accepts at a time."""
KEY_BYTES: Final = 32
_ID_DIGITS: Final = 32


class ClusterSecret(msgspec.Struct, frozen=True):
    """One pair; see the module."""

    secret: Reason
    """As in the configuration of a node."""
    membership_key: Text
    """Hexadecimal digits."""

    def __repr__(self) -> str:
        """Rings are logged when something is wrong with them."""
        return "ClusterSecret(…)"

    def derived(self, purpose: str) -> ClusterSecret:
        """Another pair, which follows from this one and tells nothing of it."""
        return ClusterSecret(_derived(purpose, self.secret), _derived(purpose, self.membership_key))


def id_of_key(key: str) -> str:
    """The id of the node that has this public key."""
    return hashlib.sha256(f"quorate node {key}".encode()).hexdigest()[:_ID_DIGITS]


def newest(secrets: Sequence[ClusterSecret]) -> ClusterSecret | None:
    """The pair that stays when a rotation ends."""
    return secrets[-1] if secrets else None


def _derived(*parts: str) -> str:
    return hashlib.sha256("\n".join(("quorate derived secret", *parts)).encode()).hexdigest()
