"""Streams, which only `conflicts=none` buckets have. Entry ids are explicit, because generated ids would differ between
the servers."""

from typing import Any

from tests.oracle.comparisons import is_equal_reply
from tests.oracle.replies import TypedReply
from tests.oracle.words import one_of

COMMANDS = ""
CONDITIONAL = """
XADD stream newid value value
XADD stream newid value value
XADD stream newid value value
XADD stream newid value value value value
XADD stream NOMKSTREAM newid value value
XADD stream MAXLEN size newid value value
XADD stream MINID = id newid value value
XADD key 1-* value value
XADD stream 0-0 value value value
XTRIM stream MAXLEN size
XTRIM stream MAXLEN ~ size
XTRIM stream MINID id
XTRIM stream MAXLEN size LIMIT 5
XDEL stream id+
XLEN key
XRANGE stream end end
XRANGE stream - + COUNT size
XREVRANGE stream end end COUNT size
XSETID stream id
XSETID stream 9-9 ENTRIESADDED size MAXDELETEDID id
XREAD COUNT size STREAMS stream stream id id
XREAD BLOCK 1 STREAMS stream position
XREAD STREAMS stream stream id
XGROUP CREATE stream group position MKSTREAM
XGROUP CREATE stream group 0 MKSTREAM
XGROUP CREATE stream group position ENTRIESREAD size
XGROUP SETID stream group position
XGROUP DESTROY stream G2
XGROUP CREATECONSUMER stream group consumer
XGROUP DELCONSUMER stream group consumer
XGROUP NONSENSE stream
XREADGROUP GROUP group consumer COUNT size STREAMS stream >
XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >
XREADGROUP GROUP group consumer NOACK STREAMS stream stream > 0
XREADGROUP GROUP group consumer BLOCK 1 STREAMS stream >
XREADGROUP GROUP group consumer COUNT size STREAMS stream id
XACK stream group id+
XPENDING stream group
XPENDING stream group end end size
XPENDING stream group - + 10 consumer
XPENDING stream group IDLE 1000000 - + 10
XCLAIM stream group consumer idle id+
XCLAIM stream group consumer idle id+ FORCE JUSTID IDLE 2000000
XCLAIM stream group consumer 0 id+ RETRYCOUNT size LASTID id
XAUTOCLAIM stream group consumer idle end COUNT size
XAUTOCLAIM stream group consumer idle - JUSTID
XINFO STREAM stream
XINFO STREAM stream FULL
XINFO GROUPS stream
XINFO CONSUMERS stream group
COPY stream key REPLACE
RENAME stream stream
"""
_ENTRY_IDS = ("0", "1-0", "1-1", "1-2", "1-3", "2", "2-1", "2-2", "3-0", "3-1")
WORDS = {
    "stream": one_of("events", "events", "events", "carts:events"),
    "newid": one_of("1-*", "1-*", "2-*", "2-*", "3-*", "3-*", "9-*", "2-1", "0-*", "1-x"),
    "id": one_of(*_ENTRY_IDS),
    "position": one_of("$", "0", "1-1", "2"),
    "end": one_of("-", "-", "+", "+", "(1-1", "(2", *_ENTRY_IDS[:6]),
    "size": one_of(0, 1, 2, 5, 20),
    "group": one_of("G1", "G1", "G1", "G2"),
    "consumer": one_of("ann", "bob", ""),
    "idle": one_of(0, 0, 1_000_000),
}
_SERVER_SPECIFIC_FIELDS = (b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"inactive", b"seen-time", b"active-time")


def without_fields(reply: Any) -> Any:
    if isinstance(reply, TypedReply) and isinstance(reply.content, list):
        return TypedReply(reply.type, without_fields(reply.content))
    if not isinstance(reply, list):
        return reply
    if reply and isinstance(reply[0], bytes) and len(reply) in (3, 4) and isinstance(reply[-2], int):
        return [*reply[:-2], reply[-1]]  # Drop the idle time of a pending entry.
    dropped = {at + step for at, part in enumerate(reply) if part in _SERVER_SPECIFIC_FIELDS for step in (0, 1)}
    return [without_fields(part) for at, part in enumerate(reply) if at not in dropped]


def equal_except_volatile_fields(redis: Any, quorate: Any) -> bool:
    return is_equal_reply(without_fields(redis), without_fields(quorate))


COMPARED = {"XINFO": equal_except_volatile_fields, "XPENDING": equal_except_volatile_fields}
