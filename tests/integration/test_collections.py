"""Counters, maps, sets and sorted sets in Python and over HTTP, on three real nodes."""

import asyncio
import http.client
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from math import inf
from pathlib import Path
from time import time

import pytest

import quorate
import quorate.aio
from quorate.base.errors import CallerError
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration
EVENT_TIMEOUT_S = 30


@pytest.fixture
def db(shared_cluster: Cluster) -> Iterator[quorate.Client]:
    with quorate.connect(shared_cluster.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as client:
        yield client


def test_a_counter_adds_up_the_increments_of_many_threads(db: quorate.Client) -> None:
    likes = db.bucket("pages").counter("likes")
    assert likes.get() == 0
    with ThreadPoolExecutor(8) as pool:
        assert max(pool.map(lambda _: likes.increment(), range(100))) == 100
    assert likes.increment(-0.5) == 99.5
    assert likes.get() == 99.5
    with pytest.raises(CallerError, match="number"):
        likes.increment("1")  # type: ignore[arg-type]


def test_a_map_reads_and_writes_like_a_dict(db: quorate.Client) -> None:
    cart = db.bucket("carts").map("alice")
    assert not cart
    cart["milk"] = 2
    cart.update({"note": "3", "gift": {"to": "Bob"}, "Käse": None})
    assert cart.increment("milk") == 3
    assert (cart["milk"], cart["note"], cart.get("tea", 0)) == (3, "3", 0)
    assert cart.all() == dict(cart) == {"milk": 3, "note": "3", "gift": {"to": "Bob"}, "Käse": None}
    del cart["milk"]
    assert ("milk" in cart, "note" in cart, len(cart), sorted(cart)) == (False, True, 3, ["Käse", "gift", "note"])
    for missing in (lambda: cart["milk"], lambda: cart.__delitem__("milk")):
        with pytest.raises(KeyError):
            missing()
    assert dict(cart.items()) == cart.all()


def test_an_empty_map_update_writes_nothing(db: quorate.Client) -> None:
    bucket = db.bucket("nothing")
    bucket.map("m").update({})
    bucket.sorted_set("z").update({})
    assert (bucket.set("s").add(), bucket.set("s").remove(), bucket.map("m").remove()) == (0, 0, 0)
    assert [bucket.ttl(key) for key in "msz"] == [None] * 3


def test_a_wrong_type_error_names_the_method_that_reads_the_key(db: quorate.Client) -> None:
    bucket = db.bucket("types")
    bucket.set("s").add("a")
    bucket.sorted_set("z").put("a", 1)
    bucket.map("m").put("a", 1)
    bucket.put("text", "a")
    for call, found in (
        (lambda: bucket.map("s").all(), r"'s' holds a set; read it with bucket\.set\('s'\)"),
        (lambda: bucket.set("z").add("b"), r"a sorted set; read it with bucket\.sorted_set\("),
        (lambda: bucket.counter("m").increment(), r"a map; read it with bucket\.map\("),
        (lambda: bucket.set("text").add("b"), r"a plain value; read it with bucket\.get\("),
    ):
        with pytest.raises(CallerError, match=found):
            call()


def test_every_collection_type_can_have_a_ttl(db: quorate.Client) -> None:
    bucket = db.bucket("lifetimes")
    bucket.put("plain", 1)
    bucket.counter("counter").increment()
    bucket.map("map").put("a", 1)
    bucket.set("set").add("a")
    bucket.sorted_set("sorted").put("a", 1)
    for key in ("plain", "counter", "map", "set", "sorted"):
        assert bucket.ttl(key) == 0
        bucket.expire(key, 100)
        assert 0 < (bucket.ttl(key) or 0) <= 100
        bucket.expire(key, None)
        assert bucket.ttl(key) == 0
    bucket.expire("none", 100)
    assert bucket.ttl("none") is None
    with pytest.raises(CallerError, match="whole number of seconds"):
        bucket.expire("map", -1)


def test_sets_and_sorted_sets_can_be_written_and_read(db: quorate.Client) -> None:
    tags = db.bucket("pages").set("tags")
    assert tags.add("a", "b", b"\xff") == 3
    assert tags.remove("b", "c") == 1
    assert tags.all() == set(tags) == {"a", "\udcff"}
    assert ("a" in tags, "b" in tags, len(tags)) == (True, False, 2)
    board = db.bucket("games").sorted_set("chess")
    board["alice"] = 40
    board.update({"bob": 30, "carol": 50.5, "dave": inf})
    assert board.increment("bob", 15) == 45
    assert list(board) == ["alice", "bob", "carol", "dave"]
    assert board.range(0, 2, reverse=True) == {"dave": inf, "carol": 50.5}
    assert dict(board) == dict(board.items()) == board.all() == {"alice": 40, "bob": 45, "carol": 50.5, "dave": inf}
    for start, stop in product((0, 1, 3, 4, -1, -3, -9), (None, 0, 1, 3, 9, -1, -3, -9)):
        assert list(board.range(start, stop)) == list(board)[start:stop]
        assert list(board.range(start, stop, reverse=True)) == list(board)[::-1][start:stop]
    assert (board.rank("dave", reverse=True), board.rank("alice"), board.rank("eve")) == (0, 0, None)
    assert list(board.between(41, reverse=True, limit=2)) == ["dave", "carol"]
    assert board.between(highest=45) == {"alice": 40, "bob": 45}
    assert (board["bob"], board.get("eve"), "eve" in board, len(board)) == (45, None, False, 4)
    del board["bob"]
    assert board.remove("bob", "alice") == 1


def test_the_asynchronous_client_supports_counters_maps_sets_and_sorted_sets(shared_cluster: Cluster) -> None:
    async def story() -> None:
        async with quorate.aio.connect(shared_cluster.address(2), timeout_ms=PATIENT_TIMEOUT_MS) as db:
            bucket = db.bucket("async")
            await asyncio.gather(*(bucket.counter("n").increment(2) for _ in range(50)))
            assert await bucket.counter("n").get() == 100
            await bucket.map("m").update({"a": 1, "b": [2]})
            assert await bucket.map("m").all() == {"a": 1, "b": [2]}
            assert await bucket.set("s").add("x", "y") == 2
            assert await bucket.set("s").contains("x")
            await bucket.sorted_set("z").put("x", 1.5)
            assert await bucket.sorted_set("z").all() == {"x": 1.5}
            assert list(await bucket.sorted_set("z").items()) == [("x", 1.5)]
            await bucket.expire("z", 100)
            assert 0 < (await bucket.ttl("z") or 0) <= 100
            with pytest.raises(CallerError, match=r"a map; read it with bucket\.map\("):
                await bucket.set("m").add("x")

    asyncio.run(story())


class Http:
    """Sends HTTP requests to one node."""

    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=EVENT_TIMEOUT_S)

    def __call__(self, method: str, path: str, body: str = "", kind: str = "text/plain") -> tuple[int, str]:
        self._connection.request(method, f"/v1/buckets/{path}", body.encode(), {"Content-Type": kind})
        response = self._connection.getresponse()
        return response.status, response.read().decode()


