"""An example of each write command. `tests/unit/api/resp/test_routes.py` checks them against the command table."""


def lines_of(text):
    return text.split("; ")


SET_UP = lines_of(
    "DEL s n h l set z geo x hll to; SET s v; HSET h f 1; RPUSH l 1 2; SADD set m; ZADD z 1 m; GEOADD geo 1 1 m; "
    "XADD x 1-1 f v; XGROUP CREATE x g 0; PFADD hll m"
)
ONE_PUT = lines_of(
    "SET s w NX; SETNX to v; GETSET s w; SETEX s 9 v; PSETEX s 9 v; MSET s v; INCR n; DECR n; INCRBY n 2; DECRBY n 2; "
    "INCRBYFLOAT n 1; HSET h f 2; HMSET h f 2; HSETNX h g 1; HDEL h f; HINCRBY h f 1; HINCRBYFLOAT h f 1; SADD set n; "
    "SREM set m; ZADD z GT 2 m; ZINCRBY z 1 m; ZREM z m; GEOADD geo 2 2 n; PFADD hll n; EXPIRE s 9; PEXPIRE s 9; "
    "EXPIREAT s 1; PEXPIREAT s 1; PERSIST s; GETEX s EX 9; DEL s; UNLINK s"
)
PROGRAMS = lines_of(
    "MGET s n; EXISTS s n; TOUCH s n; LCS s n; SINTER set to; ZUNION 2 z to; PFCOUNT hll to; MSET s 1 n 2; "
    "MSETNX to 1; DEL s h; UNLINK s h; RENAME h to; RENAMENX h to; COPY l to; SMOVE set to m; SORT l STORE to; "
    "SET s w KEEPTTL; SET s w IFEQ v; DELEX s IFEQ v; APPEND s w; SETRANGE s 1 w; SETBIT s 1 0; BITFIELD s SET u8 0 1;"
    " BITOP NOT to s; SINTERSTORE to set; SUNIONSTORE to set; SDIFFSTORE to set; ZRANGESTORE to z 0 1; PFMERGE to hll;"
    " ZUNIONSTORE to 1 z; ZINTERSTORE to 1 z; ZDIFFSTORE to 1 z; GEOSEARCHSTORE to geo FROMMEMBER m BYRADIUS 1 km; "
    "GEORADIUS geo 1 1 1 km STORE to; GEORADIUSBYMEMBER geo m 1 km STORE to; HEXPIRE h 9 FIELDS 1 f; "
    "HPEXPIRE h 9 FIELDS 1 f; HEXPIREAT h 9 FIELDS 1 f; HPEXPIREAT h 9 FIELDS 1 f; HPERSIST h FIELDS 1 f; "
    "HGETEX h EX 9 FIELDS 1 f; HSETEX h FIELDS 1 f 2; HGETDEL h FIELDS 1 f; ZREMRANGEBYRANK z 0 1; "
    "ZREMRANGEBYSCORE z 0 1; ZREMRANGEBYLEX z - +; LPUSH l 1; RPUSH l 1; LPUSHX l 1; RPUSHX l 1; LSET l 0 3; "
    "LTRIM l 0 0; LREM l 0 1; LINSERT l AFTER 1 3; XADD x * f v; XTRIM x MAXLEN 0; XDEL x 1-1; XACK x g 1-1; "
    "XCLAIM x g c 0 1-1; XAUTOCLAIM x g c 0 0; XSETID x 2-2; XGROUP DESTROY x g; SPOP set; ZPOPMIN z; ZPOPMAX z; "
    "LPOP l; RPOP l; ZMPOP 1 z MIN; LMPOP 1 l LEFT; LMOVE l to LEFT LEFT; RPOPLPUSH l to; FCALL up 1 n; "
    "EVAL return 1 n; EVALSHA 63143b6f8007b98c53ca2149822777b3566f9241 1 n"
)


def library(name, command):
    return f"#!lua name={name}\nredis.register_function('{name}', function(k) return redis.call('{command}', k[1]) end)"
