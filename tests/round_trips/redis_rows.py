"""Every Redis command on keys, and the frequent pipelines. `;` separates pipelined commands."""

from collections.abc import Iterator
from functools import partial
from hashlib import sha1
from itertools import chain, count

from quorate.api.resp.commands import ALL_COMMANDS
from tests.round_trips.far_cluster import MANY, REFUSED, FarCluster, Row
from tests.support.protocols.command_examples import (
    EXAMPLES,
    SET_UP,
    WITH_NUMBERS,
    library,
    lines_of,
)
from tests.support.protocols.resp_session import command

_SET_UP_BY_KEY: dict[str, list[str]] = {"n": ["INCR n"], "to": []}
for _line in SET_UP[1:]:
    _SET_UP_BY_KEY.setdefault(_line.split()[2 if _line.startswith("XGROUP") else 1], []).append(_line)
_KEY_BY_GROUP = {"hash": "h", "set": "set", "sorted-set": "z", "list": "l", "stream": "x"}

_OWN_EXAMPLES = lines_of(
    "HMGET h f; SMISMEMBER set m; SUNION set to; SDIFF set to; ZMSCORE z m; ZLEXCOUNT z - +; GEODIST geo m m; "
    "BRPOP l 1; SET s w; KV.GET s; KV.PUT s v; KV.DEL s; KV.KEYS b LIMIT 1; KV.RANGE b:{k} LIMIT 1; "
    "KV.TRANSACT PUT s v text 9; "
    f"EVALSHA_RO {sha1(b'return', usedforsecurity=False).hexdigest()} 1 s; FCALL_RO look 1 s"
)
_UNCOUNTED = (b"KV.GETPART", b"KV.PUTPART", b"RESTORE")
"""Commands that need binary arguments, or an upload in progress."""
_OTHER_FORMS = [
    *lines_of(
        "SET to w; SET s w EX 99; SET to w NX; SET s w XX; SET s w KEEPTTL; SET s w GET; GET to; INCR to; "
        "HSET to f 1; SADD to m; ZADD to 1 m; RPUSH to 1; EXPIRE n 99; EXPIRE h 99; DEL n; DEL h; DEL to; "
        "MSET s 1 to 2; DEL s h; PUBLISH news hello; KEYS b:absent*; DBSIZE; RANDOMKEY"
    ),
    "INCR n; EXPIRE n 99",
    "MULTI; INCR n; EXPIRE n 99; EXEC",
    "MULTI; SET s 1; SET to 2; EXEC",
    "MULTI; GET s; GET n; EXEC",
    "HSET h f 2; EXPIRE h 99",
    "SET s w; GET s",
]
_MANY_KEYS = [
    "MSETNX k… 1",
    "MSET k… 1",
    "MGET k…",
    "EXISTS k…",
    "GET k…",
    "SET k… 1",
    "MULTI; GET k…; EXEC",
    "MULTI; SET k… 1; EXEC",
    "MULTI; INCR k…; EXEC",
    "DEL k…",
]
"""They run in this order, on the same keys. A command that takes only one key is repeated for each."""
_HUNDRED_KEYS = ["SUNION k…", "PFCOUNT k…", "BITOP OR b:to k…", "ZMPOP 100 k… MIN", "XREAD STREAMS k… 0…", "WATCH k…"]
"""They find no key. A word that ends with … stands for 100 words."""
_READING_LIBRARY = (
    "#!lua name=look\nredis.register_function{function_name='look', flags={'no-writes'}, "
    "callback=function(keys) return redis.call('get', keys[1]) end}"
)


def _one_key_lines() -> list[str]:
    examples = [f"{name} {words.replace('$', '')}" for name, words in EXAMPLES.items()]
    given = {line.split()[0]: line for line in reversed([*_OWN_EXAMPLES, *examples, *WITH_NUMBERS])}
    lines = [
        given.get(name.decode(), f"{name.decode()} {_KEY_BY_GROUP.get(one.group, 's')}")
        for name, one in ALL_COMMANDS.items()
        if (one.first_key or name.decode() in given) and name not in _UNCOUNTED
    ]
    return [*sorted(lines), *_OTHER_FORMS]


def _cell(cluster: FarCluster, node: int, pipeline: bytes) -> str:
    counted, replies = cluster.count(partial(cluster.exchange, node, pipeline))
    errors = [str(reply) for reply in replies if isinstance(reply, Exception)]
    assert not errors or "conflicts=none" in errors[0], (pipeline[:200], errors)
    return REFUSED if errors else str(counted)


def _on_own_keys(lines: list[str], number: int) -> bytes:
    """Encode the commands, with keys that no other row uses."""
    renamed = {key: f"b:{{k}}{number}{key}" for key in _SET_UP_BY_KEY}
    return b"".join([command(*[renamed.get(word, word) for word in line.split()]) for line in lines])


def one_key_rows(cluster: FarCluster) -> Iterator[Row]:
    nodes, numbers = cluster.nodes_by_role(b"b", b"{k}"), count()
    client = cluster.client(nodes[0])
    client.call("SCRIPT", "LOAD", "return")
    client.call("FUNCTION", "LOAD", library("up", "incr"))
    client.call("FUNCTION", "LOAD", _READING_LIBRARY)
    for line in _one_key_lines():
        words, own = line.replace(";", "").split(), [next(numbers) for _ in nodes]
        if set_up := [one for key, lines in _SET_UP_BY_KEY.items() if key in words for one in lines]:
            cluster.exchange(nodes[0], b"".join([_on_own_keys(set_up, number) for number in own]))
        pipelines = [_on_own_keys(lines_of(line), number) for number in own]
        yield line, [_cell(cluster, node, pipeline) for node, pipeline in zip(nodes, pipelines, strict=True)]


def many_keys_rows(cluster: FarCluster) -> Iterator[Row]:
    for line in _MANY_KEYS:
        pipeline = []
        for name, *pattern in map(str.split, lines_of(line)):
            if name in ("MULTI", "EXEC"):
                pipeline.append(command(name))
                continue
            groups = [[word.replace("k…", f"b:{at}") for word in pattern] for at in range(MANY)]
            if ALL_COMMANDS[name.encode()].on_one_key:
                pipeline += [command(name, *words) for words in groups]
            else:
                pipeline.append(command(name, *chain.from_iterable(groups)))
        yield line, [_cell(cluster, 2, b"".join(pipeline))]
    words_by_pattern = {"k…": [f"b:{at}" for at in range(100)], "0…": ["0"] * 100}
    for line in _HUNDRED_KEYS:
        words = chain.from_iterable([words_by_pattern.get(word, [word]) for word in line.split()])
        yield f"{line}, 100 keys", [_cell(cluster, 2, command(*words))]
