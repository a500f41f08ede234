"""Sorted sets. Lexicographic ranges are defined only if all scores are equal, so those commands use separate keys.

The scores are chosen so that their sums are exact, and Redis 7.0 formats them as later versions do. -0 is left out,
because Quorate stores it as 0.
"""

from tests.oracle.comparisons import same_count_and_types, same_scan_result
from tests.oracle.words import one_of

WORDS = {
    "item": one_of("", "a", "b", "c", "d", "e", "alice", b"\xff\x00\r\n"),
    "score": one_of(0, 1, 2, -1, 1.5, 2.25, -0.5, 100, "inf", "-inf", "3e2", 10**9),
    "delta": one_of(1, -1, 0.5, 2.25, 100),
    "weight": one_of(0.5, 1, 3, "inf"),
    "noscore": one_of("", "x", "nan", "1 ", "(1"),
    "edge": one_of("-inf", "+inf", "inf", 0, 1, "(1", "(2.25", 2, -1, 100, "(inf"),
    "noedge": one_of("x", "((1", "[1", "nan"),
    "flat": one_of("{z}1", "{z}2"),
    "place": one_of("-", "+", "[", "[a", "(a", "[b", "(c", "[zz", "("),
    "noplace": one_of("", "a", "*"),
    "offset": one_of(0, 0, 1, 2, -1, 10),
    "count": one_of(0, 1, 2, -1, 10),
}
COMMANDS = """
ZADD key score item
ZADD key score item
ZADD key score item score item score item
ZADD key score item score item score item
ZADD key NX score item score item
ZADD key XX score item score item
ZADD key GT score item score item
ZADD key LT CH score item score item
ZADD key XX GT CH score item
ZADD key CH score item score item
ZADD key INCR delta item
ZADD key NX INCR delta item
ZADD key XX INCR delta item
ZADD key GT INCR delta item
ZADD key LT INCR delta item
ZADD key NX XX score item
ZADD key NX GT score item
ZADD key GT LT score item
ZADD key INCR delta item delta item
ZADD key score
ZADD key noscore item
ZADD key score item noscore item
ZINCRBY key delta item
ZINCRBY key delta item
ZINCRBY key +inf item
ZINCRBY key -inf item
ZINCRBY key noscore item
ZREM key item
ZREM key item+
ZSCORE key item
ZSCORE key item
ZMSCORE key item+
ZCARD key
ZCARD key
ZCOUNT key edge edge
ZCOUNT key edge edge
ZCOUNT key noedge edge
ZRANK key item
ZRANK key item
ZREVRANK key item
ZRANGE key 0 -1
ZRANGE key 0 -1 WITHSCORES
ZRANGE key index index
ZRANGE key index index WITHSCORES
ZRANGE key index index REV
ZRANGE key index index REV WITHSCORES
ZRANGE key edge edge BYSCORE
ZRANGE key edge edge BYSCORE WITHSCORES
ZRANGE key edge edge BYSCORE LIMIT offset count
ZRANGE key edge edge BYSCORE REV LIMIT offset count WITHSCORES
ZRANGE key edge edge REV BYSCORE
ZRANGE key index index LIMIT 0 1
ZRANGE key edge edge BYSCORE LIMIT offset
ZRANGE key edge edge BYSCORE BYLEX
ZRANGE key index junk
ZRANGE key index index junk
ZRANGE key noedge edge BYSCORE
ZREVRANGE key index index
ZREVRANGE key index index WITHSCORES
ZREVRANGE key index index REV
ZRANGEBYSCORE key edge edge
ZRANGEBYSCORE key edge edge WITHSCORES LIMIT offset count
ZRANGEBYSCORE key edge edge BYLEX
ZRANGEBYSCORE key edge noedge
ZREVRANGEBYSCORE key edge edge
ZREVRANGEBYSCORE key edge edge LIMIT offset count WITHSCORES
ZRANGESTORE key key index index
ZRANGESTORE key key index index REV
ZRANGESTORE key key edge edge BYSCORE LIMIT offset count
ZRANGESTORE key key edge edge BYSCORE WITHSCORES
ZPOPMIN key
ZPOPMIN key count
ZPOPMAX key
ZPOPMAX key count
ZPOPMIN key junk
ZMPOP 1 key MIN
ZMPOP 2 key key MAX COUNT 2
ZMPOP 3 key key key MIN COUNT 3
ZMPOP 0 key MIN
ZMPOP 2 key MIN
ZMPOP 1 key junk
ZMPOP 1 key MIN COUNT 0
ZRANDMEMBER key
ZRANDMEMBER key number
ZRANDMEMBER key number WITHSCORES
ZRANDMEMBER key junk
ZREMRANGEBYRANK key 1 2
ZREMRANGEBYRANK key index index
ZREMRANGEBYRANK key index junk
ZREMRANGEBYSCORE key (1 2
ZREMRANGEBYSCORE key edge edge
ZREMRANGEBYSCORE key edge noedge
ZUNION 1 key
ZUNION 2 key key WITHSCORES
ZUNION 2 key key WEIGHTS 2 weight WITHSCORES
ZUNION 2 key key AGGREGATE MIN WITHSCORES
ZUNION 3 key key key AGGREGATE MAX WITHSCORES
ZUNION 2 key key WEIGHTS 1
ZUNION 2 key key AGGREGATE AVG
ZUNION 0 key
ZUNION 3 key key
ZINTER 2 key key WITHSCORES
ZINTER 2 key key WEIGHTS weight 2 WITHSCORES
ZINTER 3 key key key AGGREGATE MIN
ZDIFF 1 key WITHSCORES
ZDIFF 2 key key
ZDIFF 3 key key key WITHSCORES
ZDIFF 2 key key WEIGHTS 1 1
ZINTERCARD 2 key key
ZINTERCARD 2 key key LIMIT 1
ZINTERCARD 2 key key LIMIT -1
ZUNIONSTORE key 2 key key
ZUNIONSTORE key 2 key key WEIGHTS weight 2 AGGREGATE MAX
ZUNIONSTORE key 1 key WITHSCORES
ZUNIONSTORE key junk key
ZINTERSTORE key 2 key key
ZINTERSTORE key 2 key key AGGREGATE MIN
ZDIFFSTORE key 2 key key
ZSCAN key 0
ZSCAN key 0 MATCH a*
ZADD flat 0 item 0 item 0 item
ZADD flat 0 item 0 item 0 item
ZLEXCOUNT flat place place
ZLEXCOUNT flat place noplace
ZRANGEBYLEX flat place place
ZRANGEBYLEX flat - + LIMIT offset count
ZREVRANGEBYLEX flat place place
ZREVRANGEBYLEX flat + - LIMIT offset count
ZRANGEBYLEX flat place place WITHSCORES
ZRANGE flat place place BYLEX
ZRANGE flat place place BYLEX REV LIMIT offset count
ZRANGE flat place place BYLEX WITHSCORES
ZREMRANGEBYLEX flat place place
ZREMRANGEBYLEX flat noplace place
DEL flat
"""
COMPARED = {"ZRANDMEMBER": same_count_and_types, "ZSCAN": same_scan_result}
