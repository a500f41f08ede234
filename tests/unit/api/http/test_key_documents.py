"""The read and the put of a key as one document, at `…/keys/{key}/siblings`."""

import json
from functools import partial
from typing import Any

import pytest

from quorate.api.http import json_values
from quorate.api.http.direct import parse_head
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.limits import HTTP_PIECE_BYTES
from quorate.values.consensus import next_values
from quorate.values.requests import PutRequest
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_http import encode_request, exchange
from tests.support.protocols.http_session import KEY, VALUE_BYTES_MAX, Reply, Session, run

SIBLINGS = f"{KEY}/siblings"
JSON = "application/json"
KINDS = ["siblings", "lww", "none"]


class Shop(RedisCluster):
    """A cluster whose key `b:k` is read and written as a document."""

    def __init__(self, *properties: str, **options: Any) -> None:
        super().__init__(*properties, size=3, anti_entropy=False, **options)

    def ask(self, method: str, path: str, body: bytes = b"", *headers: str, node: int = 0) -> Reply:
        request = encode_request(method, f"keys/k{path}", body, *headers)
        return exchange(self, node or self.first, request, self.run_until)

    def read(self, node: int = 0) -> dict[str, Any]:
        reply = self.ask("GET", "/siblings", node=node)
        assert reply.status == 200, reply.body
        assert list(reply.json()) == ["context", "siblings", "expires"]
        return reply.json()

    def write(self, read: dict[str, Any], value: Any, *headers: str, query: str = "", node: int = 0) -> Reply:
        return self.send(read | {"siblings": [{"json": value}]}, *headers, query=query, node=node)

    def send(self, document: dict[str, Any], *headers: str, query: str = "", node: int = 0) -> Reply:
        return self.ask("PUT", f"/siblings{query}", json.dumps(document).encode(), *headers, node=node)

    def contents(self, node: int = 0) -> list[Any]:
        return [one["json"] for one in self.read(node)["siblings"]]

    def ttl(self) -> int:
        return self.call(self.first, "TTL b:k")


def test_small_requests_bypass_aiohttp() -> None:
    assert parse_head(encode_request("GET", "keys/k/siblings", b"")) is not None


def test_no_value_one_and_several_have_one_shape() -> None:
    shop = Shop()
    absent = shop.read()
    assert (absent["siblings"], absent["expires"]) == ([], None)
    assert shop.write(absent, ["milk"]).status == 204
    assert shop.contents() == [["milk"]]
    shop.write(absent, ["eggs"], node=shop.second)
    both = shop.read()
    assert shop.contents() == [["milk"], ["eggs"]]
    assert shop.send(both).status == 400
    shop.write(both, ["eggs", "milk"])
    assert shop.ask("GET", "").json() == ["eggs", "milk"]


@pytest.mark.parametrize("by_header", [False, True])
def test_a_delete_removes_only_what_was_read(by_header: bool) -> None:
    shop = Shop("ttl=100")
    shop.write({}, "read")
    read = shop.read()
    shop.write({}, "unseen", node=shop.second)
    if by_header:
        assert shop.ask("DELETE", "", b"", f"Quorate-Context: {read['context']}").status == 204
    else:
        assert shop.send(read | {"siblings": []}).status == 204
    assert shop.contents() == ["unseen"]
    shop.send(shop.read() | {"siblings": []})
    assert shop.contents() == []


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_put_without_a_context_replaces_nothing(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}")
    assert shop.write({}, "first").status == 204
    replies = [shop.write({}, "second"), shop.send({"siblings": []})]
    assert [reply.status for reply in replies] == [204 if conflicts == "siblings" else 412] * 2
    assert shop.contents() == (["first", "second"] if conflicts == "siblings" else ["first"])


@pytest.mark.parametrize(("conflicts", "status", "left"), [("lww", 204, 3), ("none", 412, 2)])
def test_an_outdated_context_follows_the_rule_of_its_bucket(conflicts: str, status: int, left: int) -> None:
    shop = Shop(f"conflicts={conflicts}")
    shop.write(shop.read(), 1)
    read = shop.read()
    assert [shop.write(read, value).status for value in (2, 3)] == [204, status]
    assert shop.contents() == [left]


