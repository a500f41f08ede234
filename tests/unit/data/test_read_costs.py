"""A read costs about the same when there is ten times as much data that it does not return.

The cost is the number of function calls, and of bytes read from storage with empty caches. Neither depends on time.
"""

import asyncio
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import aiohttp
import pytest
from hiredis import ReplyError
from tools.reference.redis_commands import needs_consensus

from quorate.api.http.routes import ROUTES
from quorate.api.http_server import HttpServer
from quorate.api.resp.command import Command
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.base.options import NodeOptions
from quorate.data.tables import limits
from quorate.data.types import algebra
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item, values
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.command_examples import example_lines
from tests.support.protocols.fake_store import FakeScheduler

SMALL, MEMBERS_PER_KEY = 10, 10
"""The small bucket has 10 keys of each kind, and collections of 100 members."""
GROWTH_MAX, DEEPER_BYTES = 2.5, 4_000
"""How much a read's cost may grow: a factor, plus some bytes, because the larger tree is up to two levels deeper."""

ANY_BUCKET_READS = """
KV.GET b:k00005; KV.WHERE b:k00005; KV.KEYS b LIMIT 3; KV.KEYS b PREFIX k00005; KV.RANGE b:{t} FROM 00005 LIMIT 3 VALUES
KV.RANGE b:{t} REV LIMIT 3; KV.QUERY b n EQ 5; KV.QUERY b n FROM 5 LIMIT 3 VALUES; KV.QUERY b n REV LIMIT 3
KV.CHANGES b LIMIT 3; KV.CHANGES b CURSOR now; KV.INDEX LIST b
GET b:k00005; MGET b:k00005 b:absent; STRLEN b:k00005; GETRANGE b:k00005 0 1; SUBSTR b:k00005 0 1; DIGEST b:k00005
LCS b:k00005 b:k00006; GETBIT b:k00005 1; BITCOUNT b:k00005; BITPOS b:k00005 1; BITFIELD_RO b:k00005 GET u8 0
DUMP b:k00005; KV.GETPART b:few; PFCOUNT b:absent
HMGET b:h m00005 absent; HLEN b:h; HRANDFIELD b:h
HRANDFIELD b:h 3 WITHVALUES; HRANDFIELD b:h -3; HSCAN b:h 0 COUNT 5; HSCAN b:h 0 MATCH m00005* COUNT 5
HGETALL b:absent; HKEYS b:absent; HVALS b:absent
SCARD b:s; SMISMEMBER b:s m00005 absent; SRANDMEMBER b:s; SRANDMEMBER b:s 3; SRANDMEMBER b:s -3
SSCAN b:s 0 COUNT 5; SMEMBERS b:few; SUNION b:few b:absent; SINTER b:s b:few; SINTER b:s b:absent; SDIFF b:few b:s
SDIFF b:absent b:s; SINTERCARD 2 b:s b:few; SINTERCARD 2 b:s b:s LIMIT 3; SINTERCARD 1 b:s
ZMSCORE b:z m00005 absent; ZCARD b:z; ZRANK b:z m00050; ZRANDMEMBER b:z 3
ZRANDMEMBER b:z -3 WITHSCORES; ZSCAN b:z 0 COUNT 5; ZRANGE b:z -3 -1; ZRANGE b:z 0 2 REV; ZREVRANGE b:z 0 2
ZRANGE b:z +inf -inf BYSCORE REV LIMIT 50 3; ZRANGEBYSCORE b:z 5 +inf LIMIT 0 3; ZREVRANGEBYSCORE b:z +inf 5 LIMIT 0 3
ZRANGEBYLEX b:lex [m00005 + LIMIT 0 3; ZREVRANGEBYLEX b:lex + - LIMIT 0 3; ZCOUNT b:z 5 +inf; ZLEXCOUNT b:lex [m00005 +
ZUNION 2 b:few b:absent; ZINTER 2 b:z b:few WITHSCORES; ZDIFF 2 b:few b:z; ZINTERCARD 2 b:z b:few
ZINTERCARD 2 b:z b:s LIMIT 3
GEODIST b:g m00005 m00006; GEOSEARCH b:g FROMMEMBER m00005 BYRADIUS 8 km
GEOSEARCH b:g FROMLONLAT 0 0 BYBOX 9000 9000 km COUNT 3 ANY; GEORADIUS_RO b:g 0 0 8 km
GEORADIUSBYMEMBER_RO b:g m00005 8 km
TTL b:h; PTTL b:s; EXPIRETIME b:z; PEXPIRETIME b:h; EXISTS b:h b:s b:z; TOUCH b:h; TYPE b:z; OBJECT ENCODING b:h
OBJECT IDLETIME b:h; MEMORY USAGE b:h; SORT_RO b:few ALPHA; SORT_RO b:z BY nosort LIMIT 0 3
SCAN 0 COUNT 3; SCAN 0 MATCH b:k00005*; KEYS b:k00005*; KEYS b:k00005
ZRANGE b:drained 0 2; ZRANK b:drained m00000; ZRANDMEMBER b:drained; HGETALL b:emptied; HSCAN b:emptied 0
"""
CONFLICTS_NONE_READS = """
LLEN b:l; LINDEX b:l -5; LRANGE b:l -3 -1; LPOS b:l m00005; LPOS b:l absent MAXLEN 5; SORT_RO b:l BY nosort LIMIT 0 3
HTTL b:timed FIELDS 1 m00005; HPTTL b:timed FIELDS 1 m00005; HEXPIRETIME b:timed FIELDS 1 m00005; HLEN b:timed
HPEXPIRETIME b:timed FIELDS 1 m00005; HGET b:timed m00005; HRANDFIELD b:timed; EXISTS b:timed; XRANGE b:trimmed - +
XLEN b:x; XRANGE b:x 5 + COUNT 3; XREVRANGE b:x + - COUNT 3; XREAD COUNT 3 STREAMS b:x 5; XREAD STREAMS b:x $
XPENDING b:x g; XPENDING b:x g - + 3; XPENDING b:x g - + 3 last; XINFO STREAM b:x; XINFO STREAM b:x FULL COUNT 3
XINFO GROUPS b:x; XINFO CONSUMERS b:x g; WATCH b:h; EVAL_RO return(redis.call('HLEN',KEYS[1])) 1 b:h
"""
IN_DATA_SET = {
    **dict.fromkeys(("$s", "$n"), "b:k00005"),
    **dict.fromkeys(("$to", "$hll"), "b:absent"),
    **dict.fromkeys(("f", "m"), "m00005"),
    "$h": "b:h",
    "$set": "b:s",
    "$z": "b:z",
    "$geo": "b:g",
    "$l": "b:l",
    "$x": "b:x",
}
"""What the keys and members of a declaration's example stand for. If the example returns a whole collection, list a
cheap form above."""
UNCHECKED = {
    "dbsize": "counts the keys",
    "kv.snapshot": "returns the whole bucket",
    "randomkey": "picks from one page of at most 1,000 keys",
    "evalsha_ro": "runs like EVAL_RO",
    "fcall_ro": "runs like EVAL_RO",
}

