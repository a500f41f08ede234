"""Every interface shows that the last host has served a request alone."""

import asyncio
import json

import pytest

import quorate
import quorate.aio
from tests.support.processes.http_requests import send_http_request
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.slow
PATH = "/v1/buckets/carts/keys/ann"


def test_every_interface_marks_the_replies_of_the_last_host(make_cluster):
    cluster = make_cluster(3, patient=True)
    cluster.output("bucket", "set", "carts", "when_alone=accept")
    with quorate.connect(cluster.address()) as client:
        carts = client.bucket("carts")
        assert not carts.put("ann", "tea", w=3).is_alone and not carts.get("ann").is_alone
        assert "quorate-alone" not in send_http_request(cluster, 1, "GET", PATH).headers
        cluster.kill(2)
        cluster.kill(3)
        eventually("n1 is alone", lambda: send_http_request(cluster, 1, "GET", PATH).status == 200)

        context = carts.put("ann", "milk", carts.get("ann").context)
        assert context.is_alone and carts.get("ann").is_alone
        assert carts.put("ann", "eggs", context).is_alone and carts.get("ann").value == "eggs"
        assert carts.put_many({"bob": "jam"})["bob"].is_alone and carts.delete("bob").is_alone
        carts.set("cy").add("tea")
        assert carts.get("cy").is_alone
        with pytest.raises(quorate.Unavailable, match="r=2"):
            carts.get("ann", r=2)

    async def use_asyncio():
        async with quorate.aio.connect(cluster.address()) as client:
            return await client.bucket("carts").put("ann", "rice"), await client.bucket("carts").get("ann")

    assert all(result.is_alone for result in asyncio.run(use_asyncio()))
    for method, path, body in (
        ("PUT", PATH, b'"%b"' % (b"x" * 300_000)),
        ("GET", PATH, None),
        ("POST", PATH + "2", b"1"),
    ):
        reply = send_http_request(cluster, 1, method, path, body, Content_Type="application/json")
        assert reply.headers["quorate-alone"] == "true", (method, reply)
    assert send_http_request(cluster, 1, "GET", PATH + "?r=2").status == 503
    written = cluster.cli("put", "carts", "ann", "tea", "--json")
    assert json.loads(written.stdout)["is_alone"] and b"one copy" in written.stderr
    assert cluster.document("get", "carts", "ann")["is_alone"]
