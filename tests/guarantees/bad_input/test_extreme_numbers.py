"""No number in a request decides how long it runs, apart from the size of its result."""

import json
from http.client import HTTPConnection
from urllib.parse import quote

import pytest
from hiredis import ReplyError

from quorate.api.dynamodb.service import OPERATIONS
from quorate.api.http.routes import ROUTES
from quorate.api.resp.command import BLOCKING
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.base.failure import INTERNAL_ERROR
from tests.support.clusters.paged_cluster import cluster_of
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item
from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.command_examples import (
    ONE_PUT,
    OTHERS_WITH_NUMBERS,
    PROGRAMS,
    WITH_NUMBERS,
    example_lines,
    library,
)
from tests.support.scenarios.extreme_numbers import EXTREMES, LARGE, LARGEST, ending_quickly, variants

DATA_LINES = list(dict.fromkeys(ONE_PUT + PROGRAMS + WITH_NUMBERS + example_lines(lambda command: command.run)))
OTHER_LINES = OTHERS_WITH_NUMBERS + example_lines(lambda command: not command.run)
WITHOUT_NUMBERS = (
    "HMGET SMISMEMBER SUNION SDIFF ZMSCORE ZLEXCOUNT GEODIST KEYS FLUSHDB FLUSHALL SENTINEL AUTH QUIT PING ECHO "
    "READONLY MULTI WATCH SCRIPT FUNCTION SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE "
    "PUBLISH SPUBLISH PUBSUB INFO POST HOST: KV.INDEX KV.FEED KV.STALENESS KV.REPAIR KV.LEVEL KV.SECRET KV.COMPACT "
    "KV.DROP KV.RELAY KV.PLAN KV.COMMIT KV.FORCE KV.USER KV.BACKUP KV.BUCKETS CLUSTER ACL BGSAVE"
)
"""Commands that need no `example`, because they take no number."""
FILL = {
    "s": "APPEND @ #",
    "n": "INCR @",
    "h": "HSET @ f 1 f# 1",
    "l": "RPUSH @ 1 #",
    "set": "SADD @ m m#",
    "z": "ZADD @ 1 m # m#",
    "geo": "GEOADD @ 1 1 m 1.# 1 m#",
    "x": "XADD @ 1-# f v",
    "hll": "PFADD @ #",
}
"""For each key of the examples, a command that adds to it."""
SIZES = {"small": 1, "paged": 24}
LIBRARY_CALLS = (
    "string.rep('',1) string.rep('a',1) string.sub('abc',1,2) string.byte('abc',1,2) string.char(1) "
    "string.find('abc','b',1) string.match('abc','b',1) string.gsub('abc','b','',1) string.format('%5.2f',1) "
    "table.concat({'a'},'',1,1) table.insert({'a'},1,'b') table.remove({'a'},1) unpack({'a'},1,1) select(1,'a') "
    "tonumber('1',10) math.random(1,2) math.randomseed(1) math.ldexp(1,1) math.fmod(1,1) bit.lshift(1,1) "
    "bit.tohex(1,1) struct.pack('!4i4',1) struct.pack('c1','a') struct.unpack('c1','a',1) struct.size('c1') "
    "cjson.encode({[1]=1}) cjson.decode('1') cmsgpack.pack({[1]=1}) cmsgpack.unpack_limit('a',1,0) "
    "cmsgpack.unpack_one('a',0) redis.setresp(2) error('a',1) {[1]=1}"
)


class Keys:
    """A node with the keys of the examples, which are restored after each command that may have changed them."""

    def __init__(self, conflicts, size):
        self.cluster = cluster_of(conflicts, 1 if size == "small" else 3, fanout=4)
        self._server = server_of(self.cluster, 1)
        self._client = ClusterClient(self.cluster, self._server)
        for key, line in FILL.items():
            lines = [line.replace("@", f"kept:{key}").replace("#", str(at + 1)) for at in range(SIZES[size])]
            self._client.pipeline(*lines)
        self._client.pipeline("XGROUP CREATE kept:x g 0", "XREADGROUP GROUP g c COUNT 9 STREAMS kept:x >")
        self._client.pipeline(("FUNCTION", "LOAD", library("up", "INCR")), "KV.INDEX CREATE default f f NUMBER")
        self._client.call("KV.FEED", "ON", "default")
        self._restore(FILL)

    def _restore(self, words):
        self._client.pipeline("DEL to", *[f"COPY kept:{key} {key} REPLACE" for key in FILL if key in words])

    def check(self, form, line):
        """Send `line` in `form`. It must end, or wait without using the processor."""
        words = line.split()
        command = ALL_COMMANDS[words[0].encode()]
        lines = form.format(line).split("; ")
        client = self._client if command.run else ClusterClient(self.cluster, self._server)
        with ending_quickly(line):
            client.replies()
            client.send(*lines)
            if BLOCKING in command.flags and form == "{}":
                self.cluster.world.run(20)
                if not client.has_reply():
                    client.hang_up()
                    self._client = ClusterClient(self.cluster, self._server)
                    return
            replies = client.wait_for_replies()
        text = repr(replies)
        assert INTERNAL_ERROR not in text and "internal error" not in text, f"{line:.200}"
        assert "run for too long" not in text, f"{line:.200}"
        if client is not self._client:
            client.hang_up()
        if "write" in command.flags and "ReplyError" not in text:
            self._restore(words)

    def call(self, *words):
        return self._client.call(*words)


