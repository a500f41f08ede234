"""The reply to KV.RING. It has its own module because compiled modules cannot define structs."""

from __future__ import annotations

from typing import Annotated

import msgspec

from quorate.base.errors import PeerError
from quorate.dynamo.ring.transition import StagedRing


class Placement(msgspec.Struct, frozen=True):
    """The properties of a bucket that decide where its requests go. Other properties are ignored."""

    n: int = 0
    conflicts: str = ""
    every_region: bool = False
    regions: str = ""
    pinned_to: int | None = None


class RingReply(StagedRing, frozen=True):
    default_n: int = 0
    """The n of buckets without properties; 0 if the node does not report it."""
    defaults: Placement = Placement()
    """The placement of buckets without properties, if more than their n affects routing."""


class _Groups(msgspec.Struct, frozen=True):
    groups: list[Annotated[tuple[int, ...], msgspec.Meta(min_length=1)]] = []


def groups_of_reply(reply: bytes) -> dict[frozenset[int], tuple[int, ...]]:
    """Map each replica group of the `conflicts=none` buckets to its members, leader first. Raises `PeerError`.

    Nodes before 0.14 report none.
    """
    try:
        return {frozenset(group): group for group in msgspec.json.decode(reply, type=_Groups).groups}
    except (msgspec.DecodeError, RecursionError) as error:
        raise PeerError(f"the node's reply to KV.RING has invalid groups: {error}") from None