def test_single_elements_of_a_collection_can_be_read_and_written_over_http(
    shared_cluster: Cluster, db: quorate.Client
) -> None:
    ask = Http(shared_cluster.members[2].http_address)
    elements = "http/keys/cart/cells"
    assert ask("GET", f"{elements}/milk")[0] == 404
    assert ask("PUT", f"{elements}/milk", "2") == (204, "")
    assert ask("POST", f"{elements}/milk", "3") == (200, "5")
    assert ask("GET", f"{elements}/milk") == (200, "5")
    assert ask("GET", "http/keys/cart") == (200, '{"milk":"5"}')
    assert db.bucket("http").map("cart").all() == {"milk": 5}
    assert ask("PUT", f"{elements}/milk?type=set")[0] == 409
    assert ask("DELETE", f"{elements}/milk") == (204, "")
    assert ask("GET", "http/keys/cart")[0] == 404
    assert ask("PUT", "http/keys/tags/cells/new%2Fred?type=set") == (204, "")
    assert db.bucket("http").set("tags").all() == {"new/red"}
    assert ask("PUT", "http/keys/board/cells/al?type=sorted-set", "1.5") == (204, "")
    assert ask("POST", "http/keys/board/cells/al?type=sorted-set", "2") == (200, "3.5")
    assert ask("POST", "http/keys/visits", "10") == (200, "10")
    assert ask("POST", "http/keys/visits", "ten")[0] == 400
    assert ask("GET", "http/keys/visits") == (200, "10")
    assert ask("GET", "http/keys/visits/cells/x")[0] == 409


def expiries_s(db: quorate.Client, bucket: str, key: str) -> list[float]:
    """Return when the value of the put expires on each replica. Elements that were added to it have their own TTL."""
    replicas = db.where(bucket, key)["replicas"]
    return [sibling["expiry_ms"] / 1000 for replica in replicas for sibling in replica.get("siblings", [])]


