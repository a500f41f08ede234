"""SORT and LCS."""

from tests.oracle.words import one_of

WORDS = {
    "ids": one_of("IDS", "IDS", "RANKED"),
    "rank": one_of(1, 2, 3, 10, 2.5, -4),
    "weighed": one_of("W:1", "W:2", "W:3", "W:10"),
    "described": one_of("H:1", "H:2", "H:10"),
    "direction": one_of("ASC", "DESC"),
    "text": lambda random: bytes(random.choices(b"abc", k=random.randrange(25))),
    "texts": one_of("FIRST", "SECOND"),
}
COMMANDS = """
SADD IDS rank+
ZADD RANKED number rank number rank
SET weighed number
HSET described F number
SORT key
SORT_RO ids direction LIMIT number number
SORT ids ALPHA direction
SORT ids BY W:* direction
SORT ids BY H:*->F GET # GET W:* GET H:*->F GET H:*-> GET NOTHING
SORT RANKED BY NOSORT direction LIMIT number number
SORT ids LIMIT 0 junk
SORT ids GET
SORT_RO ids STORE key
SET texts text
LCS texts texts
LCS texts texts LEN
LCS texts texts IDX
LCS texts key IDX MINMATCHLEN number WITHMATCHLEN
LCS texts texts IDX LEN
LCS texts texts MINMATCHLEN junk
"""
CONDITIONAL = """
RPUSH LISTED rank+
SORT LISTED BY NOSORT direction LIMIT number number GET W:*
SORT LISTED direction STORE LISTED
SORT ids BY W:* GET H:*->F STORE key
"""