def test_every_command_has_an_example_or_takes_no_number():
    exempt = {name.decode() for name, one in ALL_COMMANDS.items() if one.arguments_max <= 1 + one.on_one_key}
    known = {line.split()[0] for line in DATA_LINES + OTHER_LINES} | set(WITHOUT_NUMBERS.split())
    assert {name.decode() for name in ALL_COMMANDS} - exempt - known == set()


@pytest.mark.extended
def test_each_command_ends_quickly_with_the_largest_integers():
    keys = Keys("none", "small")
    for line in DATA_LINES + OTHER_LINES:
        for variant in variants(line, LARGEST, ()):
            keys.check("{}", variant)


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("conflicts", "form"),
    [
        ("siblings", "{}"),
        ("lww", "{}"),
        ("none", "{}"),
        ("none", "MULTI; EXISTS to; {}; EXEC"),
        ("none", "EVAL return(redis.pcall(unpack(ARGV))) 1 to {}"),
    ],
)
def test_each_command_ends_quickly_with_any_extreme_numbers(conflicts, form, size):
    keys = Keys(conflicts, size)
    for line in DATA_LINES + (OTHER_LINES if form == "{}" else []):
        for variant in variants(line):
            keys.check(form, variant)


@pytest.mark.every_case
@pytest.mark.parametrize("size", SIZES)
def test_a_trim_that_starts_beyond_the_end_empties_the_list(size):
    keys = Keys("none", size)
    with ending_quickly("LTRIM"):
        assert keys.call("LTRIM", "l", 2**63 - 1, -1) == b"OK"
    assert keys.call("EXISTS", "l") == 0


@pytest.mark.extended
def test_the_libraries_of_scripts_end_quickly():
    keys = Keys("none", "small")
    numbers = [*LARGE, "1e308", "1/0", "0/0"]
    for call in LIBRARY_CALLS.split():
        for variant in variants(call, numbers, LARGEST):
            with ending_quickly(variant):
                reply = keys.call("EVAL", f"return {variant}", 0)
            assert not isinstance(reply, ReplyError) or "run for too long" not in str(reply), variant


KEY = '"Key": {"pk": {"S": "a"}, "sk": {"N": "1"}}'
VALUE = '"ExpressionAttributeValues": {":v": {"N": "1"}}'
CAPACITY = '"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}'
TABLE_REQUESTS = [
    ("PutItem", '"Item": {"pk": {"S": "b"}, "sk": {"N": "1"}, "n": {"N": "1"}, "set": {"NS": ["2", "3"]}}'),
    ("GetItem", f'{KEY}, "ProjectionExpression": "l[0], l[1][0]"'),
    ("UpdateItem", f'{KEY}, {VALUE}, "UpdateExpression": "SET l[0] = :v, m = n + :v REMOVE l[2]"'),
    ("UpdateItem", f'{KEY}, {VALUE}, "UpdateExpression": "ADD total :v", "ConditionExpression": "l[0] <> :v"'),
    ("Query", '"Limit": 1, "KeyConditions": {"pk": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "a"}]}}'),
    ("Scan", '"Limit": 1, "Segment": 0, "TotalSegments": 2'),
    ("Scan", '"Limit": 1, "Segment": 0, "TotalSegments": 1000000, "IndexName": "by_n"'),
    ("Scan", f'{VALUE}, "FilterExpression": "l[0] < :v", "ExclusiveStartKey": {KEY[7:]}'),
    ("ExecuteStatement", f'"Limit": 1, "Statement": "SELECT l[0] FROM {TABLE} WHERE pk = \'a\' AND sk > 1"'),
    ("ExecuteStatement", f'"Statement": "UPDATE {TABLE} SET l[0] = 1 SET m = n - 1 WHERE pk = \'a\' AND sk = 1"'),
    ("UpdateTable", f'"BillingMode": "PROVISIONED", {CAPACITY}'),
]
"""Numbers in text, such as list indexes, and those that need a meaningful request around them."""