PATHS = {
    "getValue": "keys/k00005",
    "getSiblings": "keys/k00005/siblings",
    "getCell": "keys/h/cells/m00005",
    "getBucket": "",
    "listKeys": "keys?limit=3",
    "getRange": "range?prefix=%7Bt%7D&limit=3&reverse=true",
    "listIndexes": "indexes",
    "queryIndex": "indexes/n?from=5&limit=3",
    "getChanges": "changes?limit=3",
    "listEntries": "entries?prefix=z&limit=3",
    "getEntry": "entry?key=z&limit=3",
}

KEY = item(pk="p", sk=5)
IN_PARTITION = {"KeyConditionExpression": "pk = :p", **values(p="p"), "Limit": 3}
REQUESTS: list[tuple[str, dict[str, Any]]] = [
    ("GetItem", {"Key": KEY}),
    ("BatchGetItem", {"RequestItems": {TABLE: {"Keys": [KEY]}}}),
    ("TransactGetItems", {"TransactItems": [{"Get": {"TableName": TABLE, "Key": KEY}}]}),
    ("Query", IN_PARTITION),
    ("Query", {**IN_PARTITION, "ScanIndexForward": False}),
    ("Query", {**IN_PARTITION, "ExclusiveStartKey": KEY}),
    ("Query", {"KeyConditionExpression": "pk = :p AND sk BETWEEN :a AND :b", **values(p="p", a=5, b=7)}),
    ("Query", {**IN_PARTITION, "IndexName": "local"}),
    ("Query", {"IndexName": "sparse", "KeyConditionExpression": "flag = :f", **values(f="set")}),
    ("Scan", {"Limit": 3}),
    ("Scan", {"IndexName": "sparse"}),
    *[("Scan", {"IndexName": "sparse", "Segment": segment, "TotalSegments": 2}) for segment in range(2)],
    ("ExecuteStatement", {"Statement": f"SELECT * FROM {TABLE} WHERE pk = 'p' AND sk = 5"}),
    ("ExecuteStatement", {"Statement": f"SELECT * FROM {TABLE} WHERE pk = 'p' AND sk < 3 ORDER BY sk DESC"}),
    ("ExecuteStatement", {"Statement": f"SELECT * FROM {TABLE} WHERE pk IN ['p', 'q'] AND sk = 5"}),
    ("ExecuteStatement", {"Statement": f'SELECT * FROM "{TABLE}"."sparse"'}),
    ("BatchExecuteStatement", {"Statements": [{"Statement": f"SELECT * FROM {TABLE} WHERE pk = 'p' AND sk = 5"}]}),
    ("DescribeTable", {}),
    ("ListTables", {"Limit": 1}),
    ("DescribeTimeToLive", {}),
    ("ListStreams", {}),
]


