"""`top` names the busiest clients of each hot key."""

import msgspec
import pytest

from quorate.api.http.client_names import client_name_of
from quorate.interface.reports.activity import TopDocument, merge_top_documents
from quorate.interface.reports.key_clients import CLIENTS_PER_KEY_MAX, SAMPLES_MAX, ClientSamples, Sender
from tests.support.clusters.activity import reports_of
from tests.support.clusters.stalls import start
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.http_session import KEY, Session, run

HOT = (b"b", b"hot")


def named_client(cluster, server, name, address):
    client = ClusterClient(cluster, server)
    client.connection.state.address = address
    client.call("CLIENT", "SETNAME", name)
    return client


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(
    "commands",
    [
        ["GET b:hot"],
        ["KV.GET b:hot"],
        ["MGET b:hot b:a"],
        ["MULTI", "INCR b:hot", "INCR b:hot", "EXEC"],
        [("EVAL", "return redis.call('GET', KEYS[1])", 1, "b:hot")],
    ],
)
def test_top_names_the_busiest_clients_of_a_hot_key_on_all_nodes(conflicts, commands):
    cluster, servers = start(conflicts)
    reports = [reports_of(cluster, number, server) for number, server in enumerate(servers, 1)]
    pool = [named_client(cluster, server, "shop", f"10.0.0.7:{port}") for port, server in enumerate(servers, 4_000)]
    report = named_client(cluster, servers[1], "report", "10.0.0.8:5000")
    for _ in range(5):
        for client in [*pool, report]:
            client.pipeline(*commands)
        report.call("GET", "b:cold")
    [hot] = [one for one in cluster.call(reports[2].top).hot_keys if one.key == "hot"]
    assert [(one.name, one.address, one.user) for one in hot.clients] == [
        ("shop", "10.0.0.7:*", "default"),
        ("report", "10.0.0.8:5000", "default"),
    ]
    assert hot.clients[0].requests_per_s > 2 * hot.clients[1].requests_per_s


def test_a_client_that_connects_for_each_request_stands_out_among_10_000_others():
    samples = ClientSamples()
    for number in range(30_000):
        other = Sender("", f"10.1.{number // 3 % 100}.{number // 300}:1", "shop")
        samples.add(number, Sender("", f"fd00::9:{number}", "shop") if number % 3 == 0 else other, 10, [b"b:hot"])
    assert len(samples._samples) == SAMPLES_MAX
    clients = samples.busiest({HOT}, 0, 30_000)[HOT]
    assert len(clients) == CLIENTS_PER_KEY_MAX
    assert (clients[0].address, clients[0].requests_per_s) == ("fd00::9:*", pytest.approx(3_333, rel=0.01))
    assert samples.busiest({HOT}, 30_000, 90_000) == {}


def test_the_connection_that_sends_most_requests_keeps_its_port():
    samples = ClientSamples()
    for port, weight in ((1, 10), (2, 70), (3, 10)):
        samples.add(0, Sender("", f"10.0.0.1:{port}", "shop"), weight, [b"b:hot"])
    clients = samples.busiest({HOT}, 0, 1_000)[HOT]
    assert [(one.address, one.requests_per_s) for one in clients] == [("10.0.0.1:2", 70), ("10.0.0.1:*", 20)]


def test_each_key_of_a_long_command_is_sampled_in_its_turn():
    samples, keys = ClientSamples(), [b"%d" % number for number in range(100)]
    for _ in range(130):
        samples.add(0, Sender("", "h:1", "shop"), 1, keys, b"b:")
    clients = samples.busiest({(b"b", key) for key in keys}, 0, 1_000)
    assert [one.requests_per_s for [one] in clients.values()] == [130] * 100


def test_the_report_of_a_node_without_clients_and_parts_is_merged():
    old = b"""{"hot_keys": [{"bucket": "b", "key": "k", "key_base64": "aw==", "reads_per_s": 9, "writes_per_s": 0}],
        "slow_commands": [{"node": "n2", "unix_ms": 1, "duration_ms": 20, "command": ["GET"], "client": "h:1"}],
        "large_keys": [], "searched": 1}"""
    merged = merge_top_documents({"n2": msgspec.json.decode(old, type=TopDocument)}, [])
    assert (merged.hot_keys[0].clients, merged.slow_commands[0].parts) == ([], None)


def test_client_list_counts_each_command_once():
    cluster, servers = start("none", 1)
    client = ClusterClient(cluster, servers[0])
    client.pipeline("MULTI", "INCR b:n", "EXEC", "GET b:n")
    assert b" tot-cmds=5\n" in client.call("CLIENT", "INFO")
    assert b" tot-cmds=5\n" in ClusterClient(cluster, servers[0]).call("CLIENT", "LIST")


@pytest.mark.parametrize(
    ("agent", "name"),
    [
        ("Boto3/1.40.1 md/Botocore#1.40.1 ua/2.1 os/linux#6.1 lang/python#3.14 app/shop-7 Botocore/1.40.1", b"shop-7"),
        (
            "aws-sdk-go-v2/1.36.0 ua/2.1 os/linux lang/go#1.24 api/dynamodb#1.40.0",
            b"aws-sdk-go-v2/1.36.0",
        ),
        ("shop/2 (Linux; x86_64) curl/8.5", b"shop/2 curl/8.5"),
        ("caf\udce9" + "x" * 100, rb"caf\udce9" + b"x" * 55),
    ],
)
def test_an_http_client_is_named_after_its_user_agent(agent, name):
    assert client_name_of({"User-Agent": agent}) == name


def test_http_requests_are_sampled_and_logged_with_their_client():
    async def story(http: Session) -> None:
        log = http.server.command_log
        log.slow_ms = 0.0
        await http.put(User_Agent="writer")
        await http.get(User_Agent="reader")
        await http.get(KEY + "?r=1", User_Agent="reader")
        [clients] = log.key_clients.busiest({(b"carts", b"alice")}, 0, 0).values()
        assert [(one.name, one.requests_per_s) for one in clients] == [("reader", 2), ("writer", 1)]
        assert [entry.client for entry in log.entries] == [b"reader", b"reader", b"writer"]

    run(story)


def test_a_slow_upload_is_no_slow_request():
    async def story(http: Session) -> None:
        reader, writer = await http.raw(
            f"PUT {KEY} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 20000\r\n\r\n".encode()
        )
        await http.until(lambda: http.server.requests_count > 0)
        await http.get("/healthz")
        http.clock.monotonic += 500
        writer.write(bytes(20_000))
        assert b" 204 " in await reader.readline()
        assert not http.server.command_log.entries

    run(story)
