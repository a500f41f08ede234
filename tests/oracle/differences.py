"""Where Quorate differs from Redis on purpose. docs/build/redis.md explains the differences."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Difference:
    commands: str
    """A description of the difference."""
    refused: str = ""
    """The commands that Quorate refuses without changing anything, as template lines like those in `families/`."""
    conditional: bool = False
    """True if the commands are refused only in always-writable buckets."""


KNOWN_DIFFERENCES = [
    Difference(
        "`MSETNX` of several keys, `RENAMENX`",
        "MSETNX key value {t}other value\nRENAMENX key {t}other",
        conditional=True,
    ),
    Difference("`RENAME`, `SMOVE`", "RENAME key {t}other\nSMOVE key {t}other member", conditional=True),
    Difference("`MULTI`"),
    Difference(
        "`WATCH`, scripts on several keys, lists, streams, blocking commands",
        """
        WATCH key
        EVAL value 2 key {t}other
        LPUSH key value
        LRANGE key 0 -1
        XADD key * value value
        XREAD STREAMS key 0
        """,
        conditional=True,
    ),
    Difference("TTLs of hash fields", "HEXPIRE key 1 FIELDS 1 value", conditional=True),
    Difference("modules, `MONITOR`", "MONITOR"),
    Difference("the payload of `DUMP`, and the replies of `OBJECT`"),
    Difference("`WAIT`, `WAITAOF`"),
    Difference("`INCR` returns each number once"),
    Difference("HyperLogLogs"),
    Difference("`SELECT`"),
    Difference("`ACL`"),
    Difference("`FLUSHALL ASYNC`, `FLUSHDB ASYNC`"),
    Difference("wrong arguments"),
]