def split_commands(text: str) -> list[str]:
    return [line.strip() for line in text.strip().replace("\n", ";").split(";")]


def reads_of(conflicts: str) -> list[str]:
    """Return the reads for a kind of bucket: those listed above, and the example of each other read command."""
    always = split_commands(ANY_BUCKET_READS)
    with_consensus = split_commands(CONFLICTS_NONE_READS) if conflicts == "none" else []
    names = {line.split()[0].lower() for line in always} | set(UNCHECKED)
    names_with_consensus = {line.split()[0].lower() for line in with_consensus}

    def is_missing(command: Command) -> bool:
        if "readonly" not in command.flags or command.name in names:
            return False
        return not needs_consensus(command) or (conflicts == "none" and command.name not in names_with_consensus)

    return always + with_consensus + example_lines(is_missing, IN_DATA_SET)


class DataSet:
    """The data whose reads are measured: `keys` keys of each kind and a large collection of each type, on one node."""

    def __init__(self, conflicts: Any, keys: int) -> None:
        defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none", n=1, r=1, w=1)
        self.cluster = TableCluster(1, defaults=defaults, options=NodeOptions(page_fanout=8), partitions=4)
        self.keys = keys
        self.redis = ClusterClient(self.cluster, server_of(self.cluster, 1))
        names = [f"m{number:05}" for number in range(keys * MEMBERS_PER_KEY)]
        self.do("KV.INDEX CREATE b n n NUMBER", "KV.FEED ON b", "SADD b:few m00005 m00006 other")
        for prefix in ("k", "{t}"):
            self.do("MSET " + " ".join(f'b:{prefix}{number:05} {{"n":{number}}}' for number in range(keys)))
        for command, row in (
            ("HSET b:h", "{1} v"),
            ("SADD b:s", "{1}"),
            ("ZADD b:z", "{0} {1}"),
            ("ZADD b:lex", "0 {1}"),
            ("ZADD b:drained", "{0} {1}"),
            ("HSET b:emptied", "{1} v"),
            ("GEOADD b:g", "{2} 0 {1}"),
            *[("RPUSH b:l", "{1}")] * (conflicts == "none"),
        ):
            self.do(" ".join([command, *(row.format(at, name, at / 20) for at, name in enumerate(names))]))
        self.do("ZREMRANGEBYRANK b:drained 0 -4", "HDEL b:emptied " + " ".join(names[:-3]))
        if conflicts == "none":
            self.do(f"EVAL for/i=1,{len(names)}/do/redis.call('XADD',KEYS[1],i,'f','v')/end 1 b:x")
            self.do("COPY b:x b:trimmed", "XTRIM b:trimmed MAXLEN 3")
            self.do("COPY b:h b:timed", f"HEXPIRE b:timed 1000 FIELDS {len(names)} " + " ".join(names))
            self.do("XGROUP CREATE b:x g 0", f"XREADGROUP GROUP g first COUNT {len(names) // 2} STREAMS b:x >")
            self.do("XREADGROUP GROUP g last COUNT 3 STREAMS b:x >")
        self.cluster.world.run(1_000)

    def do(self, *commands: str) -> None:
        for line in commands:
            reply = self.redis.call(*[word.replace("/", " ") for word in line.split()])
            assert not isinstance(reply, ReplyError), (line[:50], reply)

    def add_table(self) -> str:
        """Returns the ARN of the table's stream."""
        table = self.cluster.create(
            {"pk": "S", "sk": "N", "score": "N", "flag": "S"},
            LocalSecondaryIndexes=[index("local", "pk", "score")],
            GlobalSecondaryIndexes=[index("sparse", "flag")],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
        )
        for number in range(self.keys // 5):
            self.cluster.create(TableName=f"other{number}")
        items = [item(pk="p", sk=at, score=-at, **({"flag": "set"} if at < 3 else {})) for at in range(self.keys)]
        for first in range(0, self.keys, 20):
            writes = [{"Put": {"TableName": TABLE, "Item": one}} for one in items[first : first + 20]]
            self.cluster.ask("TransactWriteItems", TransactItems=writes)
        self.cluster.world.run(1_000)
        return table["LatestStreamArn"]

    @contextmanager
    def counting(self) -> Iterator[list[int]]:
        """Yields [function calls, bytes read from storage], which grow inside the block."""
        cost, storage = [0, 0], self.cluster.nodes[1].storage
        random.seed(1)
        storage.cache.clear()
        storage.pages.cache._cache.clear()

        def on_event(frame: Any, event: str, result: Any) -> None:
            if "/quorate/" in frame.f_code.co_filename:
                cost[0] += event in ("call", "c_call")
            if event == "return" and frame.f_globals["__name__"].endswith("storage.memory"):
                cost[1] += len(result[1] if isinstance(result, tuple) else result if isinstance(result, bytes) else "")

        sys.setprofile(on_event)
        try:
            yield cost
        finally:
            sys.setprofile(None)

    def cost_of(self, read: Callable[[DataSet], object]) -> list[int]:
        read(self)  # The first call may import modules.
        with self.counting() as cost:
            read(self)
        return cost


def costs_that_grew(costs: dict[str, list[list[int]]]) -> dict[str, list[list[int]]]:
    return {
        name: [small, large]
        for name, (small, large) in costs.items()
        if large[0] > GROWTH_MAX * small[0] or large[1] > GROWTH_MAX * small[1] + DEEPER_BYTES
    }


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the read steps and pages, so that even the small data set fills them."""
    monkeypatch.setattr(algebra, "_COUNTED_PER_STEP", 16)
    monkeypatch.setattr(limits, "STREAM_PAGE_BYTES", 600)


@pytest.fixture(scope="module")
def pair() -> list[DataSet]:
    return [DataSet("none", keys) for keys in (SMALL, 10 * SMALL)]


def test_the_cost_tests_cover_every_read_command() -> None:
    checked = {line.split()[0].lower() for line in reads_of("none")}
    assert {one.name for one in ALL_COMMANDS.values() if "readonly" in one.flags} - checked == set(UNCHECKED)
    assert {one.name for one in ROUTES if one.method == "GET" and "/v1/buckets/" in one.path} == set(PATHS)


def check_commands(pair: list[DataSet], commands: list[str]) -> None:
    assert not costs_that_grew({line: [one.cost_of(lambda data: data.do(line)) for one in pair] for line in commands})  # noqa: B023


@pytest.mark.extended
def test_redis_reads_do_not_slow_down_with_unrelated_data(pair: list[DataSet]) -> None:
    check_commands(pair, reads_of("none"))


@pytest.mark.extended
def test_redis_reads_in_an_always_writable_bucket_do_not_slow_down_with_unrelated_data() -> None:
    check_commands([DataSet("siblings", keys) for keys in (SMALL, 10 * SMALL)], reads_of("siblings"))


def test_a_geo_search_that_stops_early_still_skips_members_outside_its_area(pair: list[DataSet]) -> None:
    for count in (1, 2, 7, 50):
        search = ["GEOSEARCH", "b:g", "FROMLONLAT", 20, 0, "BYRADIUS", 100, "km"]
        every, some = pair[1].redis.call(*search), pair[1].redis.call(*search, "COUNT", count, "ANY")
        assert len(set(some) & set(every)) == len(some) == min(count, len(every))


def test_http_reads_do_not_slow_down_with_unrelated_data(pair: list[DataSet]) -> None:
    costs: dict[str, list[list[int]]] = {name: [] for name in PATHS}

    async def measure(data: DataSet) -> None:
        http = HttpServer(data.cluster.nodes[1], data.cluster.ports[1], FakeScheduler())
        listener = await asyncio.get_running_loop().create_server(http, "127.0.0.1", 0)
        url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}/v1/buckets/b/"
        async with listener, aiohttp.ClientSession() as client:
            for name, path in PATHS.items():
                with data.counting() as cost:
                    request = asyncio.ensure_future(client.get((url + path).rstrip("/")))
                    while not (await asyncio.wait([request], timeout=0))[0]:
                        data.cluster.world.run(0)
                assert request.result().status == 200, await request.result().text()
                request.result().release()
                costs[name].append(cost)
        http.abort()

    for data in pair:
        asyncio.run(measure(data))
    assert not costs_that_grew(costs)


def test_dynamodb_reads_do_not_slow_down_with_unrelated_data(pair: list[DataSet]) -> None:
    costs: dict[str, list[list[int]]] = {}
    for data in pair:
        arn = data.add_table()
        requests = [*REQUESTS, ("DescribeStream", {"StreamArn": arn})]
        for shard in data.cluster.ask("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]:
            for kind in ("TRIM_HORIZON", "LATEST"):
                place = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": kind}
                iterator = data.cluster.ask("GetShardIterator", **place)["ShardIterator"]
                requests += [("GetShardIterator", place), ("GetRecords", {"ShardIterator": iterator, "Limit": 3})]
        for number, (operation, request) in enumerate(requests):
            cost = data.cost_of(lambda data: data.cluster.ask(operation, **request))  # noqa: B023
            costs.setdefault(f"{number}: {operation}", []).append(cost)
    assert not costs_that_grew(costs)
