"""Writes with `If-Match` and `If-None-Match: *`."""

import re

import pytest

from tests.support.protocols.http_session import KEY, Session, run


def test_only_a_put_or_delete_of_a_key_takes_a_condition() -> None:
    async def story(http: Session) -> None:
        for path in (f"{KEY}/cells/milk", KEY):
            reply = await http.ask("PUT" if "cells" in path else "POST", path, b"1", {"If-None-Match": "*"})
            assert reply.json()["type"] == "urn:quorate:problem:no-compare-and-set"
        assert not http.store.requests

    run(story)


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_always_writable_bucket_accepts_the_tags_of_reads_and_of_conditional_writes(conflicts: str) -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": conflicts}, lambda _: None)
        assert (await http.put(If_Match="*")).status == 412
        written = (await http.put(If_None_Match="*")).headers["ETag"]
        read = (await http.get()).headers["ETag"]
        assert (await http.put(body=b"eggs", If_Match=read)).status == 204
        for headers in ({"If-Match": read}, {"If-Match": written}, {"If-None-Match": "*"}):
            for method in ("PUT", "DELETE"):
                refused = await http.ask(method, KEY, b"tea" if method == "PUT" else None, headers)
                assert (refused.status, [one["value"] for one in refused.json()["siblings"]]) == (412, ["eggs"])
        written = (await http.put(body=b"tea", If_Match="*")).headers["ETag"]
        assert (await http.ask("DELETE", KEY, headers={"If-Match": written})).status == 204
        assert (await http.get()).status == 404

    run(story)


def test_conditional_writes_apply_only_if_the_condition_holds() -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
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
        {"If-None-Match": "x"},
        {"If-Match": '"x" "y"'},
        {"If-None-Match": "*", "Quorate-Context": ""},
        {"Content-Range": "bytes 2-5/10"},
    ],
)
def test_invalid_conditions_are_refused(headers: dict[str, str]) -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        assert (await http.ask("PUT", KEY, b"milk", headers)).status == 400
        assert http.store.requests == []

    run(story)


PAST, FUTURE = "Thu, 01 Jan 1970 00:00:00 GMT", "Sat, 01 Jan 2150 00:00:00 GMT"


@pytest.mark.parametrize(
    ("headers", "read", "write"),
    [
        ({"If-Match": '"x", OLD, NOW'}, 200, 204),
        ({"If-Match": 'OLD, "x"'}, 412, 412),
        ({"If-Match": "OTHER"}, 412, 412),
        ({"If-Match": "W/NOW"}, 412, 412),
        ({"If-None-Match": "OLD"}, 200, 204),
        ({"If-None-Match": "OLD, W/NOW"}, 304, 412),
        ({"If-Match": "*", "If-None-Match": "OLD"}, 200, 204),
        ({"If-Match": "*", "If-None-Match": "*"}, 304, 412),
        ({"If-Match": "NOW", "If-Unmodified-Since": PAST}, 200, 204),
        ({"If-Unmodified-Since": PAST}, 412, 412),
        ({"If-Unmodified-Since": FUTURE}, 200, 204),
        ({"If-Unmodified-Since": "yesterday", "If-Modified-Since": FUTURE}, 200, 204),
    ],
)
def test_conditions_follow_rfc_9110(headers: dict[str, str], read: int, write: int) -> None:
    async def story(http: Session) -> None:
        http.store.admin.set_bucket(b"carts", {"conflicts": "none"}, lambda _: None)
        other = (await http.ask("PUT", KEY + "2", b"tea")).headers["ETag"]
        old, now = [(await http.put(body=b"milk")).headers["ETag"] for _ in range(2)]
        tags = {"OLD": old, "NOW": now, "OTHER": other}
        sent = {name: re.sub("|".join(tags), lambda word: tags[word[0]], value) for name, value in headers.items()}
        assert (await http.ask("GET", KEY, headers=sent)).status == read
        assert (await http.ask("PUT", KEY, b"eggs", sent)).status == write
        assert (await http.get()).body == (b"eggs" if write == 204 else b"milk")

    run(story)


def test_a_get_serves_a_single_byte_range() -> None:
    async def story(http: Session) -> None:
        await http.put(body=b"0123456789")
        tag = (await http.get()).headers["ETag"]
        for wanted, body, named in (("2-3", b"23", "2-3"), ("8-", b"89", "8-9"), ("-3", b"789", "7-9")):
            reply = await http.get(Range=f"bytes={wanted}", If_Range=tag)
            assert (reply.status, reply.body, reply.headers["Content-Range"]) == (206, body, f"bytes {named}/10")
        for ignored in ({"Range": "bytes=0-1,4-5"}, {"Range": "bytes=3-2"}, {"Range": "bytes=0-1", "If-Range": '"x"'}):
            assert (await http.ask("GET", KEY, headers=ignored)).body == b"0123456789"
        beyond = await http.get(Range="bytes=10-")
        assert (beyond.status, beyond.headers["Content-Range"]) == (416, "bytes */10")

    run(story)


def test_writes_that_do_not_support_conditions_refuse_a_conditional_request() -> None:
    async def story(http: Session) -> None:
        headers = {"If-Match": '"x"', "Content-Type": "application/json"}
        assert (await http.ask("PUT", "/v1/buckets/carts", b'{"ttl": 5}', headers)).status == 400
        assert (await http.ask("GET", KEY, headers={f"X{number}": "1" for number in range(70)})).status == 431

    run(story)


def test_an_element_read_does_not_ignore_conditional_headers() -> None:
    async def story(http: Session) -> None:
        element = f"{KEY}/cells/milk"
        assert (await http.get(element, If_Match='"a"')).status == 404
        await http.put(element)
        for name, statuses in (("If_Match", [412, 200]), ("If_None_Match", [200, 304])):
            assert [(await http.get(element, **{name: tag})).status for tag in ('"a"', "*")] == statuses

    run(story)
