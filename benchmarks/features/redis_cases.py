"""Redis commands, in both kinds of bucket. Each paragraph begins with its plain operation.

A line has several commands if the later ones undo the first. Its cost is their mean.
"""

import shlex
from collections.abc import Iterator
from functools import partial

from benchmarks.features.dataset import ALWAYS_WRITABLE, CONFLICTS_NONE, Dataset, Inputs, split_into_groups
from benchmarks.features.timing import Call, Case, Group

EVERY_BUCKET = """
GET $docs:$key
EXISTS $docs:$key
TTL $docs:$key
DUMP $docs:$key
KV.GET $docs:$key
STRLEN $string
GETRANGE $string $number $last
GETBIT $string $number
BITFIELD_RO $string GET u8 $number
TTL $string
TYPE $hash
EXISTS $zset
OBJECT ENCODING $hash
MEMORY USAGE $hash
HGET $hash $member
HLEN $hash
HTTL $hash FIELDS 1 $member
HRANDFIELD $hash
HSCAN $hash 0
SISMEMBER $set $member
SRANDMEMBER $set 5
SSCAN $set 0
SINTER $set $small_set
SINTERCARD 2 $set $small_set
SDIFF $small_set $set
ZSCORE $zset $member
ZRANK $zset $member
ZCOUNT $zset $number +inf
ZRANGE $zset $number $last WITHSCORES
ZRANGE $zset +inf -inf BYSCORE REV LIMIT $number 10
ZRANGEBYLEX $lex [$member + LIMIT 0 10
ZLEXCOUNT $lex [$member +
ZRANDMEMBER $zset 5
ZSCAN $zset 0
ZINTER 2 $zset $small_zset
ZDIFF 2 $small_zset $zset
GEOPOS $geo $member
GEOSEARCH $geo FROMMEMBER $member BYRADIUS 10 km
GEOSEARCH $geo FROMMEMBER $member BYRADIUS 300 km ASC COUNT 10
PFCOUNT $sketch
EVAL_RO 'return redis.call("HGET", KEYS[1], ARGV[1])' 1 $hash $member

SET $bucket:$new $value
SET $bucket:$new $value EX 600
INCR $bucket:counter
MSET $bucket:a$new $value $bucket:b$new $value
SET $bucket:$new $value; GETDEL $bucket:$new
COPY $docs:$key $bucket:$new
EXPIRE $string 9$serial
EXPIRE $hash 9$serial
HSET $hash $member $value
HINCRBY $hash count 1; HDEL $hash count
HDEL $hash $member; HSET $hash $member $value
SREM $set $member; SADD $set $member
SADD $set $new; SPOP $set
SINTERSTORE $bucket:stored $set $small_set
ZINCRBY $zset 0.001 $member
ZADD $zset -1 $new; ZPOPMIN $zset
ZADD $zset GT $last $member
ZREMRANGEBYSCORE $zset $number $number; ZADD $zset $number $member
ZADD $zset -1 $new; ZREMRANGEBYRANK $zset 0 0
ZRANGESTORE $bucket:range $zset $number $last
GEOADD $geo 10 50 $new
PFADD $sketch $new
PFMERGE $bucket:merged $sketch
EVAL 'return redis.call("HSET", KEYS[1], ARGV[1], ARGV[2])' 1 $hash $member $value
PUBLISH channel $value

GET $string
BITCOUNT $string
BITPOS $string 1 $number
DIGEST $string
DUMP $string

COPY $string $bucket:copy REPLACE
BITOP NOT $bucket:copy $string
APPEND $string x
SETRANGE $string $number $member

HGETALL $hash
HKEYS $hash
SMEMBERS $set
SUNION $set $small_set
ZRANGE $zset 0 -1 WITHSCORES
ZUNION 2 $zset $small_zset
SORT_RO $set ALPHA LIMIT 0 10
DUMP $hash
COPY $set $bucket:copy REPLACE
SUNIONSTORE $bucket:copy $set $small_set
ZUNIONSTORE $bucket:copy 2 $zset $small_zset

KV.KEYS $docs PREFIX {t$tag} LIMIT 10
KV.KEYS $docs LIMIT 10
KV.RANGE $docs:{t$tag} VALUES
SCAN 0 MATCH $docs:* COUNT 10
SCAN 0 MATCH $docs:* COUNT 10 TYPE string
KEYS $docs:{t$tag}*
KV.SIZES BUCKET $docs
"""
ONLY_ALWAYS_WRITABLE = """
KV.KEYS $docs PREFIX {t$tag} LIMIT 10
KV.QUERY $indexed city EQ c$tag VALUES
KV.CHANGES $indexed LIMIT 10
KV.CHANGES $indexed CURSOR now
KV.SIZES
DBSIZE
RANDOMKEY
INFO
INFO keyspace
"""
ONLY_CONFLICTS_NONE = """
GET $docs:$key
LLEN $list
LINDEX $list $number
LRANGE $list $number $last
LPOS $list $member
XLEN $stream
XRANGE $stream $number + COUNT 10
XREVRANGE $stream + - COUNT 10
XREAD COUNT 10 STREAMS $stream $number
XINFO STREAM $stream
XINFO GROUPS $stream
XPENDING $stream group

SET $bucket:$new $value
SET $bucket:$new $value NX
MSETNX $bucket:a$new $value $bucket:b$new $value
MULTI; INCR $bucket:counter; HSET $hash $member $value; EXEC
HEXPIRE $hash 9$serial FIELDS 1 $member
HSETNX $hash $new $value
SET $bucket:$new $value; RENAME $bucket:$new $bucket:renamed
SMOVE $set $bucket:moved $member; SADD $set $member
LPUSH $list $new; LPOP $list
LPUSH $list $new; BLPOP $list 1
LMOVE $list $list LEFT RIGHT
LSET $list $number $member
LPUSH $list $new; LTRIM $list 1 -1
LREM $list 1 $new
LINSERT $list BEFORE $member $new
XADD $stream * field $value
XADD $stream MAXLEN $size * field $value
XDEL $stream $last
XREADGROUP GROUP group reader COUNT 1 STREAMS $stream >
XAUTOCLAIM $stream group other 0 0 COUNT 1

COPY $string $bucket:copy REPLACE
SETBIT $string $number 1
BITFIELD $string INCRBY u8 $number 1
"""


def _prepare(data: Dataset, conflicts: str, line: str) -> Call:
    commands = list(map(shlex.split, Inputs(data, conflicts).fill_in(line).split("; ")))
    return lambda: [data.link.command(*words) for words in commands]


def groups(data: Dataset) -> Iterator[Group]:
    for conflicts, own in (ALWAYS_WRITABLE, ONLY_ALWAYS_WRITABLE), (CONFLICTS_NONE, ONLY_CONFLICTS_NONE):
        for lines in split_into_groups(EVERY_BUCKET + own):
            cases = [Case(line, partial(_prepare, data, conflicts, line), 1 + line.count("; ")) for line in lines]
            yield Group(f"redis {conflicts}", cases)