def test_http_requests_for_an_element_check_the_keys_type_and_can_set_its_ttl(
    shared_cluster: Cluster, db: quorate.Client
) -> None:
    ask = Http(shared_cluster.members[1].http_address)
    bucket = db.bucket("http-lifetimes")
    keys = "http-lifetimes/keys"
    assert ask("PUT", f"{keys}/board/cells/al?type=sorted-set&ttl=100", "1.5") == (204, "")
    assert ask("GET", f"{keys}/board/cells/al?type=sorted-set") == (200, "1.5")
    status, problem = ask("GET", f"{keys}/board/cells/al?type=set")
    assert (status, json.loads(problem)["detail"][:42]) == (409, "the key holds a sorted set, not a set; use")
    assert ask("POST", f"{keys}/board/cells/al?type=sorted-set", "1") == (200, "2.5")
    assert 0 < (bucket.ttl("board") or 0) <= 100, "without ttl, the lifetime stays"
    assert ask("POST", f"{keys}/board/cells/al?type=sorted-set&ttl=0", "1") == (200, "3.5")
    assert bucket.ttl("board") == 0
    bucket.put("number", 5, ttl=10)
    assert ask("POST", f"{keys}/number?ttl=100", "1") == (200, "6")
    assert sum(10 < expiry_s - time() <= 100 for expiry_s in expiries_s(db, "http-lifetimes", "number")) >= 2
    assert ask("POST", f"{keys}/number?ttl=0", "1") == (200, "7")
    assert expiries_s(db, "http-lifetimes", "number").count(0) >= 2
    assert bucket.ttl("number") == 0
    status, problem = ask("PUT", f"{keys}/number/cells/x", "1")
    assert (status, json.loads(problem)["detail"][:40]) == (409, "the key holds a plain value, not a hash;")


def test_the_client_reads_an_incremented_key_as_a_python_number(db: quorate.Client) -> None:
    bucket = db.bucket("counted")
    bucket.put("w", 5)
    bucket.counter("w").increment(2)
    assert bucket.get("w").value == 7
    assert bucket.update("w", lambda number: number + 1) == 8
    bucket.counter("new").increment(-0.5)
    assert bucket.get("new").value == -0.5


def test_collections_can_be_written_and_read_as_json_over_http(shared_cluster: Cluster, db: quorate.Client) -> None:
    ask = Http(shared_cluster.members[0].http_address)
    kind = "application/vnd.quorate.hash+json"
    db.bucket("http").set("profile").add("old")
    assert ask("PUT", "http/keys/profile", '{"name": "Alice", "age": 42}', kind) == (204, "")
    profile = db.bucket("http").map("profile")
    assert profile.all() == {"name": "Alice", "age": 42}
    found = db.bucket("http").get("profile")
    assert (found.value, found.siblings[0].content_type) == ({"name": "Alice", "age": "42"}, kind)
    status, problem = ask("PUT", "http/keys/profile", "[1]", kind)
    assert (status, json.loads(problem)["type"]) == (400, "urn:quorate:problem:bad-request")

    def types() -> list[str]:
        replicas = db.where("http", "profile")["replicas"]
        return [elements["type"] for replica in replicas for elements in replica.get("cells", [])[:1]]

    eventually("the third replica has the hash, too", lambda: types() == ["hash"] * 3)


def test_export_and_import_preserve_maps_sets_and_sorted_sets(
    shared_cluster: Cluster, db: quorate.Client, tmp_path: Path
) -> None:
    bucket, path = db.bucket("moved"), tmp_path / "moved.jsonl"
    bucket.map("map").update({"a": 1, "b": "text"})
    bucket.set("set").add("x", b"\xff")
    bucket.sorted_set("scores").update({"al": 1.5, "bo": -inf})
    assert shared_cluster.cli("export", "moved", str(path)).returncode == 0
    keys = list(bucket.keys())
    assert len(keys) == 3
    for key in keys:
        bucket.delete(key)
    assert not bucket.map("map").all()
    done = shared_cluster.cli("import", "moved", str(path))
    assert done.returncode == 0, done.stderr.decode()
    assert bucket.map("map").all() == {"a": 1, "b": "text"}
    assert bucket.set("set").all() == {"x", "\udcff"}
    assert bucket.sorted_set("scores").range() == {"bo": -inf, "al": 1.5}
    assert json.loads(shared_cluster.cli("get", "moved", "map").stdout) == {"a": "1", "b": "text"}
