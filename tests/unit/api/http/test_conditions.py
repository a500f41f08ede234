"""Writes with `If-Match` and `If-None-Match: *`."""

from __future__ import annotations

import pytest

from tests.unit.http_session import KEY, Session, run


def test_conditions_need_a_bucket_without_conflicts() -> None:
    async def story(http: Session) -> None:
        context = (await http.put()).headers["Quorate-Context"]
        writes = len(http.store.requests)
        for headers in ({"If-None-Match": "*"}, {"If-Match": "*"}, {"If-Match": f'"{context}"'}):
            for method in ("PUT", "DELETE"):
                reply = await http.ask(method, KEY, b"eggs" if method == "PUT" else None, headers)
                assert (reply.status, reply.json()["outcome"]) == (400, "not done")
                assert "quorate bucket set carts conflicts=none" in reply.json()["detail"]
        for path in (f"{KEY}/cells/milk", KEY):
            reply = await http.ask("PUT" if "cells" in path else "POST", path, b"1", {"If-None-Match": "*"})
            assert reply.json()["type"] == "urn:quorate:problem:no-compare-and-set"
        assert len(http.store.requests) == writes

    run(story)


def test_writes_with_a_condition() -> None:
    async def story(http: Session) -> None:
        http.store.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        first = await http.put(If_None_Match="*")
        assert first.status == 204
        got = await http.get()
        assert first.headers["ETag"] == got.headers["ETag"] == f'"{got.headers["Quorate-Context"]}"'
        assert (await http.get(If_None_Match=first.headers["ETag"])).status == 304
        second = await http.put(body=b"eggs", If_Match=first.headers["ETag"])
        assert second.status == 204
        for refused in (
            await http.put(body=b"tea", If_Match=first.headers["ETag"]),
            await http.put(body=b"tea", If_None_Match="*"),
            await http.put(body=b"tea", Quorate_Context=first.headers["Quorate-Context"]),
            await http.ask("DELETE", KEY, headers={"If-Match": first.headers["ETag"]}),
        ):
            assert refused.status == 412
            problem = refused.json()
            assert (problem["type"], problem["outcome"]) == ("urn:quorate:problem:condition-not-met", "not done")
            assert f'"{problem["context"]}"' == second.headers["ETag"]
            assert [sibling["value"] for sibling in problem["siblings"]] == ["eggs"]
        assert (await http.ask("DELETE", KEY, headers={"If-Match": second.headers["ETag"]})).status == 204
        gone = await http.put(If_Match="*")
        assert (gone.status, "siblings" in gone.json()) == (412, False)
        assert (await http.put(If_None_Match="*")).status == 204

    run(story)


@pytest.mark.parametrize(
    "headers",
    [
        {"If-Match": "x"},
        {"If-Match": 'W/"x"'},
        {"If-Match": '"x", "y"'},
        {"If-None-Match": '"x"'},
        {"If-None-Match": "*", "If-Match": "*"},
        {"If-None-Match": "*", "Quorate-Context": ""},
        {"If-Unmodified-Since": "Tue, 14 Nov 2023 22:13:20 GMT"},
    ],
)
def test_conditions_that_make_no_sense_are_refused(headers: dict[str, str]) -> None:
    async def story(http: Session) -> None:
        http.store.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        assert (await http.ask("PUT", KEY, b"milk", headers)).status == 400
        assert http.store.requests == []

    run(story)
