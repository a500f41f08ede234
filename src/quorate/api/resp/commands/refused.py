"""Commands of Redis that Quorate does not have, and what to say instead of "unknown command".

A store that stays writable through partitions cannot promise what many of them promise; the reply says which promise
it is, so that nobody has to look it up.
"""

from __future__ import annotations

from quorate.api.resp import replies

_GROUPS: dict[str, str] = {
    "there are no functions; use EVAL with a script": "FUNCTION FCALL FCALL_RO",
    "the reply to a write says already that w replicas have it; KV.PUT with W waits for more": "WAIT",
    "in a bucket with durability=fsync, the reply to a write says already that it is on disk": "WAITAOF",
    "several keys never change in one step; use SET for each, which has the same options": "MSETEX",
    "values are opaque bytes; GET the whole value": "LCS",
    "use COPY with DB, and then DEL": "SWAPDB MOVE",
    "sort in the client, or keep a sorted set: ZRANGE returns it in order": "SORT SORT_RO",
    "fields have no lifetimes of their own; use EXPIRE for the hash, or one key a field": (
        "HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HTTL HPTTL HPERSIST HEXPIRETIME HPEXPIRETIME HGETEX HSETEX"
    ),
    "another client could change the field between the two steps; use HGET and HDEL": "HGETDEL",
    "there are no geospatial indexes; use one key for each place, with its geohash after a {tag}, and KV.RANGE": (
        "GEOADD GEODIST GEOHASH GEOPOS GEOSEARCH GEOSEARCHSTORE GEORADIUS "
        "GEORADIUS_RO GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO"
    ),
    "values have no encodings here; TYPE shows the type of a key": "OBJECT",
    "a node is managed by the command quorate": (
        "SHUTDOWN SAVE BGSAVE BGREWRITEAOF LASTSAVE REPLICAOF SLAVEOF SYNC PSYNC REPLCONF ROLE FAILOVER MODULE "
        "DEBUG PFDEBUG PFSELFTEST LOLWUT"
    ),
    "SLOWLOG and the command quorate top show slow commands and hot keys": "LATENCY MONITOR",
    "COPY copies a key; the commands quorate export and quorate import move whole buckets": (
        "DUMP RESTORE RESTORE-ASKING MIGRATE"
    ),
}
REASONS = {name.encode(): reason for reason, names in _GROUPS.items() for name in names.split()}


def refusal(name: bytes) -> bytes:
    """The error reply to an unknown command."""
    reason = REASONS.get(name.upper())
    if reason is None:
        return replies.error("ERR", f"unknown command '{replies.shown(name)}'; COMMAND LIST shows what there is")
    return replies.error("ERR", f"'{replies.shown(name)}' is not supported: {reason}")
