"""The members of a cluster, as the ring stores them and the transport connects to them."""

from __future__ import annotations

import msgspec

from quorate.base.ranges import Count, Number, Text


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member of the cluster. `id` identifies it; its name and addresses may change."""

    number: Number
    """Names the member in messages. Numbers start at 1, and are never reused."""
    id: Text
    """A UUID, as 32 hexadecimal digits."""
    name: Text
    host: Text
    """The machine that runs the member. A key's replicas are on different hosts if there are enough hosts."""
    zone: Text
    weight: Count
    peer_address: Text
    """Where other members connect to this one, as host:port."""
    client_address: Text
    http_address: Text
    region: Text = ""
    """The member's data centre, if the cluster spans several."""


class Departed(msgspec.Struct, frozen=True):
    """A member that was removed. It can never rejoin under the same id."""

    number: Number
    id: Text
    owes_since_ms: Count = 0
    """The Unix time of the removal in milliseconds, if the node may still hold the only copy of some writes. Else 0.

    It is set for a node that was unreachable, was declared lost, or left with its whole region. Such a node may still
    connect, but only to hand over its data.
    """