def with_integers(shape):
    """Return a value of `shape` in which every integer is 1, or None if it has no integer."""
    if shape.members is not None:
        members = {name: with_integers(member) for name, member in shape.members.items()}
        return {name: value for name, value in members.items() if value is not None} or None
    if shape.kind is list and shape.element is not None and (element := with_integers(shape.element)):
        return [element]
    return 1 if shape.kind is int else None


@pytest.mark.extended
def test_each_request_to_a_table_ends_quickly():
    cluster = TableCluster(1)
    cluster.create({"pk": "S", "sk": "N", "n": "N"}, GlobalSecondaryIndexes=[index("by_n", "n")])
    requests = list(TABLE_REQUESTS)
    for target, operation in OPERATIONS.items():
        requests += [
            (target, json.dumps({name: one})[1:-1]) for name, one in (with_integers(operation.shape) or {}).items()
        ]
    for operation, members in requests:
        for variant in variants(members, [*EXTREMES, "1000000", "999999", "1e125", "1e-130"], LARGEST):
            if "Update" in members or "UPDATE" in members:
                cluster.ask("PutItem", Item=item(pk="a", sk=1, n=1, l=[2, [3], 4]))
            with ending_quickly(f"{operation} {variant}"):
                replies = cluster.send(operation, f'{{"TableName": "{TABLE}", {variant}}}'.encode())
                cluster.until(lambda: replies)  # noqa: B023
            assert replies[0].status < 500, f"{operation} {variant:.300}"


HTTP_REQUESTS = [
    ("GET", "/keys/s", "Range: bytes=0-1", ""),
    ("GET", "/keys/s", "Range: bytes=-1", ""),
    ("GET", "/keys/s", "Accept: multipart/mixed;q=1", ""),
    ("GET", "/keys/s", "If-Unmodified-Since: Mon, 4 Jan 2027 10:00:00 GMT", ""),
    ("GET", "/entry?key=l&after=1&limit=1", "", ""),
    ("GET", "/indexes/f?from=0&to=9", "", ""),
    ("POST", "/keys/n", "", "1"),
    ("POST", "/keys/h/cells/f", "", "1"),
    ("POST", "/keys/z/cells/m?type=sorted-set", "", "1"),
    ("PUT", "/keys/z/cells/m?type=sorted-set", "", "1"),
    ("POST", "/transaction", "", '{"writes": [{"key": "t", "value": "v", "ttl": 9}]}'),
    ("POST", "/entry?key=l", "", '{"edit": {"action": "element", "index": 0, "seen": "b", "value": null}}'),
    ("POST", "/entry?key=t", "", '{"edit": {"action": "expire", "ttl": 9}}'),
]
"""The numbers that no route declares as an integer parameter. The path follows that of a bucket."""


@pytest.mark.extended
def test_each_http_request_ends_quickly(make_cluster):
    connection = HTTPConnection(make_cluster(1, patient=True).members[0].http_address, timeout=EVENT_TIMEOUT_S)

    def status_of(method, path, header="", body=""):
        headers = {"Content-Type": "application/json", **dict([header.split(": ")] if header else [])}
        connection.request(method, quote(path, "/?&="), body, headers)
        response = connection.getresponse()
        response.read()
        return response.status

    bucket = "/v1/buckets/b"
    assert status_of("PUT", bucket, body='{"conflicts": "none"}') == 200
    assert status_of("PUT", f"{bucket}/indexes/f", body='{"field": "f", "type": "number"}') == 200
    assert status_of("PUT", f"{bucket}/changes") == 200
    assert status_of("POST", "/v1/commands", body='{"commands": [["RPUSH", "b:l", "a"], ["SET", "b:s", "v"]]}') == 200
    for method, *parts in HTTP_REQUESTS:
        for variant in variants("\n".join(parts), in_pairs=LARGEST):
            path, header, body = variant.split("\n")
            assert status_of(method, bucket + path, header, body) != 500, f"{variant:.300}"
    for route in ROUTES:
        for parameter in [one for one in route.parameters if one.schema["type"] == "integer"]:
            path = route.path.format(bucket="b", key="k", cell="f", index="f")
            for number in [*EXTREMES, parameter.schema["maximum"]]:
                is_header = parameter.place == "header"
                sent = (path, f"{parameter.name}: {number}") if is_header else (f"{path}?{parameter.name}={number}", "")
                assert status_of(route.method, *sent, "1" * (route.body is not None)) != 500, f"{sent!s:.300}"
    connection.close()
