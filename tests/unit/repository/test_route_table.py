"""Each route in ARCHITECTURE.md is the one that its example takes."""

import asyncio
import sys
from collections.abc import Callable

import pytest

from quorate.api.http_server import HttpServer
from quorate.api.resp.routes.choice import Route, choose_route
from quorate.dynamo.ring.buckets import BucketProperties
from quorate_testing.fuzz.sockets import Socket
from tests.support.clusters.table_cluster import TABLE, TableCluster, item, values
from tests.support.clusters.two_regions import US, TwoRegions
from tests.support.protocols.cluster_client import ClusterClient, server_of, session_of
from tests.support.protocols.fake_store import FakeScheduler
from tests.transcripts import route_table
from tests.transcripts.route_table import RedisRow, Row, Setting

REDIS_ROWS = [*route_table.COMMANDS, *route_table.MULTIS]
OTHER_ROWS = [*route_table.OTHER_REQUESTS, *route_table.ALWAYS_WRITABLE, *route_table.CONSENSUS]
CROWD_SIZE = 16
NODES = 4
"""With more nodes than replicas, keys have different replicas, and some node forwards a key's writes."""


def update_of(pk, sk):
    return {"TableName": TABLE, "Key": item(pk=pk, sk=sk), "UpdateExpression": "ADD n :n", **values(n=1)}


DYNAMODB_REQUESTS = {
    "GetItem": {"Key": item(pk="a", sk=1)},
    "PutItem": {"Item": item(pk="a", sk=1)},
    "UpdateItem": update_of("a", 1),
    "TransactWriteItems": {"TransactItems": [{"Update": update_of("a", sk)} for sk in (1, 2)]},
}


def cluster_for(setting: Setting) -> TableCluster:
    if setting is Setting.OTHER_REGION:
        regions = TwoRegions(anti_entropy=True)
        regions.configure(b"c", conflicts="none")
        return regions
    if setting in (Setting.AS_REDIS, Setting.AS_REDIS_CROWD):
        cluster = TableCluster(defaults=BucketProperties(conflicts="none", strict=True))
        session_of(cluster, 1).call("CONFIG", "SET", "as_redis", "yes")
    else:
        cluster = TableCluster(NODES)
        session_of(cluster, 1).call("KV.BUCKET", "c", "conflicts=none")
    if setting is Setting.DYNAMODB:
        cluster.create({"pk": "S", "sk": "N"})
    cluster.world.run(3_000)
    return cluster


def sender_of(cluster: TableCluster, setting: Setting, example: str) -> Callable[[], object]:
    """Return a function that sends the example, and waits for its replies."""
    if setting is Setting.OTHER_REGION:
        return redis_sender(cluster, US[:1], 1, example)
    if setting is Setting.AS_REDIS_CROWD:
        return redis_sender(cluster, [1], CROWD_SIZE, example)
    if setting is Setting.REDIS_CROWD:
        return redis_sender(cluster, list(cluster.nodes), CROWD_SIZE, example)
    if setting is Setting.HTTP:
        return lambda: asyncio.run(send_over_http(cluster, example))
    if setting is Setting.DYNAMODB:
        return lambda: cluster.ask(example, **DYNAMODB_REQUESTS[example])
    return redis_sender(cluster, [1], 1, example)


def redis_sender(cluster, nodes, client_count, example):
    servers = [server_of(cluster, node) for node in cluster.nodes]  # A leader runs programs in its Redis server.
    clients = [ClusterClient(cluster, servers[node - 1]) for node in nodes for _ in range(client_count)]

    def send():
        for client in clients:
            client.send(*example.split("; "))
        return [client.wait_for_replies() for client in clients]

    return send


async def send_over_http(cluster, example):
    server = HttpServer(cluster.nodes[1], cluster.ports[1], FakeScheduler())
    socket = Socket()
    socket.connect(server())
    socket.feed(f"{example} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
    for _ in range(1_000):
        if socket.written:
            break
        cluster.world.run(1)
        await asyncio.sleep(0)
    assert socket.written.startswith((b"HTTP/1.1 200", b"HTTP/1.1 404"))
    socket.close()
    socket.settle()


def trace(row: RedisRow | Row) -> tuple[set[str], list[tuple[bytes, Route]]]:
    """Return the functions that the row's example runs, and each command's name with its route."""
    cluster = cluster_for(row.setting)
    send = sender_of(cluster, row.setting, row.example)
    send()  # This elects the leaders.
    cluster.world.run(300)
    codes, routes = set(), []

    def record(frame, event, result):
        if event == "call":
            codes.add(frame.f_code)
        elif event == "return" and frame.f_code is choose_route.__code__:
            routes.append((frame.f_locals["arguments"][0], result))

    profiler = sys.getprofile()
    sys.setprofile(record)
    try:
        send()
    finally:
        sys.setprofile(profiler)
    return {f"{code.co_filename.rpartition('/quorate/')[2]}:{code.co_name}" for code in codes}, routes


def test_the_page_shows_the_table():
    assert route_table.tables_in_page() == route_table.tables(), "run `make docs`"


def test_the_table_has_every_route_of_a_redis_command():
    assert {row.route for row in REDIS_ROWS} == set(Route)


@pytest.mark.sources
@pytest.mark.extended
@pytest.mark.parametrize("row", REDIS_ROWS, ids=lambda row: row.example)
def test_a_redis_command_takes_its_documented_route(row):
    functions, routes = trace(row)
    name = row.example.split("; ")[-1].split()[0].encode()
    assert [route for sent, route in routes if sent == name][-1] is row.route
    assert row.runs_in in functions


@pytest.mark.sources
@pytest.mark.extended
@pytest.mark.parametrize("row", OTHER_ROWS, ids=lambda row: row.name)
def test_a_request_runs_the_documented_functions(row):
    assert {row.decided_in, row.runs_in} - trace(row)[0] == set()
