"""The route of a command follows from its facts. `tests/transcripts/route_table.py` has the usual cases end to end."""

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.routes.choice import Bucket, Facts, Locality, Place, Route, choose_route
from quorate.api.resp.shapes.classify import Shape

WRITABLE = {"bucket": Bucket.ALWAYS_WRITABLE, "stays_writable": True}
CONSENSUS = {"bucket": Bucket.CONSENSUS}
CROWD = CONSENSUS | {"place": Place.IN_CROWD}
WAITS = {"place": Place.PIPELINED, "waits": True}
TAGGED = WRITABLE | WAITS | {"shares_tag": True}
IN_GROUP = CONSENSUS | {"place": Place.PIPELINED, "group": (1, 2, 3)}
ORDERED = {"place": Place.ORDERED}
LARGE = "x" * 70_000
MANY = " x" * 1_100

TABLE = [
    # Alone.
    ("PING", {}, Route.HANDLER),
    ("BLPOP l 1", CONSENSUS, Route.HANDLER),
    ("GET k", CONSENSUS, Route.FAST_PATH),
    ("SET k v EX 9", CONSENSUS, Route.FAST_PATH),
    ("SET k v NX", CONSENSUS, Route.SESSION),
    ("SET k v KEEPTTL", CONSENSUS, Route.PROGRAM),
    ("SET k v KEEPTTL", WRITABLE, Route.SESSION),
    ("HSET h f 1", CONSENSUS, Route.FAST_PATH),
    ("HSET h f 1 g 2", CONSENSUS, Route.SESSION),
    ("HSET h f 1", CROWD, Route.PROGRAM),
    ("HGETALL h", CONSENSUS, Route.SESSION),
    ("MGET a", CONSENSUS, Route.SESSION),
    ("MGET a b", CONSENSUS, Route.PROGRAM),
    ("DEL a", CONSENSUS, Route.SESSION),
    ("DEL a b", CONSENSUS, Route.PROGRAM),
    ("LPUSH l a", CONSENSUS, Route.PROGRAM),
    (f"LPUSH l{MANY}", CONSENSUS, Route.SESSION),
    ("GETDEL k", CONSENSUS, Route.SESSION),
    ("KV.DEL k", CONSENSUS, Route.HANDLER),
    # After READONLY.
    ("GET k", CONSENSUS | ORDERED | {"locality": Locality.LOCAL}, Route.LOCAL_READ),
    ("MGET a b", CONSENSUS | {"locality": Locality.LOCAL_IF_CUT_OFF}, Route.PROGRAM),
    ("XREAD STREAMS x 0", CONSENSUS | {"locality": Locality.LOCAL_IF_CUT_OFF}, Route.SESSION),
    # Pipelined, on `conflicts=none` keys.
    ("HSET h f 1", IN_GROUP, Route.SEQUENCE),
    ("SET k v", IN_GROUP, Route.SINGLE_REQUEST),
    ("SET k v NX", IN_GROUP, Route.SEQUENCE),
    (f"LPUSH l {LARGE}", IN_GROUP, Route.PROGRAM),
    ("GETDEL k", IN_GROUP, Route.SESSION),
    ("EVAL code 1 k", IN_GROUP | {"may_publish": True}, Route.PROGRAM),
    ("DEL a b", CONSENSUS | WAITS, Route.PROGRAM),
    # Pipelined, on always-writable keys.
    ("HSET h f 1", WRITABLE | WAITS, Route.JOINED),
    ("HSET h f 1", WRITABLE | {"place": Place.PIPELINED}, Route.FAST_PATH),
    (f"HSET h f {LARGE}", WRITABLE | WAITS, Route.FAST_PATH),
    ("SET k v NX", WRITABLE | WAITS, Route.JOINED),
    ("LPUSH l a", WRITABLE | WAITS, Route.SESSION),
    ("SPOP s", WRITABLE | WAITS, Route.SESSION),
    ("EVAL code 1 k", WRITABLE | WAITS, Route.JOINED),
    ("EVAL code 1 k", WRITABLE | WAITS | {"may_pop": True}, Route.SESSION),
    ("DEL a b", WRITABLE | WAITS, Route.SESSION),
    ("MSET a 1 b 2", WRITABLE | WAITS, Route.MERGED),
    ("MSET a 1 a 2", WRITABLE | WAITS, Route.JOINED),
    ("MSET a 1 b 2", WRITABLE | WAITS | {"stays_writable": False}, Route.SESSION),
    ("SETEX k 9 v", TAGGED, Route.SET_RUN),
    ("SET k v GET", TAGGED, Route.JOINED),
    ("SET k v", TAGGED | {"stays_writable": False}, Route.JOINED),
    ("HGETALL h", TAGGED, Route.READ_RUN),
    # Pipelined with `as_redis`.
    ("HSET h f 1", CONSENSUS | ORDERED, Route.SEQUENCE),
    ("GET k", CONSENSUS | ORDERED, Route.SINGLE_REQUEST),
    ("GET k", CONSENSUS | ORDERED | {"is_read_only": True}, Route.FAST_PATH),
    ("GETDEL k", CONSENSUS | ORDERED, Route.SEQUENCE),
    ("HSET h f 1", WRITABLE | WAITS | ORDERED, Route.JOINED),
    ("GET k", WRITABLE | ORDERED, Route.FAST_PATH),
    ("GET k", WRITABLE | ORDERED | {"shares_tag": True}, Route.READ_RUN),
    # MULTI.
    ("EXEC", {"shape": Shape.ORDINARY}, Route.REPLAY),
    ("EXEC", {"shape": Shape.TRANSACTION}, Route.PROGRAM),
    ("EXEC", {"shape": Shape.TRANSACTION} | WAITS, Route.PROGRAM),
    ("EXEC", {"shape": Shape.TRANSACTION} | IN_GROUP, Route.SEQUENCE),
    ("EXEC", {"shape": Shape.TRANSACTION} | ORDERED, Route.SEQUENCE),
    ("EXEC", {"shape": Shape.ONE_KEY}, Route.ON_KEY),
    ("EXEC", {"shape": Shape.ONE_KEY} | WAITS, Route.JOINED),
    ("EXEC", {"shape": Shape.OVERWRITES} | ORDERED, Route.MULTI_PUT),
    ("EXEC", {"shape": Shape.READS}, Route.SNAPSHOT),
    ("EXEC", {"shape": Shape.NOT_ATOMIC}, Route.REFUSED),
]


@pytest.mark.parametrize(("line", "given", "route"), TABLE, ids=[f"{row[0][:20]}: {row[2].name}" for row in TABLE])
def test_the_facts_decide_the_route(line, given, route):
    arguments = line.encode().split()
    command = ALL_COMMANDS[arguments[0]]
    names = command.keys(arguments)
    facts = Facts(Place.ALONE, command.fits_fast_path(arguments))
    facts.name_count = len(names)
    facts.has_one_key = len(set(names)) == 1
    for name, value in given.items():
        setattr(facts, name, value)
    assert choose_route(command, arguments, facts) is route


def test_the_table_has_every_route():
    assert {route for _, _, route in TABLE} == set(Route)
