"""Examples of commands. Tests check them against the command table, and fail for a command that has none."""

from quorate.api.resp.commands import ALL_COMMANDS


def lines_of(text):
    return text.split("; ")


SET_UP = lines_of(
    "DEL s n h l set z geo x hll to; SET s v; HSET h f 1; RPUSH l 1 2; SADD set m; ZADD z 1 m; GEOADD geo 1 1 m; "
    "XADD x 1-1 f v; XGROUP CREATE x g 0; PFADD hll m"
)
EXAMPLES = {name.decode(): one.traits["example"] for name, one in ALL_COMMANDS.items() if one.traits.get("example")}
"""The arguments that each declaration gives as its example, with `$` before each key."""


def example_lines(is_wanted, renamed=None):
    """Return the examples of the wanted commands, with the words in `renamed` replaced. A command without arguments is
    its own example."""
    return [
        " ".join([name.decode(), *[(renamed or {}).get(word, word.removeprefix("$")) for word in words.split()]])
        for name, command in ALL_COMMANDS.items()
        if (words := command.traits.get("example", "")) or command.arguments_max == 1
        if is_wanted(command)
    ]


def other_redis_writes(lines, renamed=None):
    """Return the examples of Redis's writes to keys that `lines` lack."""
    listed = {line.split()[0].lower() for line in lines}
    return example_lines(lambda one: one.writes_keys and one.group != "kv" and one.name not in listed, renamed)


def _is_one_put(command):
    return bool(command.traits.get("is_one_put", "order" in command.traits))


def _is_program(command):
    keys = command.traits.get("example", "").count("$")
    is_lone_read = "write" not in command.flags and command.script is None and keys == 1
    return command.may_travel and not is_lone_read and not _is_one_put(command)


