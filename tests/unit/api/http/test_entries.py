"""The calls behind the console's browser. tests/browser edits each type through them."""

from __future__ import annotations

from typing import Any

from tests.unit.http_session import Session, run

ENTRY = "/v1/buckets/carts/entry?key=.."


async def edit(http: Session, **fields: Any) -> int:
    return (await http.post(ENTRY, {"edit": fields})).status


def test_a_save_keeps_the_lifetime_and_never_revives_or_overwrites_unseen() -> None:
    async def story(http: Session) -> None:
        assert await edit(http, action="save", value="milk") == 204
        assert await edit(http, action="save", value="again") == 412
        assert await edit(http, action="expire", ttl=60) == 204
        seen = (await http.get(ENTRY)).json()["context"]
        assert await edit(http, action="save", value="eggs", content_type="text/plain", context=seen) == 204
        [listed] = (await http.get("/v1/buckets/carts/entries")).json()["entries"]
        assert (listed["key"], listed["preview"], listed["ttl_ms"], listed["siblings"]) == ("..", "eggs", 60_000, 1)
        assert await edit(http, action="delete") == 204
        assert await edit(http, action="save", value="tea", context=seen) == 412

    run(story)


def test_members_come_page_by_page() -> None:
    async def story(http: Session) -> None:
        for name in ("", "b", "c"):
            assert await edit(http, action="set", type="sorted-set", name=name, value="1.5") == 204
        assert await edit(http, action="set", type="sorted-set", name="d", value="many") == 400
        assert await edit(http, action="set", type="hash", name="d") == 409
        first = (await http.get(f"{ENTRY}&limit=1")).json()
        assert (first["count"], first["members"], first["after"]) == (3, [{"name": "", "value": "1.5"}], "")
        rest = (await http.get(f"{ENTRY}&after=")).json()
        assert ([one["name"] for one in rest["members"]], rest["after"]) == (["b", "c"], None)

    run(story)
