"""The table "During a network partition" in docs/start/guarantees.md, as requests on each type of key.

In a request, `@` stands for the key, and `#` for a number that no other request has. `; ` separates its commands.
"""

from enum import Enum, auto
from typing import Final, NamedTuple


class Need(Enum):
    """What a side must have for a request to succeed."""

    NOTHING = auto()
    KEY = auto()
    """A replica of the key, unless the side itself has written the key."""
    REPLICA = auto()
    MAJORITY = auto()


class KeyType(NamedTuple):
    creation: str
    requests: dict[Need, tuple[str, ...]]
    """Requests after which the key still exists."""
    removals: dict[Need, tuple[str, ...]]
    """Requests that may remove the key. Without a majority, only the first of them is sure to find it."""


def is_met(need: Need, replica_count: int, is_written_here: bool) -> bool:
    """True if a side with this many of a key's three replicas has what a request needs."""
    if need is Need.NOTHING or replica_count >= 2:
        return True
    return (need is not Need.MAJORITY and replica_count == 1) or (need is Need.KEY and is_written_here)


DELETE_WITH_CONTEXT: Final = "KV.DEL @ CTX"
"""The client appends the context of a read from before the partition."""
_DELETES: Final = ("DEL @", "UNLINK @", "EXPIRE @ 0")
_READS: Final = ("EXISTS @", "TTL @")

KEY_TYPES: Final = (
    KeyType(
        "SET @ old",
        {
            Need.NOTHING: ("SET @ v#", "SET @ v# EX 900"),
            Need.KEY: (*_READS, "GET @", "GETSET @ v#"),
            Need.REPLICA: ("EXPIRE @ 900",),
            Need.MAJORITY: ("SET @ v# NX", "SET @ v# XX", "SET @ v# IFEQ old", "EXPIRE @ 900 NX"),
        },
        {
            Need.NOTHING: (DELETE_WITH_CONTEXT,),
            Need.REPLICA: _DELETES,
            Need.MAJORITY: ("GETDEL @", "DELEX @ IFNE none"),
        },
    ),
    KeyType(
        "INCR @",
        {
            Need.NOTHING: ("INCR @", "INCRBY @ #", "DECR @", "INCR @; EXPIRE @ 900"),
            Need.KEY: (*_READS, "GET @", "EXPIRE @ 900"),
            Need.MAJORITY: ("SETNX @ 0", "INCR @; EXPIRE @ 900 NX"),
        },
        {Need.REPLICA: _DELETES, Need.MAJORITY: ("GETDEL @",)},
    ),
    KeyType(
        "SADD @ old kept",
        {
            Need.NOTHING: ("SADD @ m#", "SADD @ shared", "SADD @ m#; SREM @ m#"),
            Need.KEY: (*_READS, "SMEMBERS @", "EXPIRE @ 900"),
            Need.REPLICA: ("SUNIONSTORE @ @",),
        },
        {Need.KEY: ("SREM @ old",), Need.REPLICA: _DELETES, Need.MAJORITY: ("SPOP @",)},
    ),
    KeyType(
        "HSET @ old 1 kept 1",
        {
            Need.NOTHING: ("HSET @ f# 1", "HSET @ shared #", "HINCRBY @ count 1", "HSET @ f# 1; HDEL @ f#"),
            Need.KEY: (*_READS, "HGETALL @", "EXPIRE @ 900"),
            Need.MAJORITY: ("HSETNX @ first #",),
        },
        {Need.KEY: ("HDEL @ old",), Need.REPLICA: _DELETES, Need.MAJORITY: ("HGETDEL @ FIELDS 1 old",)},
    ),
    KeyType(
        "ZADD @ -2 old -1 kept",
        {
            Need.NOTHING: (
                "ZADD @ # m#",
                "ZINCRBY @ 1 shared",
                "ZADD @ 1 m#; ZINCRBY @ 1 m#",
                "ZADD @ 1 m#; ZREM @ m#",
            ),
            Need.KEY: (*_READS, "ZRANGE @ 0 -1", "EXPIRE @ 900"),
            Need.REPLICA: ("ZREMRANGEBYSCORE @ -2 -2",),
            Need.MAJORITY: ("ZADD @ NX # first",),
        },
        {Need.REPLICA: (*_DELETES, "ZREMRANGEBYRANK @ 0 -1"), Need.MAJORITY: ("ZPOPMIN @",)},
    ),
    KeyType("", {Need.MAJORITY: (*_READS, "GET @", "SMEMBERS @")}, {Need.MAJORITY: ("GETSET @ v#",)}),
)
"""The last one is a key that does not exist."""