def test_a_lone_host_that_cannot_read_still_takes_a_put() -> None:
    shop = Shop("when_alone=accept")
    shop.part(shop.first)
    shop.world.run(10_000)
    shop.write(shop.read(shop.second), "majority", query="?ttl=600", node=shop.second)
    assert shop.ask("GET", "/siblings").status == 503
    assert "Quorate-Alone" in shop.write({}, "alone", query="?ttl=500").headers
    assert "Quorate-Alone" in shop.ask("GET", "/siblings").headers
    shop.heal()
    shop.world.run(5_000)
    assert sorted(shop.contents()) == ["alone", "majority"]
    shop.write(shop.read(), "merged")
    assert 500 < shop.ttl() < 600


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_put_keeps_the_expiry_that_was_read_unless_it_names_a_ttl(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}")
    shop.write(shop.read(), 0, query="?ttl=100")
    shop.world.run(2_000)
    read = shop.read()
    shop.write(read, 1)
    shop.write({"context": shop.read()["context"]}, 2)
    assert (shop.contents(), shop.read()["expires"]) == ([2], read["expires"])
    assert shop.write(shop.read() | {"expires": read["expires"].replace("Z", "000+00:00")}, 3).status == 204
    shop.write(shop.read(), 4, query="?ttl=10")
    assert shop.ttl() == 10
    shop.write(shop.read(), 5, query="?ttl=0")
    assert (shop.contents(), shop.ttl()) == ([5], -1)


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_put_that_changes_expires_is_refused(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}")
    for commands in ("GET b:k", "SET b:k 1", "EXPIRE b:k 100", "PERSIST b:k", "DEL b:k", "INCR b:k"):
        shop.call(shop.first, commands)
        read = shop.read()
        assert shop.write(read | {"expires": "2100-01-01T00:00:00Z"}, 2).status == 400, commands
        assert shop.read()["siblings"] == read["siblings"]


def test_the_null_of_an_earlier_read_removes_no_ttl() -> None:
    shop = Shop()
    document = shop.read()
    document["context"] = shop.write(document, 1, query="?ttl=100").headers["Quorate-Context"]
    assert shop.write(document, 2).status == 400
    assert shop.ttl() == 100


def test_an_unchanged_expiry_does_not_undo_an_expire_since_the_read() -> None:
    shop = Shop()
    shop.write({}, 0, query="?ttl=100")
    read = shop.read()
    shop.call(shop.first, "EXPIRE b:k 900")
    shop.write(read, 1)
    assert shop.ttl() == 900


@pytest.mark.parametrize("conflicts", KINDS)
def test_the_ttl_of_a_bucket_starts_again_with_each_put(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}", "ttl=100")
    shop.write(shop.read(), 0)
    read = shop.read()
    assert read["expires"] is not None
    for value in (1, 2):
        shop.world.run(2_000)
        read["context"] = shop.write(read, value).headers["Quorate-Context"]
        assert (shop.contents(), shop.ttl()) == ([value], 100)
    assert shop.read()["context"] == shop.ask("GET", "").headers["Quorate-Context"]


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_put_drops_a_ttl_that_its_bucket_no_longer_has(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}", "ttl=100")
    shop.write(shop.read(), 0)
    shop.call(shop.first, "KV.BUCKET b ttl=0")
    read = shop.read()
    assert read["expires"] is not None
    assert shop.write(read, 1).status == 204
    assert shop.ttl() == -1


@pytest.mark.sources
def test_a_leader_of_the_last_release_drops_no_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    # Such a leader neither keeps a TTL nor puts it into a context.
    monkeypatch.setattr(next_values, "_own_expiry_ms", lambda record, now_ms: -1)
    shop = Shop("conflicts=none", level=LEVEL_0_18 - 1)
    shop.write({}, 0, query="?ttl=100")
    got = shop.ask("GET", "/siblings")
    assert shop.write({"context": got.headers["ETag"].strip('"')}, 1).status == 204
    assert shop.read()["expires"] == got.json()["expires"]


def test_an_expiry_beyond_the_year_9999_is_kept() -> None:
    shop = Shop()
    shop.call(shop.first, "SET b:k v; PEXPIREAT b:k 999999999999999")
    assert shop.send(shop.read()).status == 204


@pytest.mark.parametrize("conflicts", KINDS)
def test_conditions_and_operation_ids_apply(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}")
    absent = shop.read()
    assert [shop.write(absent, value, "If-None-Match: *").status for value in (1, 2)] == [204, 412]
    got = shop.ask("GET", "/siblings")
    unchanged = f"If-Match: {got.headers['ETag']}"
    assert [shop.write(got.json(), value, unchanged).status for value in (3, 4)] == [204, 412]
    assert shop.write(got.json(), 5, "If-Match: *").status == 400
    read = shop.read()
    assert shop.write(read, 6, "Quorate-Operation: a").status == 204
    assert shop.write(read, 6, "Quorate-Operation: a", "Quorate-Retry-Age: 9", node=shop.second).status == 204
    assert shop.contents() == [6]


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_collection_is_replaced_only_if_it_is_unchanged(conflicts: str) -> None:
    shop = Shop(f"conflicts={conflicts}")
    shop.call(shop.first, "HSET b:k milk 1; EXPIRE b:k 100")
    read = shop.read()
    assert shop.write(read, {"milk": "2"}).status == 409
    read["siblings"][0]["json"]["eggs"] = "6"
    assert [shop.send(read).status for _ in range(2)] == [204, 412]
    assert shop.send({"siblings": read["siblings"]}).status == 412
    assert shop.call(shop.first, "HINCRBY b:k eggs 1") == 7
    assert shop.read()["expires"] == read["expires"]


