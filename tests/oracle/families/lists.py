"""Lists, which only `conflicts=none` buckets have."""

from tests.oracle.words import one_of

COMMANDS = ""
CONDITIONAL = """
LPUSH key element+
LPUSH key element+
LPUSH key element+
RPUSH key element+
RPUSH key element+
RPUSH key element+
LPUSHX key element
RPUSHX key element+
LPOP key
RPOP key
LPOP key count
RPOP key count
LLEN key
LINDEX key index
LINDEX key junk
LRANGE key 0 -1
LRANGE key 0 -1
LRANGE key index index
LTRIM key index index
LTRIM key 0 5
LSET key index element
LREM key remove element
LINSERT key BEFORE element element
LINSERT key AFTER element element
LINSERT key junk element element
LPOS key element
LPOS key element RANK rank
LPOS key element COUNT count
LPOS key element COUNT count RANK rank MAXLEN count
LMOVE key key side side
LMOVE key key side side
RPOPLPUSH key key
LMPOP 2 key key side
LMPOP 1 key side COUNT count
BLPOP key key wait
BRPOP key wait
BLMOVE key key side side wait
BRPOPLPUSH key key wait
BLMPOP wait 2 key key side COUNT count
BZPOPMIN key key wait
BZPOPMAX key wait
BZMPOP wait 2 key key extreme COUNT count
TYPE key
COPY key key REPLACE
"""
WORDS = {
    "element": one_of("a", "b", "c", "", "1"),
    "count": one_of(0, 1, 2, 10),
    "remove": one_of(-2, -1, 0, 1, 2),
    "rank": one_of(-2, -1, 1, 2),
    "wait": one_of("0.001", "0.001", "0.001", "0.001", "-1", "soon"),
    "extreme": one_of("MIN", "MAX"),
    "side": one_of("LEFT", "RIGHT"),
}
