"""The HTTP calls that the console's key browser makes. tests/browser edits each type through them."""

from typing import Any

import pytest

from quorate.data.entries import browsing
from tests.support.protocols.http_session import Session, run
from tests.support.protocols.user_examples import SHOP_USER, basic_auth_header

ENTRY_PATH = "/v1/buckets/carts/entry?key=.."


async def post_edit(http: Session, **fields: Any) -> int:
    return (await http.post(ENTRY_PATH, {"edit": fields})).status


def test_a_console_save_keeps_the_ttl_and_never_revives_or_overwrites_an_unseen_value() -> None:
    async def story(http: Session) -> None:
        assert await post_edit(http, action="save", value="milk") == 204
        assert await post_edit(http, action="save", value="again") == 412
        assert await post_edit(http, action="expire", ttl=60) == 204
        seen = (await http.get(ENTRY_PATH)).json()["context"]
        assert await post_edit(http, action="save", value="eggs", content_type="text/plain", context=seen) == 204
        [listed] = (await http.get("/v1/buckets/carts/entries")).json()["entries"]
        assert (listed["key"], listed["preview"], listed["ttl_ms"], listed["siblings"]) == ("..", "eggs", 60_000, 1)
        assert await post_edit(http, action="delete") == 204
        assert await post_edit(http, action="save", value="tea", context=seen) == 412

    run(story)


def test_collection_members_are_listed_page_by_page() -> None:
    async def story(http: Session) -> None:
        for name in ("", "b", "c"):
            assert await post_edit(http, action="set", type="hash", name=name, value="1.5") == 204
        assert await post_edit(http, action="set", type="sorted-set", name="d", value="many") == 400
        assert await post_edit(http, action="set", type="sorted-set", name="d", value="1") == 409
        first = (await http.get(f"{ENTRY_PATH}&limit=1")).json()
        assert (first["count"], first["members"], first["after"]) == (3, [{"name": "", "value": "1.5"}], "")
        rest = (await http.get(f"{ENTRY_PATH}&after=")).json()
        assert ([one["name"] for one in rest["members"]], rest["after"]) == (["b", "c"], None)

    run(story)


async def fetch_all_pages(http: Session, path: str, items: str, cursor: str, **headers: str) -> list[Any]:
    found, more = [], ""
    while True:
        page = (await http.get(path + more, **headers)).json()
        found += page[items]
        if page[cursor] is None:
            return found
        more = f"&{cursor}={page[cursor]}"


