"""Editing keys of each type in the dashboard."""

import json
from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from tests.browser.browser import Page
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
    HOSTILE_MARKUP,
    HOUR_S,
    answer,
    lose_next_reply,
    request_cart_key,
    typed,
)
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


def test_editing_a_string_keeps_its_ttl_and_content_type(page: Page, node: Cluster, client: Any) -> None:
    request_cart_key(node, "PUT", "alice", b'{"milk": 1}', Content_Type="application/json")
    client.expire("carts:alice", HOUR_S)
    expiry = client.pexpiretime("carts:alice")
    page.open_key("carts", "alice")
    page.click("json-source")
    page.fill("value", '{"milk": 2}')
    page.edit("save")
    assert request_cart_key(node, "GET", "alice") == (b'{"milk": 2}', "application/json")
    assert client.pexpiretime("carts:alice") == expiry
    page.edit("ttl-remove")
    assert client.ttl("carts:alice") == -1
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_editing_a_collection_keeps_its_ttl(page: Page, client: Any) -> None:
    client.hset("ordered:hash", mapping={"a": "1", "b": "2"})
    client.sadd("ordered:set", "a", "b")
    client.zadd("ordered:scores", {"a": 1, "b": 2})
    client.rpush("ordered:list", "a", "b")
    client.xadd("ordered:stream", {"a": "1"})
    client.xadd("ordered:stream", {"b": "2"})
    client.pfadd("ordered:visitors", "a")
    for key in ("hash", "set", "scores", "list", "stream", "visitors"):
        client.expire(f"ordered:{key}", HOUR_S)
        expiry = client.pexpiretime(f"ordered:{key}")
        page.open_key("ordered", key)
        if key in ("hash", "scores", "list"):
            page.fill("member-value-1", "7")
            page.edit("member-save-1")
        for field, text in (("add-name", "c"), ("add-value", "3")):
            if page.all(f"#{field}"):
                page.fill(field, text)
        page.edit("add")
        if key != "visitors":
            page.edit("member-remove-0", "confirm-yes")
        assert client.pexpiretime(f"ordered:{key}") == expiry, key
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
    assert client.hgetall("ordered:hash") == {b"b": b"7", b"c": b"3"}
    assert client.smembers("ordered:set") == {b"b", b"c"}
    assert (client.zscore("ordered:scores", "b"), client.zrange("ordered:scores", 0, -1)) == (7, [b"c", b"b"])
    assert client.lrange("ordered:list", 0, -1) == [b"7", b"3"]
    assert [fields for _, fields in client.xrange("ordered:stream")] == [{b"b": b"2"}, {b"c": b"3"}]
    assert client.pfcount("ordered:visitors") == 2


def test_the_console_merges_siblings_and_asks_to_confirm_a_delete(page: Page, node: Cluster, client: Any) -> None:
    for value in (b"milk", b"eggs"):
        request_cart_key(node, "PUT", "dana", value, Content_Type="text/plain", Quorate_Context="")
    page.open_key("carts", "dana")
    assert page.texts("#siblings pre") == ["milk", "eggs"]
    page.fill("value", "milk and eggs")
    page.edit("save")
    page.click("entry-delete")
    page.click("confirm-no")
    assert request_cart_key(node, "GET", "dana") == (b"milk and eggs", "text/plain")
    page.edit("entry-delete", "confirm-yes")
    assert not client.exists("carts:dana")


@pytest.mark.sample(1)
@pytest.mark.parametrize("value", [b"\xff\x00\xfe", b"one\r\ntwo\r\n", b"one\rtwo\n"])
def test_choosing_a_sibling_in_the_console_stores_its_exact_bytes(page: Page, node: Cluster, value: bytes) -> None:
    for one in (value, b"text"):
        request_cart_key(node, "PUT", value.hex(), one, Quorate_Context="")
    page.open_key("carts", value.hex())
    page.edit("choose-0", "save")
    assert request_cart_key(node, "GET", value.hex())[0] == value


def test_a_key_can_be_created_in_the_console(page: Page, client: Any) -> None:
    page.open("data/notes")
    page.click("key-new")
    page.fill("new-key", "..")
    page.fill("value", "hello")
    page.click("save")
    page.until(lambda: page.text("entry-key") == "..", "the new key is shown")
    assert client.get("notes:..") == b"hello"