def test_a_put_of_a_counter_keeps_the_increments_since_its_read() -> None:
    shop = Shop()
    shop.call(shop.first, "INCRBY b:k 5")
    read = shop.read()
    assert read["siblings"][0]["json"] == 5
    shop.call(shop.second, "INCR b:k")
    shop.write(read, 100)
    assert shop.call(shop.first, "GET b:k") == b"101"


@pytest.mark.parametrize("size", [1, 5_000])
def test_a_value_that_only_claims_to_be_json_comes_as_text(size: int) -> None:
    shop = Shop()
    shop.write({}, "x" * size)
    assert shop.contents() == ["x" * size]
    forged = f'1,"x":"{"x" * size}"'
    SmallCluster.call(shop, partial(shop.nodes[shop.first].put, PutRequest(b"b", b"k", forged.encode(), JSON)))
    (sibling,) = shop.read()["siblings"]
    assert (sibling["text"], sibling["content_type"]) == (forged, JSON)


def test_values_are_not_changed_by_a_put_or_a_read() -> None:
    values = [b"null", b"1e999", b"1.10", b"9" * 400, b'{"a":1, "a":2}', b"[" * 5_000 + b"]" * 5_000]
    values += [b'["\\ud83d", "\\\\u", "\\u00e9\xc3\xa9"]', b'"%b"' % (b"x" * 2 * HTTP_PIECE_BYTES)]

    async def story(http: Session) -> None:
        for value in values:
            assert (await http.put(SIBLINGS, b'{"siblings":[{"json":%b}]}' % value, Content_Type=JSON)).status == 204
            assert http.store.requests[-1].value == value
        body = (await http.get(SIBLINGS)).body
        assert [value for value in values if b'{"json":%b,' % value not in body] == []
        assert len(json.loads(body)["siblings"]) == len(values)

    run(story)


@pytest.mark.parametrize(
    ("value", "kind", "field"),
    [
        (b"[1]", "application/ld+json; charset=utf-8", "json"),
        (b"[1]", "application/octet-stream", "text"),
        (b"", "text/plain", "text"),
        (b'"' * VALUE_BYTES_MAX, "text/plain", "text"),
        (b"\xff", "image/png", "base64"),
        (b"\0" * VALUE_BYTES_MAX, "application/octet-stream", "base64"),
        (b"\xef\xbb\xbf[1]", JSON, "text"),
        ("[1]".encode("utf-16"), JSON, "base64"),
    ],
    ids=range(8),
)
def test_the_document_of_a_read_can_be_put_back(value: bytes, kind: str, field: str) -> None:
    async def story(http: Session) -> None:
        await http.put(body=value, Content_Type=kind)
        got = await http.get(SIBLINGS)
        assert list(got.json()["siblings"][0]) == [field, "content_type", "last_modified"]
        assert (await http.put(SIBLINGS, got.body, Content_Type=JSON)).status == 204
        again = await http.get()
        assert (again.status, again.body, again.headers["Content-Type"]) == (200, value, kind)

    run(story)


def test_a_large_value_is_parsed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    shop, parsed = Shop(), []
    monkeypatch.setattr(json_values, "is_utf8_json", lambda value: parsed.append(value) is None)
    shop.write({}, "y" * 6_000)
    assert shop.contents() == shop.contents()
    assert len(parsed) == 1


def test_a_faulty_document_writes_nothing() -> None:
    one = {"siblings": [{"json": 1}]}
    faulty: list[Any] = [{}, [], {"siblings": None}, one | {"contxt": ""}, one | {"context": "x.1"}]
    faulty += [one | {"expires": text} for text in (5, "", "2030-01-01T00:00:00", "0001-01-01T00:00:00Z")]
    faulty += [one | {"expires": "9000-01-01T00:00:00Z"}]
    siblings = [{}, {"value": 1}, {"json": 1, "text": ""}, {"base64": "?"}, {"text": "{", "content_type": JSON}]
    faulty += [
        {"siblings": [sibling]} for sibling in (*siblings, {"text": "\ud83d"}, {"json": 1, "content_type": "\n"})
    ]

    async def story(http: Session) -> None:
        for body in (*[json.dumps(document).encode() for document in faulty], b'{"siblings":[{"json":"\xff"}]}'):
            assert (await http.put(SIBLINGS, body, Content_Type=JSON)).status == 400, body
        assert (await http.put(SIBLINGS, json.dumps(one), Content_Type=JSON, Quorate_Context="")).status == 400
        too_large = {"siblings": [{"text": "x" * (VALUE_BYTES_MAX + 1)}]}
        assert (await http.put(SIBLINGS, json.dumps(too_large), Content_Type=JSON)).status == 413
        assert http.store.requests == []

    run(story)
