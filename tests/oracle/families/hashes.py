"""Hashes."""

from tests.oracle.comparisons import (
    elementwise,
    in_any_order,
    pairs_in_any_order,
    same_count_and_types,
    same_scan_result,
    similar_ttl,
    similar_ttl_ms,
)
from tests.oracle.families import counters
from tests.oracle.words import one_of

WORDS = {
    **counters.WORDS,
    "field": one_of("", "a", "b", "c", "name", b"\xff\x00\r\n"),
    "field_condition": one_of("NX", "XX", "gt", "LT"),
    "field_unix": one_of(0, 1, 4_000_000_000, 4_000_050_000, 70_368_744_178),
    "field_unix_ms": one_of(0, 1, 4_000_000_000_000, 4_000_050_000_000, 2**46 - 1, 2**46),
    "cursor_junk": one_of("x", "1.5"),
}
COMMANDS = """
HSETNX key field value
HSETNX key field value
HSETNX key field
HSET key field value
HSET key field value
HSET key field value field value field value
HSET key field number
HSET key field value field
HSET key field
HMSET key field value
HMSET key field value field value
HMSET key field value field
HGET key field
HGET key field
HGET key field field
HMGET key field+
HMGET key
HGETALL key
HGETALL key
HKEYS key
HVALS key
HLEN key
HEXISTS key field
HSTRLEN key field
HDEL key field
HDEL key field+
HDEL key
HINCRBY key field number
HINCRBY key field number
HINCRBY key field junk
HINCRBYFLOAT key field fraction
HINCRBYFLOAT key field nonsense
HRANDFIELD key
HRANDFIELD key number
HRANDFIELD key number WITHVALUES
HRANDFIELD key number junk
HRANDFIELD key junk
HSCAN key 0
HSCAN key 0 MATCH *a* COUNT 100
HSCAN key cursor_junk
"""
REDIS_8 = """
HEXPIRE key lifetime FIELDS 1 field
HEXPIRE key lifetime FIELDS 2 field field
HEXPIRE key past FIELDS 1 field
HEXPIRE key junk FIELDS 1 field
HEXPIRE key lifetime FIELDS number field
HEXPIRE key lifetime NX XX FIELDS 1 field
HPEXPIRE key lifetime_ms NX FIELDS 2 field field
HPEXPIRE key lifetime_ms XX FIELDS 2 field field
HEXPIREAT key field_unix field_condition FIELDS 3 field field field
HPEXPIREAT key field_unix_ms FIELDS 2 field field
HPEXPIREAT key field_unix_ms field_condition FIELDS 2 field field
HPERSIST key FIELDS 2 field field
HPERSIST key FIELDS number field
HTTL key FIELDS 3 field field field
HPTTL key FIELDS 2 field field
HEXPIRETIME key FIELDS 3 field field field
HPEXPIRETIME key FIELDS 2 field field
HTTL key junk 1 field
HGETEX key FIELDS 2 field field
HGETEX key EX lifetime FIELDS 2 field field
HGETEX key PXAT field_unix_ms FIELDS 2 field field
HGETEX key PERSIST FIELDS 1 field
HGETEX key EX lifetime PERSIST FIELDS 1 field
HGETDEL key FIELDS 2 field field
HSETEX key FIELDS 1 field value
HSETEX key EX lifetime FIELDS 2 field value field number
HSETEX key FNX PX lifetime_ms FIELDS 2 field value field value
HSETEX key FXX EXAT field_unix FIELDS 1 field value
HSETEX key KEEPTTL FIELDS 2 field value field value
HSETEX key PXAT past FIELDS 1 field value
HSETEX key FNX FXX FIELDS 1 field value
HSETEX key FIELDS 2 field value field
"""
COMPARED = {
    "HTTL": elementwise(similar_ttl),
    "HEXPIRETIME": elementwise(similar_ttl),
    "HPTTL": elementwise(similar_ttl_ms),
    "HPEXPIRETIME": elementwise(similar_ttl_ms),
    "HGETALL": pairs_in_any_order,
    "HKEYS": in_any_order,
    "HVALS": in_any_order,
    "HRANDFIELD": same_count_and_types,
    "HSCAN": same_scan_result,
}
