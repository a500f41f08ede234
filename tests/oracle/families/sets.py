"""Sets. SPOP pops all members, because its choice is otherwise random."""

from tests.oracle.comparisons import in_any_order, same_count_and_types, same_scan_result
from tests.oracle.words import one_of

WORDS = {"member": one_of("", "a", "b", "c", "d", "1", "2", b"\xff\x00\r\n"), "cursor_junk": one_of("x", "1.5")}
COMMANDS = """
SADD key member
SADD key member+
SADD key member+
SADD key
SREM key member
SREM key member+
SREM key
SMEMBERS key
SMEMBERS key
SCARD key
SISMEMBER key member
SMISMEMBER key member+
SPOP key 100
SPOP key 0
SPOP key -1
SPOP key junk
SPOP key 1 1
SRANDMEMBER key
SRANDMEMBER key number
SRANDMEMBER key junk
SINTER key
SINTER key key
SINTER key key key
SINTERCARD 1 key
SINTERCARD 2 key key
SINTERCARD 2 key key LIMIT 1
SINTERCARD 3 key key
SINTERCARD 0 key
SINTERCARD junk key
SINTERCARD 1 key LIMIT past
SINTERCARD 1 key junk
SUNION key key
SUNION key+
SUNION
SDIFF key key
SDIFF key key key
SINTERSTORE key key key
SINTERSTORE key key
SUNIONSTORE key key key
SUNIONSTORE key key
SUNIONSTORE key
SDIFFSTORE key key key
SDIFFSTORE key key+
SSCAN key 0
SSCAN key 0 MATCH [ab]
SSCAN key cursor_junk
"""
COMPARED = {
    "SMEMBERS": in_any_order,
    "SPOP": in_any_order,
    "SRANDMEMBER": same_count_and_types,
    "SINTER": in_any_order,
    "SUNION": in_any_order,
    "SDIFF": in_any_order,
    "SSCAN": same_scan_result,
}