def test_the_draft_of_a_new_key_survives_other_views_and_an_unknown_outcome(page: Page, client: Any) -> None:
    client.set("drafts:other", "1")
    page.open("data/drafts")
    page.click("key-new")
    page.fill("new-key", "fresh")
    Select(page["new-type"]).select_by_value("hash")
    page.fill("add-name", "f")
    page.fill("add-value", "text")
    page.show("commands")
    page.show("data")
    assert typed(page, "new-key") == "fresh"
    page.click("#data/drafts/other")
    page.until(lambda: page.text("entry-key") == "other", "the other key is shown")
    page.click("key-new")
    lose_next_reply(page)
    assert answer(page, "entry-result", "add").startswith("Outcome unknown")
    page.click("add")
    page.until(lambda: page.text("entry-key") == "fresh", "the new key is shown")
    assert client.hgetall("drafts:fresh") == {b"f": b"text"}
    page.click("key-new")
    assert (typed(page, "new-key"), typed(page, "new-type")) == ("", "string")


def test_the_console_orders_a_large_sorted_set_by_score_and_can_search_its_members(page: Page, client: Any) -> None:
    def shows(first: list[str], count: int) -> None:
        def holds() -> bool:
            names = page.texts("#entry-members tbody th")
            return names[: len(first)] == first and len(names) == count

        page.until(holds, f"the page begins with {first}")

    client.zadd("games:board", {f"player-{number}": -number for number in range(5_000)})
    page.open_key("games", "board")
    shows(["player-4999", "player-4998"], 100)
    page.click("order-1")
    shows(["player-0", "player-1", "player-2"], 100)
    page.click("page-next")
    shows(["player-100"], 100)
    page.fill("member-search", "R-499" + Keys.ENTER)
    shows(["player-499", "player-4990"], 11)
    page.fill("member-value-0", "-9000")
    page.edit("member-save-0")
    shows(["player-4990"], 11)
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_console_formats_json_and_merges_json_siblings_into_valid_json(page: Page, node: Cluster) -> None:
    older = {
        "id": 12345678901234567890,
        "items": ["milk", "milk", "tea"],
        "to": {"city": "Oslo"},
        "note": HOSTILE_MARKUP,
    }
    newer = {"id": older["id"], "items": ["milk", "eggs"], "to": {"city": "Rome", "zip": '0"1'}}
    for value in (older, newer):
        request_cart_key(
            node, "PUT", "erin", json.dumps(value).encode(), Content_Type="application/json", Quorate_Context=""
        )
    page.open_key("carts", "erin")
    assert "to.city" in page.text("merge-note")
    page.edit("save")
    merged = older | newer | {"items": ["milk", "milk", "tea", "eggs"]}
    assert json.loads(request_cart_key(node, "GET", "erin")[0]) == json.loads(page.text("json")) == merged
    assert '\n  "id": 12345678901234567890,\n' in page.text("json")
    assert page.all("main img") == []
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_console_shows_the_consumer_groups_of_a_stream_with_their_lag(page: Page, client: Any) -> None:
    for number in range(5):
        client.xadd("ordered:events", {"number": number}, f"{number + 1}-0")
    client.xgroup_create("ordered:events", HOSTILE_MARKUP, "0")
    client.xreadgroup(HOSTILE_MARKUP, "worker-1", {"ordered:events": ">"}, count=2)
    page.open_key("ordered", "events")
    page.until(
        lambda: page.texts("#groups tbody :is(th, td)") == [HOSTILE_MARKUP, "3", "2", "1", "2-0"], "the group is shown"
    )
    page.click("group-0")
    page.until(lambda: page.texts("#consumers tbody :is(th, td)")[:2] == ["worker-1", "2"], "its consumer is shown")
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_a_field_keeps_its_own_ttl(page: Page, client: Any) -> None:
    client.hset("ordered:tokens", mapping={"a": "1", "b": "2"})
    client.hexpire("ordered:tokens", HOUR_S, "a")
    expiries = client.hpexpiretime("ordered:tokens", "a", "b")
    page.open_key("ordered", "tokens")
    assert page.text("entry-members").count("expires in") == 1
    page.fill("member-value-0", "7")
    page.edit("member-save-0")
    assert (client.hget("ordered:tokens", "a"), client.hpexpiretime("ordered:tokens", "a", "b")) == (b"7", expiries)


