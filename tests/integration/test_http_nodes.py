"""The HTTP port of real nodes: with replicas away, with a password, and while the node stops."""

import contextlib
import http.client
import signal
import socket
from pathlib import Path

import pytest

from tests.support.processes.cluster import EVENT_TIMEOUT_S, MakeCluster, run_cli
from tests.support.processes.crowds import FILES_MAX, VALUE, many_files_here, open_many_connections
from tests.support.processes.http_requests import send_http_request
from tests.support.processes.settled import eventually

__all__ = ["many_files_here"]

pytestmark = pytest.mark.integration


def test_a_request_without_a_quorum_gets_503_and_is_reported_as_not_done(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    path = "/v1/buckets/carts/keys/alice"
    assert send_http_request(cluster, 1, "PUT", path, b"milk").status == 204
    for number in (2, 3):
        cluster.node(number).kill()
    for method in ("GET", "PUT"):
        reply = send_http_request(cluster, 1, method, path, b"eggs" if method == "PUT" else None)
        assert reply.status == 503, reply.body
        assert int(reply.headers["retry-after"]) >= 1
        assert reply.json()["outcome"] == "not done"
        assert reply.headers["content-type"] == "application/problem+json"
    assert send_http_request(cluster, 1, "GET", path + "?r=1").body == b"milk"
    assert send_http_request(cluster, 1, "PUT", path + "?w=1", b"eggs").status == 204
    unready = send_http_request(cluster, 1, "GET", "/readyz")
    assert unready.status == 503
    assert unready.json()["detail"] == "too few replicas can be reached. Not connected: n2, n3"


def test_a_restarted_node_reports_ready_only_once_it_has_received_its_hints(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(patient=True)
    for number in (1, 2, 3):
        assert cluster.node(number).terminate() == 0
        through = number % 3 + 1
        for key in range(200):
            assert send_http_request(cluster, through, "PUT", f"/v1/buckets/b/keys/{key}", b"%d" % number).status == 204
        cluster.node(number).start()
        cluster.node(number).wait_for("ready")
        eventually(
            "the node is ready",
            lambda number=number: send_http_request(cluster, number, "GET", "/readyz").status == 200,
        )  # type: ignore[misc]
        hints = send_http_request(cluster, number, "GET", "/v1/cluster/hints").json()
        assert hints["hints"] == 0, "it has all that it missed"
        tasks = send_http_request(cluster, number, "GET", "/v1/cluster/tasks").json()["nodes"][f"n{number}"]
        assert {"hinted-handoff", "dynamodb-tables", "store-files"} <= {
            one["name"] for one in tasks if not one["errors"]
        }
        others = [other for other in (1, 2, 3) if other != number]
        assert [send_http_request(cluster, other, "GET", "/readyz").status for other in others] == [200, 200]


def test_a_write_with_an_unknown_outcome_gets_504(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    path = "/v1/buckets/carts/keys/alice"
    assert send_http_request(cluster, 1, "PUT", path, b"milk").status == 204
    for number in (2, 3):
        cluster.node(number).stop()
    try:
        reply = send_http_request(cluster, 1, "PUT", path + "?timeout_ms=300&strict=true", b"eggs")
        assert reply.status == 504, reply.body
        assert reply.json()["outcome"] == "unknown"
    finally:
        for number in (2, 3):
            cluster.node(number).cont()


def test_the_same_password_works_on_the_redis_and_http_ports(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(password="sesame")
    assert send_http_request(cluster, 1, "GET", "/v1/cluster/ring").status == 401
    assert send_http_request(cluster, 1, "GET", "/v1/cluster/ring", Authorization="Bearer sesame").status == 200
    assert send_http_request(cluster, 1, "GET", "/readyz").status == 200


def test_http_is_not_exposed_to_other_machines_without_a_password(tmp_path: Path) -> None:
    refused = run_cli("start", "--data", str(tmp_path / "n1"), "--new-cluster", "--http-listen", "0.0.0.0:7999")
    assert refused.returncode == 1
    assert b"http 0.0.0.0:7999" in refused.stderr
    assert not (tmp_path / "n1" / "identity.json").exists()


def test_ten_times_more_http_connections_than_the_open_file_limit_do_not_harm_the_store(
    make_cluster: MakeCluster, many_files_here: None
) -> None:
    cluster = make_cluster(patient=True)
    victim = cluster.node(1)
    assert victim.terminate() == 0
    victim.command = ["sh", "-c", f'ulimit -n {FILES_MAX}; exec "$@"', "sh", *victim.command]
    cluster.restart(1)
    http_address = cluster.members[0].http_address
    early = http.client.HTTPConnection(http_address, timeout=EVENT_TIMEOUT_S)
    # A request that needs no password would leave the connection unauthenticated.
    early.request("GET", "/v1/cluster/ring")
    assert early.getresponse().read().startswith(b"{")
    with contextlib.ExitStack() as stack:
        for group in range(10):
            open_many_connections(http_address, FILES_MAX // 2, stack)
            open_many_connections(cluster.address(1), FILES_MAX // 2, stack)
            for index in range(10):
                early.request("PUT", f"/v1/buckets/files/keys/{group}-{index}", VALUE)
                response = early.getresponse()
                body = response.read()
                assert response.status == 204, f"who was there before goes on being served: {body!r}"
    early.close()
    assert "fenced" not in victim.log()
    assert "Traceback" not in victim.log()
    victim.kill()
    cluster.restart(1)
    for group in range(10):
        assert send_http_request(cluster, 1, "GET", f"/v1/buckets/files/keys/{group}-9").body == VALUE


def test_a_stopping_node_answers_the_requests_in_progress(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    host, port = cluster.members[0].http_address.split(":")
    with socket.create_connection((host, int(port)), timeout=EVENT_TIMEOUT_S) as begun:
        head = f"PUT /v1/buckets/carts/keys/alice HTTP/1.1\r\nHost: {host}\r\nContent-Length: 4\r\n"
        begun.sendall(f"{head}Expect: 100-continue\r\n\r\n".encode())
        assert begun.recv(100).startswith(b"HTTP/1.1 100 ")
        process = cluster.node(1)
        process.send_signal(signal.SIGTERM)
        while True:
            try:
                socket.create_connection((host, int(port)), timeout=EVENT_TIMEOUT_S).close()
            except ConnectionRefusedError:
                break
            except ConnectionResetError:
                # The listener was closed while this connection waited in its queue.
                continue
        begun.sendall(b"milk")
        answer = begun.makefile("rb").read()
    assert answer.startswith(b"HTTP/1.1 204 ")
    assert b"Connection: close" in answer
    assert process.wait_until_gone() == 0
    assert send_http_request(cluster, 2, "GET", "/v1/buckets/carts/keys/alice").body == b"milk"
