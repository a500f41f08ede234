"""Secondary indexes and change feeds on real nodes: from Python, HTTP and the command line, and through a backup."""

import asyncio
import json
from collections.abc import Generator
from contextlib import closing
from datetime import date
from http.client import HTTPConnection
from pathlib import Path
from threading import Timer
from typing import Any
from unittest.mock import Mock
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import quorate
from quorate import aio
from quorate.cli.connections.link import Link
from quorate.client import asynchronous_indexes
from tests.support.processes.cluster import Cluster, MakeCluster
from tests.support.processes.patience import retry_until_answered, retry_until_success
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def run_cli_for_lines(cluster: Cluster, *arguments: object) -> list[str]:
    return retry_until_success(cluster, *map(str, arguments)).stdout.decode().splitlines()


def send_http_request(cluster: Cluster, path: str, method: str = "GET", body: object = None, **headers: str) -> Any:
    url = f"http://{cluster.members[0].http_address}/v1/buckets/users/{path}"
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, {"Content-Type": "application/json", **headers}, method=method)
    return retry_until_answered(lambda: build_opener(ProxyHandler({})).open(request, timeout=60))


def stream_feed_events(cluster: Cluster) -> Generator[dict[str, Any]]:
    """Yield each change from now on, and an empty dict for each cursor in the event stream."""
    with send_http_request(cluster, "changes?cursor=now", Accept="text/event-stream") as stream:
        for line in stream:
            if line.startswith((b"id: ", b"data: {")):
                yield json.loads(line[5:]) if line.startswith(b"data") else {}


def are_indexes_ready(cluster: Cluster) -> bool:
    with Link(cluster.address()) as link:
        found = link.document("KV.INDEX", "LIST", "users")
    return not found["missing"] and {found["feed"], *[index["state"] for index in found["indexes"]]} == {"ready"}


def check_partial_results(cluster, users):
    index, changes = users.index("age"), users.changes(partial=True)
    assert [key for key, _ in index.query(partial=True)] == ["grace", "alan"] and index.incomplete
    assert {change.key for change in changes} == {"ada", "alan", "grace"} and changes.incomplete
    for path in ("indexes/age?partial=true", "changes?partial=true"):
        assert json.load(send_http_request(cluster, path))["incomplete"]
    with send_http_request(cluster, "changes?partial=true", Accept="text/event-stream") as stream:
        assert next(line for line in stream if line.startswith(b"event: ")) == b"event: incomplete\n"
    for arguments in (("index", "query", "users", "age"), ("watch", "users", "--all", "--once")):
        done = retry_until_success(cluster, *arguments, "--partial")
        assert b"grace" in done.stdout and b"may be missing" in done.stderr


def test_indexes_and_feeds_work_in_every_interface(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3, patient=True)
    with quorate.connect(cluster.addresses, timeout_ms=30_000) as client:
        users = client.bucket("users")
        users.put("ada", {"age": 36, "address": {"city": "London"}})
        users.map("alan").put("age", 41)
        assert users.index("age").create(type="number")["state"] == "ready"
        users.feed()
        assert send_http_request(cluster, "indexes/city", "PUT", {"field": "address.city"}).status == 200
        run_cli_for_lines(cluster, "index", "create", "users", "city", "address.city")
        eventually("every node has the indexes and the feed", lambda: are_indexes_ready(cluster))
        changes = users.changes()
        assert {change.key for change in changes} == {"ada", "alan"}
        run_cli_for_lines(cluster, "backup", tmp_path / "backups")
        watch = "watch", "users", "--once", "--cursor-file", tmp_path / "cursor"
        run_cli_for_lines(cluster, *watch)

        cluster.node(3).kill()
        users.put("grace", {"age": 9, "address": {"city": "London"}})
        assert [key for key, _ in users.index("age").query(start=5, stop=40)] == ["grace", "ada"]
        assert [
            entry["key"] for entry in json.load(send_http_request(cluster, "indexes/city?value=London"))["entries"]
        ] == [
            "ada",
            "grace",
        ]
        assert run_cli_for_lines(cluster, "index", "query", "users", "age", "--reverse", "--limit", 2) == [
            "alan",
            "ada",
        ]
        assert "set grace" in run_cli_for_lines(cluster, *watch)
        assert {change.key: change.got.value for change in users.changes(changes.cursor)}["grace"]["age"] == 9
        with closing(stream_feed_events(cluster)) as stream:
            next(stream)
            users.delete("ada")
            assert next(change["event"] for change in stream if change.get("key") == "ada") == "del"

        cluster.node(2).kill()
        check_partial_results(cluster, users)

    other = make_cluster(1)
    run_cli_for_lines(other, "restore", tmp_path / "backups")
    run_cli_for_lines(
        other, "index", "create", "users", "age", "--type", "number"
    )  # The command waits for the backfill.
    assert run_cli_for_lines(other, "index", "query", "users", "age") == ["ada", "alan"]
    with Link(other.address()) as link:
        restored = link.document("KV.INDEX", "LIST", "users")
    assert [index["name"] for index in restored["indexes"]] == ["age", "city"]
    assert restored["feed"] != "off"


