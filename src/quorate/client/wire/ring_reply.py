"""The reply to KV.RING. It has its own module because compiled modules cannot define structs."""

from __future__ import annotations

from typing import Annotated

import msgspec

from quorate.base.ranges import Partition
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
    groups: list[Annotated[tuple[int, ...], msgspec.Meta(min_length=1)]] = []
    """The replica groups of the `conflicts=none` buckets, each with its leader first."""
    database_pins: dict[str, Partition] = {}
    """The partitions of the Redis databases that are stored apart from database 0."""
    has_slow_disk: bool = False
    avoided: list[int] = []
    """The members that are sick or far."""
    level: int = 0
    """The cluster's feature level; 0 if the node does not report it."""


def groups_of_reply(reply: bytes) -> dict[frozenset[int], tuple[int, ...]]:
    """Map each replica group in a valid reply to its members, leader first."""
    return {frozenset(group): group for group in msgspec.json.decode(reply, type=RingReply).groups}


def reports_slow_disk(reply: bytes) -> bool:
    return msgspec.json.decode(reply, type=RingReply).has_slow_disk


def avoided_of_reply(reply: bytes) -> list[int]:
    return msgspec.json.decode(reply, type=RingReply).avoided


def level_of_reply(reply: bytes) -> int:
    return msgspec.json.decode(reply, type=RingReply).level


def databases_of_reply(reply: bytes, n: int) -> dict[bytes, Placement]:
    """Return the placements that the databases in a valid reply have, unless their buckets have settings."""
    told = msgspec.json.decode(reply, type=RingReply)
    return {
        name.encode(): msgspec.structs.replace(told.defaults, n=n, pinned_to=pin)
        for name, pin in told.database_pins.items()
        if n
    }