def test_unsaved_text_survives_other_saves_reloads_and_visits_to_other_keys(page: Page, client: Any) -> None:
    client.rpush("ordered:todo", "a", "b", "c", "d")
    client.set("ordered:elsewhere", "1")
    page.open_key("ordered", "todo")
    for element_id, text in (("member-value-1", "B"), ("member-value-2", HOSTILE_MARKUP), ("add-value", "e")):
        page.fill(element_id, text)
    page.edit("member-save-1")
    page.edit("member-remove-0", "confirm-yes")  # The unsaved element now has another index.
    page.click("entry-reload")
    for key in ("elsewhere", "todo"):
        page.click(f"#data/ordered/{key}")
        page.until(lambda key=key: page.text("entry-name") == f"ordered:{key}", "the key is shown")
    assert [typed(page, f"member-value-{at}") for at in range(3)] == ["B", HOSTILE_MARKUP, "d"]
    page.edit("member-save-1")
    assert client.lrange("ordered:todo", 0, -1) == [b"B", HOSTILE_MARKUP.encode(), b"d"]
    client.delete("ordered:todo")
    page.until(lambda: page.texts("#unsaved pre") == ["e"], "the text outlasts its key")
    page.click("unsaved-discard")
    assert not page["unsaved"].is_displayed()
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_enter_saves_a_single_line_and_adds_to_several(page: Page, client: Any) -> None:
    client.hset("carts:lines", "a", "1")
    client.incr("carts:line")
    page.open_key("carts", "lines")
    page.fill("member-value-0", "2" + Keys.ENTER)
    page.until(lambda: client.hget("carts:lines", "a") == b"2", "the field is saved")
    page.open_key("carts", "line")
    page.fill("value", "7" + Keys.ENTER)
    page.until(lambda: page.text("entry-result") == "Saved.", "the counter is saved")
    assert client.get("carts:line") == b"7"
    page.fill("content-type", "text/plain")  # A counter is JSON.
    page["value"].send_keys(Keys.END, Keys.SHIFT, Keys.ENTER)
    page["value"].send_keys("b", Keys.ENTER, "c")
    assert typed(page, "value") == "7\nb\nc"
    page["value"].send_keys(Keys.CONTROL, Keys.ENTER)
    page.until(lambda: client.get("carts:line") == b"7\nb\nc", "the lines are saved")


@pytest.mark.parametrize("area", ["value", "member-value-0"])
def test_text_that_is_typed_during_a_save_does_not_conflict_with_that_save(page: Page, client: Any, area: str) -> None:
    type_and_save_twice = """const area = document.getElementById(arguments[0]);
        for (area.value of ["1", "12"]) {
          area.dispatchEvent(new Event("input"));
          area.dispatchEvent(new KeyboardEvent("keydown", { key: "Enter", bubbles: true }));
        }"""
    name = f"carts:quick-{area}"
    is_string = area == "value"
    client.execute_command(*(("SET", name, "0") if is_string else ("HSET", name, "f", "0")))
    page.open_key("carts", f"quick-{area}")
    page.driver.execute_script(type_and_save_twice, area)
    page.until(lambda: "not saved yet" in page.text("entry-result"), "the first text is saved")
    assert typed(page, area) == "12"
    page.edit(area.replace("value", "save"))
    assert (client.get(name) if is_string else client.hget(name, "f")) == b"12"
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_a_value_with_invisible_bytes_is_edited_as_base64(page: Page, client: Any) -> None:
    client.set("carts:bits", b"\x00\x01")
    page.open_key("carts", "bits")
    assert typed(page, "value") == "AAE="
    page.fill("value", "no base64!")
    assert answer(page, "entry-result", "save").startswith("Not saved")
    page.fill("value", "AAI=")
    page.edit("save")
    assert client.get("carts:bits") == b"\x00\x02"
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_result_and_the_row_stay_in_sight_after_a_save_far_down(page: Page, client: Any) -> None:
    in_sight = """const element = document.getElementById(arguments[0]);
        const { x, y, width, height } = element.getBoundingClientRect();
        return document.elementFromPoint(x + width / 2, y + height / 2) === element"""
    client.rpush("ordered:long", *range(100))
    page.resize(1500, 500)
    page.open_key("ordered", "long")
    page.driver.execute_script("document.getElementById('member-value-80').scrollIntoView({ block: 'center' })")
    page.fill("member-value-80", "new" + Keys.ENTER)
    page.until(lambda: page.text("entry-result") == "Saved.", "the element is saved")
    assert [page.driver.execute_script(in_sight, one) for one in ("entry-result", "member-value-80")] == [True, True]