ONE_PUT = example_lines(_is_one_put)
PROGRAMS = example_lines(_is_program) + lines_of("MSET s 1 n 2; DEL s h; UNLINK s h; SET s w KEEPTTL; SET s w IFEQ v")
WITH_NUMBERS = lines_of(
    "GETRANGE s 0 -1; SUBSTR s 0 -1; LCS s s IDX MINMATCHLEN 1; SET s 1 EX 9; SET s w PX 9; SET s w EXAT 9; "
    "SET s w PXAT 9; GETEX s PX 9; GETEX s EXAT 9; GETEX s PXAT 9; GETBIT s 1; BITCOUNT s 0 -1; BITCOUNT s 0 -1 BIT; "
    "BITPOS s 1 0 -1; BITPOS s 0 0 -1 BIT; BITFIELD s OVERFLOW SAT INCRBY i8 #1 1; BITFIELD_RO s GET u8 #1; "
    "HRANDFIELD h 1 WITHVALUES; HSCAN h 0 COUNT 1; HTTL h FIELDS 1 f; HPTTL h FIELDS 1 f; HEXPIRETIME h FIELDS 1 f; "
    "HPEXPIRETIME h FIELDS 1 f; HSETEX h PX 9 FIELDS 1 f v; HGETEX h EXAT 9 FIELDS 1 f; SRANDMEMBER set 1; SPOP set 1; "
    "SSCAN set 0 COUNT 1; SINTERCARD 2 set set LIMIT 1; ZRANDMEMBER z 1 WITHSCORES; ZSCAN z 0 COUNT 1; ZPOPMIN z 1; "
    "ZPOPMAX z 1; ZMPOP 1 z MAX COUNT 1; ZRANGE z 0 -1; ZRANGE z 0 -1 REV; ZRANGE z (0 9 BYSCORE LIMIT 0 1; "
    "ZRANGE z + - BYLEX REV LIMIT 0 1; ZREVRANGE z 0 -1; ZRANGEBYSCORE z 0 9 LIMIT 0 1; ZCOUNT z 0 9; "
    "ZREVRANGEBYSCORE z 9 0 LIMIT 0 1; ZRANGEBYLEX z - + LIMIT 0 1; ZREVRANGEBYLEX z + - LIMIT 0 1; "
    "ZRANGESTORE to z 0 9 BYSCORE LIMIT 0 1; ZUNION 2 z set WEIGHTS 1 1; ZINTER 2 z z WEIGHTS 1 1; ZDIFF 1 z; "
    "ZUNIONSTORE to 2 z z WEIGHTS 1 1; ZINTERCARD 1 z LIMIT 1; GEOSEARCH geo FROMLONLAT 1 1 BYBOX 1 1 km COUNT 1; "
    "GEOSEARCH geo FROMMEMBER m BYRADIUS 1 m COUNT 1 ANY; GEORADIUS_RO geo 1 1 1 km COUNT 1; "
    "GEORADIUSBYMEMBER_RO geo m 1 km COUNT 1; LPOP l 1; RPOP l 1; LINDEX l 0; LRANGE l 0 -1; LTRIM l 1 -1; "
    "LPOS l 1 RANK 1 COUNT 1 MAXLEN 9; LMPOP 1 l RIGHT COUNT 1; BLPOP l 1; BRPOP to 1; BZPOPMIN z 1; BZPOPMAX z 1; "
    "BLMPOP 1 1 l LEFT COUNT 1; BZMPOP 1 1 z MIN COUNT 1; BLMOVE l to LEFT LEFT 1; BRPOPLPUSH l to 1; XADD x 9-9 f v; "
    "XADD x MAXLEN ~ 1 LIMIT 9 9-* f v; XADD x MINID 1-1 * f v; XTRIM x MINID ~ 1-1 LIMIT 9; XRANGE x (0-1 9 COUNT 1; "
    "XREVRANGE x 9-9 0 COUNT 1; XSETID x 9-9 ENTRIESADDED 999 MAXDELETEDID 1-1; XREAD COUNT 1 BLOCK 1 STREAMS x 0-0; "
    "XREADGROUP GROUP g c COUNT 1 BLOCK 1 STREAMS x >; XREADGROUP GROUP g c COUNT 1 STREAMS x 0-0; "
    "XGROUP CREATE x new 0-0 ENTRIESREAD 1; XGROUP SETID x g 0-0 ENTRIESREAD 1; XPENDING x g IDLE 0 0 9 1; "
    "XCLAIM x g c 0 1-1 IDLE 1 RETRYCOUNT 1; XCLAIM x g c 0 1-1 TIME 1 LASTID 1; XAUTOCLAIM x g c 0 0 COUNT 1; "
    "XINFO STREAM x FULL COUNT 1; COPY l to DB 0; SORT l LIMIT 0 1; SORT set ALPHA LIMIT 0 1 STORE to; "
    "SORT_RO z BY nosort DESC LIMIT 0 1; SORT_RO l BY nosort LIMIT 0 1 GET #; RESTORE to 0 v IDLETIME 1; "
    "RESTORE to 0 v ABSTTL FREQ 1; MEMORY USAGE h SAMPLES 1; EVAL_RO return 1 s; EVALSHA_RO a 1 s; FCALL_RO up 1 s; "
    "SCAN 0 COUNT 1; SCAN 0 MATCH nothing* COUNT 1 TYPE set"
)
"""Numeric arguments of data commands that their examples lack."""
OTHERS_WITH_NUMBERS = lines_of(
    "KV.GET s R 1 TIMEOUT 99; KV.GET s STAGED 1; KV.PUT s v TTL 9 W 1 TIMEOUT 99@1:1001 OP a; KV.PUT s v PXAT 9; "
    "KV.DEL s W 1 TIMEOUT 99; KV.TRANSACT PUT s v text 9; KV.TRANSACT PUT s v text @9; KV.KEYS b LIMIT 1 CURSOR 1; "
    "KV.KEYS default LIMIT 1 TIMEOUT 99; KV.RANGE {t} LIMIT 1 TIMEOUT 99; KV.QUERY default f FROM 0 TO 9 LIMIT 1; "
    "KV.CHANGES default LIMIT 1 WAIT 1; KV.GETPART h 1; KV.PUTPART h 1 text v TTL 9; KV.SNAPSHOT default READ 1; "
    "KV.SIZES LIMIT 1; KV.RING 1; KV.UNDO b 1; KV.SWAP CANCEL b 1; KV.CLUSTER TIMEOUT 99@1; KV.BUCKET b n=1; "
    "KV.BUCKET b r=1 w=1; KV.BUCKET b ttl=9; KV.BUCKET b max_size=9; KV.DEFAULTS n=0; KV.AUTOREPLACE SET 0; "
    "KV.RESTORE HOLD 0 b; SELECT 0; HELLO 2; WAIT 1 1; WAITAOF 0 1 1; SLOWLOG GET 1; CLIENT LIST ID 1; "
    "CLIENT KILL ID 999 MAXAGE 1; CLIENT UNBLOCK 999; CLIENT TRACKING ON REDIRECT 999; "
    "CONFIG SET slowlog-max-len 9; CONFIG SET slowlog-log-slower-than 9; "
    "COMMAND GETKEYS ZUNION 1 z; COMMAND GETKEYS EVAL return 1 s"
)
"""Numeric arguments of the commands that a transaction cannot have."""


def library(name, command):
    return f"#!lua name={name}\nredis.register_function('{name}', function(k) return redis.call('{command}', k[1]) end)"