@pytest.mark.parametrize("kind", ["hash", "set", "sorted-set", "list", "stream"])
def test_members_are_ordered_and_searched_across_pages(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(browsing, "_SEARCHED_ROWS_MAX", 3)
    words = ["tea", "Milk", "eggs", "oat-milk", "milky", "jam", "rye", "oil", "salt", "milk-2"]
    has_order = kind not in ("hash", "set")

    async def story(http: Session) -> None:
        async def listed(query: str) -> list[str]:
            rows = await fetch_all_pages(http, f"{ENTRY_PATH}&limit=2{query}", "members", "after")
            return [{"list": row["value"], "stream": (row["value"] or " ")[-1]}.get(kind, row["name"]) for row in rows]

        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        for at, word in enumerate(words):
            values = ["item", word] if kind == "stream" else [word]
            change = {"values": values} if kind in ("list", "stream") else {"name": word, "value": str(5 * at - 7)}
            assert await post_edit(http, action="append" if "values" in change else "set", type=kind, **change) == 204
        ordered = words if has_order else sorted(words)
        matching = [word for word in ordered if "milk" in word.lower()]
        assert await listed("") == ordered
        assert await listed("&contains=mILk") == matching
        assert await listed("&contains=none") == []
        assert await listed("&reverse=true") == ordered[:: -1 if has_order else 1]
        assert await listed("&reverse=true&contains=milk") == matching[:: -1 if has_order else 1]

    run(story)


def test_keys_are_found_by_pattern_and_by_redis_name_within_the_users_rights() -> None:
    async def story(http: Session) -> None:
        async def found(path: str, **headers: str) -> list[str]:
            headers = headers or {"Authorization": "Bearer sesame"}
            return sorted(
                one["redis_name"] for one in await fetch_all_pages(http, path, "entries", "cursor", **headers)
            )

        http.server.logins.renew({"shop": SHOP_USER})
        for bucket, key in (("carts", "alice"), ("carts", "bob"), ("payroll", "alice"), ("default", ":1:alice")):
            await http.put(f"/v1/buckets/{bucket}/keys/{key}", Authorization="Bearer sesame")
        assert await found("/v1/buckets/carts/entries?limit=1&match=*l%3Fce") == ["carts:alice"]
        assert await found("/v1/entries?limit=1&match=*alice") == [":1:alice", "carts:alice", "payroll:alice"]
        assert await found("/v1/entries?match=:1:*") == [":1:alice"]
        assert await found("/v1/entries?match=*alice", Authorization=basic_auth_header("shop")) == ["carts:alice"]
        assert (await http.get("/v1/entries?match=payroll:*", Authorization=basic_auth_header("shop"))).status == 403
        assert (await http.get("/v1/entries?cursor=nonsense.x", Authorization="Bearer sesame")).status in (200, 400)
        shown = [
            (await http.get(f"/v1/buckets/{name}", Authorization=basic_auth_header("shop"))).json()
            for name in ("carts", "catalog")
        ]
        assert [one.get("may_write") for one in shown] == [None, False]

    run(story, password="sesame")


def test_a_value_without_a_content_type_is_shown_without_one() -> None:
    async def story(http: Session) -> None:
        await post_edit(http, action="save", value="milk")
        assert (await http.get(ENTRY_PATH)).json()["siblings"][0]["content_type"] == ""

    run(story)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_save_never_replaces_a_newer_value(conflicts: str) -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": conflicts}, lambda _: None)
        await post_edit(http, action="save", value="milk")
        seen = (await http.get(ENTRY_PATH)).json()["context"]
        assert await post_edit(http, action="save", value="eggs", context=seen) == 204
        assert await post_edit(http, action="save", value="tea", context=seen) == 412

    run(story)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_save_of_a_counter_is_refused_after_an_increment(conflicts: str) -> None:
    async def story(http: Session) -> None:
        async def increment() -> None:
            assert (await http.post("/v1/buckets/carts/keys/%2E%2E", 1)).status == 200

        http.store.admin.set_bucket(b"carts", {"conflicts": conflicts}, lambda _: None)
        await increment()
        seen = (await http.get(ENTRY_PATH)).json()["context"]
        await increment()
        assert await post_edit(http, action="save", value="100", context=seen) == 412
        entry = (await http.get(ENTRY_PATH)).json()
        assert [one["value"] for one in entry["siblings"]] == ["2"]
        assert await post_edit(http, action="save", value="100", context=entry["context"]) == 204
        await increment()
        assert [one["value"] for one in (await http.get(ENTRY_PATH)).json()["siblings"]] == ["101"]

    run(story)


def test_a_repeated_removal_spares_an_equal_element() -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        await post_edit(http, action="append", type="list", values=["a", "a"])
        first = (await http.get(ENTRY_PATH)).json()["members"][0]
        removal = {"action": "element", "index": 0, "id": first["id"], "seen": "a", "value": None}
        assert [await post_edit(http, **removal) for _ in range(2)] == [204, 412]

    run(story)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("kind", ["hash", "sorted-set"])
def test_a_console_edit_of_a_member_fails_if_the_member_has_changed_since_it_was_read(
    conflicts: str, kind: str
) -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": conflicts}, lambda _: None)
        member = {"action": "set", "type": kind, "name": "milk"}
        assert [await post_edit(http, **member, value="1", exists=False) for _ in range(2)] == [204, 412]
        assert [await post_edit(http, **member, value=value, seen="1") for value in "23"] == [204, 412]
        assert (await http.get(ENTRY_PATH)).json()["members"] == [{"name": "milk", "value": "2"}]

    run(story)


def test_an_edit_does_not_bring_back_an_expired_collection() -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        field = {"action": "set", "type": "hash", "name": "milk", "value": "1"}
        assert (await http.put("/v1/buckets/carts/keys/%2E%2E/cells/milk?ttl=1", b"1")).status == 204
        http.clock.wall += 2_000
        assert await post_edit(http, **field, seen="1") == 412
        assert await post_edit(http, **field, exists=True) == 412
        assert await post_edit(http, action="append", type="list", values=["a"], exists=True) == 412
        assert (await http.get(ENTRY_PATH)).json()["type"] == "none"

    run(story)


def test_the_slow_log_includes_key_requests_but_not_blocking_ones() -> None:
    async def story(http: Session) -> None:
        log = http.server.command_log
        log.slow_ms = 0.0
        for rest in ("keys/changes", "entry?key=a", "entries", "changes?limit=0", "indexes/age?limit=0"):
            await http.get(f"/v1/buckets/carts/{rest}")
        logged = [entry.arguments[2].removeprefix(b"/v1/buckets/carts/") for entry in reversed(log.entries)]
        assert logged == [b"keys/changes", b"entry?key=a", b"indexes/age?limit=0"]

    run(story)
