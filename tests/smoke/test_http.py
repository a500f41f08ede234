"""The HTTP port of a healthy cluster of real processes."""

from functools import partial
from urllib.parse import quote_from_bytes

import pytest
import redis

from quorate.base.errors import Unavailable
from quorate.base.keyspace import canonical_name
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster
from tests.support.processes.http_requests import Reply, send_http_request
from tests.support.processes.patience import retry_until_answered

pytestmark = pytest.mark.integration


MIB = 1024 * 1024


@pytest.mark.parametrize("key", [b"alice", b"a/b c", b"\x00\xff%2F:{x}", b"k" * 4096])
def test_the_redis_and_http_ports_reach_the_same_key(shared_cluster: Cluster, key: bytes) -> None:
    path = f"/v1/buckets/carts/keys/{quote_from_bytes(key, safe='')}"
    resp = redis.Redis(port=shared_cluster.port(2), socket_timeout=EVENT_TIMEOUT_S)
    put = send_http_request(shared_cluster, 1, "PUT", path, b"milk", Content_Type="text/plain")
    assert put.status == 204
    context, siblings = resp.execute_command("KV.GET", canonical_name(b"carts", key))
    assert context.decode() == put.headers["quorate-context"]
    assert [sibling[:2] for sibling in siblings] == [[b"milk", b"text/plain"]]
    resp.execute_command("KV.PUT", canonical_name(b"carts", key), b"eggs", "CTX", context)
    assert send_http_request(shared_cluster, 3, "GET", path).body == b"eggs"
    resp.close()


def test_an_http_put_retried_at_several_nodes_is_stored_once(shared_cluster: Cluster) -> None:
    path = "/v1/buckets/carts/keys/retried"
    for number in (1, 2, 3):
        assert (
            send_http_request(shared_cluster, number, "PUT", path, b"once", Quorate_Operation="order-17").status == 204
        )
    assert send_http_request(shared_cluster, 1, "GET", path + "?r=3").body == b"once"


def test_a_value_of_the_maximum_size_can_be_sent_through_every_node(shared_cluster: Cluster) -> None:
    value = bytes(range(256)) * (8 * MIB // 256)
    path = "/v1/buckets/large/keys/value?timeout_ms=30000"

    def decided(number: int, method: str, body: bytes | None = None) -> Reply:
        """Raise `Unavailable` on 503 or 504, for a retry: on a busy machine, such a large value can stall a node."""
        reply = send_http_request(shared_cluster, number, method, path, body)
        if reply.status in (503, 504):
            raise Unavailable(reply.json()["detail"])
        return reply

    assert retry_until_answered(partial(decided, 1, "PUT", value)).status == 204
    for number in (1, 2, 3):
        assert retry_until_answered(partial(decided, number, "GET")).body == value
    assert send_http_request(shared_cluster, 1, "PUT", path, value + b"x").status == 413


@pytest.mark.parametrize("path", ["/v1/buckets/takings/keys/total", "/v1/buckets/takings/keys/by-day/cells/monday"])
def test_a_whole_number_can_be_added_to_a_fraction(shared_cluster: Cluster, path: str) -> None:
    sums = [send_http_request(shared_cluster, 1, "POST", path, amount).body for amount in (b"19.5", b"5", b"0.5", b"1")]
    assert sums == [b"19.5", b"24.5", b"25", b"26"]


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_the_headers_of_a_hash_of_counters_fit_a_proxy_and_still_work(shared_cluster: Cluster, conflicts: str) -> None:
    with redis.Redis(port=shared_cluster.port(1), socket_timeout=EVENT_TIMEOUT_S) as resp:
        resp.execute_command("KV.BUCKET", f"counted-{conflicts}", f"conflicts={conflicts}")
        pipeline = resp.pipeline(transaction=False)
        for number in range(90):
            pipeline.hincrby(f"counted-{conflicts}:today", f"page{number}")
        pipeline.execute()
    send = partial(send_http_request, shared_cluster, 1, path=f"/v1/buckets/counted-{conflicts}/keys/today")
    headers = send("GET").headers
    assert sum(len(f"{name}: {value}\r\n") for name, value in headers.items()) < 4_000
    assert send("GET", If_None_Match=headers["etag"]).status == 304
    seen = {"If_Match": headers["etag"]} if conflicts == "none" else {"Quorate_Context": headers["quorate-context"]}
    assert [send("DELETE", **seen).status, send("GET").status] == [204, 404]


def test_a_post_creates_one_key_for_each_operation(shared_cluster: Cluster) -> None:
    def post(node: int, **headers: str) -> str:
        reply = send_http_request(shared_cluster, node, "POST", "/v1/buckets/new%20keys/keys", b"tea", **headers)
        assert reply.status == 201 and reply.headers["location"].endswith(f"/{reply.body.decode()}")
        return reply.headers["location"]

    paths = [post(1), post(1), post(1, Quorate_Operation="a"), post(1, Quorate_Operation="b")]
    assert len(set(paths)) == 4 and post(2, Quorate_Operation="a") == paths[2]
    assert [send_http_request(shared_cluster, 1, "GET", path).body for path in paths] == [b"tea"] * 4


def test_the_context_of_a_hash_of_many_counters_deletes_only_what_it_saw(shared_cluster: Cluster) -> None:
    path = "/v1/buckets/counted-siblings/keys/yesterday"
    with redis.Redis(port=shared_cluster.port(1), socket_timeout=EVENT_TIMEOUT_S) as resp:
        for number in range(95):
            resp.hincrby("counted-siblings:yesterday", f"page{number}")
        context = send_http_request(shared_cluster, 1, "GET", path).headers["quorate-context"]
        resp.hincrby("counted-siblings:yesterday", "page0", 5)
        assert send_http_request(shared_cluster, 2, "DELETE", path, Quorate_Context=context).status == 204
        assert resp.hgetall("counted-siblings:yesterday") == {b"page0": b"5"}
