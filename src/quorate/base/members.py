"""The members of a cluster, as the ring stores them and the transport connects to them."""

from __future__ import annotations

import msgspec

from quorate.base.ranges import Count, Number, Text


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member of the cluster. Its identity is `id`; names, labels and addresses may change."""

    number: Number
    """Small integer, from 1, never used twice in the life of the cluster: it names the member on the wire."""
    id: Text
    """UUID, 32 hexadecimal digits."""
    name: Text
    host: Text
    """Replicas of a key never share a host while enough hosts exist."""
    zone: Text
    weight: Count
    peer_address: Text
    """host:port"""
    client_address: Text
    http_address: Text
    region: Text = ""
    """Name of its data centre, if the cluster has several that are far apart (`regions.py`)."""


class Departed(msgspec.Struct, frozen=True):
    """A member that was removed: it never comes back under this id."""

    number: Number
    id: Text
    owes_since_ms: Count = 0
    """When (Unix milliseconds) it was removed, if it was out of reach then, or was said to have stopped for good, or
    left with its whole region. Whenever it connects, it is let in to hand over what it holds, and for nothing else.
    0: others have all of it."""