@pytest.mark.extended
def test_a_client_that_follows_an_idle_change_feed_uses_long_polls_rather_than_many_requests(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, reads = make_cluster(3, patient=True), Mock(wraps=asynchronous_indexes.changes_command)
    monkeypatch.setattr(asynchronous_indexes, "changes_command", reads)

    async def follow() -> str:
        async with aio.connect(cluster.addresses, timeout_ms=30_000) as client:
            return (await anext(aiter(client.bucket("users").changes("now", follow=True)))).key

    with quorate.connect(cluster.addresses, timeout_ms=30_000) as client:
        users = client.bucket("users")
        users.feed()
        eventually("every node has the feed", lambda: are_indexes_ready(cluster))
        for first_key in (lambda: next(iter(users.changes("now", follow=True))).key, lambda: asyncio.run(follow())):
            reads.reset_mock()
            writer = Timer(1.5, users.put, ("ada", 1))
            writer.start()
            assert first_key() == "ada"
            writer.join()
            assert reads.call_count <= 5


@pytest.mark.extended
def test_a_doubtful_numeric_range_is_refused_over_http_and_on_the_command_line(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1, patient=True)
    with quorate.connect(cluster.addresses, timeout_ms=30_000) as client:
        users = client.bucket("users")
        for name, age in {"ada": 9, "alan": 25}.items():
            users.map(name).put("age", age)
        users.index("age").create()
    with closing(HTTPConnection(cluster.members[0].http_address, timeout=30)) as connection:
        for options in ("from=5&to=30", "from=5", "limit=1"):
            connection.request("GET", f"/v1/buckets/users/indexes/age?{options}")
            refused = connection.getresponse()
            assert refused.status == 400 and b"--type number" in refused.read()
    meant = json.load(send_http_request(cluster, "indexes/age?from=5&text=true"))
    assert [entry["key"] for entry in meant["entries"]] == ["ada"]
    query = ("index", "query", "users", "age", "--from", "5")
    refused, meant = cluster.cli(*query), cluster.cli(*query, "--text")
    assert refused.returncode and b"--type number" in refused.stderr
    assert (meant.returncode, meant.stdout, meant.stderr) == (0, b"ada\n", b"")
    assert json.loads(cluster.cli("index", "list", "users", "--json").stdout)["indexes"][0]["entries"] == 2


def test_creating_an_index_that_finds_no_key_warns(shared_cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    with quorate.connect(shared_cluster.addresses, timeout_ms=30_000) as client:
        goods = client.bucket("goods")
        goods.index("name").create()
        goods.put("tea", {"name": "Tea", "tags": ["sale"], "maker": {"id": 1}})
        goods.index("name").create()
        goods.index("tags").create()
        assert [key for key, _ in goods.index("tags").query("sale")] == ["tea"]
        assert not caplog.messages
        goods.index("maker").create()
        assert len(caplog.messages) == 1
    assert b"warning" in shared_cluster.cli("index", "create", "goods", "nmae").stderr
    assert b"warning" not in shared_cluster.cli("index", "create", "goods", "name").stderr


def test_a_query_reports_an_index_that_was_created_before_its_unsuitable_data(
    shared_cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    with quorate.connect(shared_cluster.addresses, timeout_ms=30_000) as client:
        wares = client.bucket("wares")
        price, tags, coupon = (wares.index(name) for name in ("price", "tags", "coupon"))
        for index in (price, tags, coupon):
            index.create()
            assert not list(index.query())
        for cents in (9, 10):
            wares.put(str(cents), {"price": cents, "tags": [{"name": "tea"}]}, w=3)
        assert not list(coupon.query("free")) and len(list(price.query(start=""))) == 2
        assert not caplog.messages
        for _ in range(4):
            assert not list(tags.query("tea"))
        assert ["'tags'" in message for message in caplog.messages] == [True]
        with pytest.raises(quorate.CallerError, match='type="number"'):
            list(price.query(limit=1))
    cheapest = shared_cluster.cli("index", "query", "wares", "price", "--limit", "1")
    assert cheapest.returncode and not cheapest.stdout and b"--type number" in cheapest.stderr


def test_the_cursors_and_bounds_of_listings_work_or_are_refused_clearly(shared_cluster: Cluster) -> None:
    with quorate.connect(shared_cluster.addresses, timeout_ms=30_000) as client:
        diary = client.bucket("diary")
        diary.put_many({f"{{ann}}{day}": {"day": day} for day in range(6)}, w=3)
        for reverse in (False, True):
            page, cursor = diary.range_page("{ann}", limit=2, reverse=reverse, cursor=None)
            back, _ = diary.range_page("{ann}", reverse=not reverse, cursor=cursor)
            assert [key for key, _ in back] == [key for key, _ in reversed(page)]
        with pytest.raises(TypeError, match="str or bytes, not date"):
            diary.range_page("{ann}", date(2026, 1, 1))
        days = diary.index("day")
        days.create(type="number")
        assert len(days.page(cursor=None)[0]) == len(diary.keys_page(cursor=None)[0]) == 6
        with pytest.raises(quorate.CallerError, match="leave out"):
            days.page(stop=float("inf"))
