"""Keys of any type, and their TTLs."""

from tests.oracle.comparisons import in_any_order, same_scan_result, same_type, similar_ttl, similar_ttl_ms
from tests.oracle.words import one_of

COMMANDS = """
DEL key
DEL key+
DEL
UNLINK key+
EXISTS key
EXISTS key+
TOUCH key+
COPY key key
COPY key key
COPY key key REPLACE
COPY key key DB 0
COPY key key junk
PEXPIRE key 9223372036854770000
TYPE key
TYPE key
EXPIRE key lifetime
EXPIRE key past
EXPIRE key junk
PEXPIRE key lifetime_ms
PEXPIRE key past
EXPIREAT key unix
EXPIREAT key past
PEXPIREAT key unix_ms
PEXPIREAT key past
PERSIST key
PERSIST key
TTL key
TTL key
PTTL key
EXPIRETIME key
PEXPIRETIME key
SCAN 0 MATCH pattern COUNT 1000
SCAN 0 COUNT 1000
SCAN 0 COUNT 1000 TYPE type
SCAN 0 MATCH pattern TYPE type COUNT 1000
SCAN 0 COUNT junk
SCAN X
KEYS pattern
KEYS pattern
KEYS *
KEYS
DBSIZE
DBSIZE
DBSIZE key
RANDOMKEY
DUMP key
RESTORE NEW 0 value
RESTORE NEW -1 value
OBJECT ENCODING key
OBJECT REFCOUNT key
OBJECT IDLETIME key
OBJECT FREQ key
FLUSHDB
FLUSHALL ASYNC
FLUSHALL junk
"""
WORDS = {
    "type": one_of("string", "STRING", "hash", "set", "zset", "list"),
    "pattern": one_of("*", "a*", "carts:*", "c*", "*1", "?", "[ab]", "{t}*", "*:*", "", "carts:alice", "a\\*"),
}
COMPARED = {
    "KEYS": in_any_order,
    "RANDOMKEY": same_type,
    "DUMP": same_type,
    "OBJECT": same_type,
    "TTL": similar_ttl,
    "EXPIRETIME": similar_ttl,
    "PTTL": similar_ttl_ms,
    "PEXPIRETIME": similar_ttl_ms,
    "SCAN": same_scan_result,
}
