"""No change from the dashboard destroys what another client has written since the page showed a key."""

from typing import Any

import pytest

from tests.browser.browser import Page
from tests.browser.console import (
    BUCKETS,
    HOSTILE_MARKUP,
    HOUR_S,
    REFUSALS,
    answer,
    lose_next_reply,
    refusal,
    request_cart_key,
    typed,
)
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


CHANGED_KEYS = {
    "string": ("SET @ old", "SET @ newer"),
    "counter": ("INCR @", "INCRBY @ 76"),
    "hash": ("HSET @ f old", "HSET @ g newer"),
    "set": ("SADD @ old", "SADD @ newer"),
    "sorted set": ("ZADD @ 1 old", "ZADD @ 77 old"),
    "other type": ("SADD @ old", "SET @ newer"),
    "list": ("RPUSH @ old", "RPUSH @ newer"),
    "stream": ("XADD @ * f old", "XADD @ * f newer"),
}
CHANGED_ROWS = {
    "hash": ("HSET @ f 1 g 1", "HSET @ f 77"),
    "sorted set": ("ZADD @ 1 f 99 g", "ZADD @ 77 f"),
    "list": ("RPUSH @ 1 1", "LSET @ 0 77"),
}


def cases(kinds: dict[str, Any]) -> list[tuple[str, str]]:
    ordered_kinds = ("list", "stream", "equal elements")
    return [(one, kind) for one in BUCKETS for kind in kinds if one == "ordered" or kind not in ordered_kinds]


def run_on(client: Any, name: str, line: str) -> Any:
    return client.execute_command(*[name if word == "@" else word for word in line.split()])


@pytest.mark.sample(2)
@pytest.mark.parametrize(("bucket", "kind"), cases(CHANGED_KEYS))
def test_a_key_that_has_changed_is_not_deleted_or_given_a_ttl_until_it_is_shown(
    page: Page, client: Any, bucket: str, kind: str
) -> None:
    key = f"a/{kind}?%:é"
    name, (creation, write) = f"{bucket}:{key}", CHANGED_KEYS[kind]
    for buttons in (("ttl-set",), ("entry-delete", "confirm-yes")):
        client.delete(name)
        run_on(client, name, creation)
        page.open_key(bucket, key)
        page.fill("ttl-seconds", "60")
        run_on(client, name, write)
        text = refusal(page, *buttons)
        assert ("newer" in text or "77" in text) and client.ttl(name) == -1
    page.edit("entry-delete", "confirm-yes")
    assert not client.exists(name)
    page.check_errors_and_requests(REFUSALS)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("bucket", "kind"), cases(CHANGED_ROWS))
def test_a_row_that_has_changed_is_not_deleted_or_replaced_until_it_is_shown(
    page: Page, client: Any, bucket: str, kind: str
) -> None:
    name, (creation, write) = f"{bucket}:rows of {kind}", CHANGED_ROWS[kind]
    run_on(client, name, creation)
    page.open_key(bucket, f"rows of {kind}")
    run_on(client, name, write)
    assert "77" in refusal(page, "member-remove-0", "confirm-yes")
    page.fill("member-value-0", "5")
    run_on(client, name, write.replace("77", "88"))
    assert "88" in refusal(page, "member-save-0")
    assert (typed(page, "member-value-0"), page.texts(".stored pre")) == ("5", ["88"])
    page.edit("member-save-0")
    assert (typed(page, "member-value-0"), page.texts(".stored pre")) == ("5", [])
    page.edit("member-remove-0", "confirm-yes")
    assert page.text("entry-count") == "1"
    page.check_errors_and_requests(REFUSALS)


@pytest.mark.sample(1)
@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_counter_or_long_string_that_has_changed_is_shown_in_full_before_a_save_replaces_it(
    page: Page, client: Any, bucket: str
) -> None:
    long = "word " * 500
    for key, change, first, newer in (("count", client.incrby, 7, 70), ("text", client.append, long, "newer")):
        name = f"{bucket}:changed {key}"
        change(name, first)
        page.open_key(bucket, f"changed {key}")
        page.fill("value", "100")
        change(name, newer)
        stored = client.get(name).decode()
        refusal(page, "save")
        assert (page.texts(".conflict pre"), client.get(name).decode()) == ([stored], stored)
        assert page.texts(".conflict mark") == [stored.split()[-1]]
        page.edit("save")
        assert (client.get(name), page.all(".conflict")) == (b"100", [])
    page.check_errors_and_requests(REFUSALS)


def test_a_double_click_does_not_answer_a_conflict_and_the_stored_value_can_be_kept(page: Page, client: Any) -> None:
    second_click = "arguments[0].dispatchEvent(new MouseEvent('click', { detail: 2, bubbles: true, cancelable: true }))"
    client.hset("carts:clicked", "f", "old")
    page.open_key("carts", "clicked")
    page.fill("member-value-0", "mine")
    client.hset("carts:clicked", "f", "newer")
    refusal(page, "member-save-0")
    page.driver.execute_script(second_click, page["member-save-0"])
    assert page.text("entry-result").startswith("Not done")
    page.all(".conflict button")[0].click()
    assert (typed(page, "member-value-0"), page.all(".conflict")) == ("newer", [])
    assert client.hget("carts:clicked", "f") == b"newer"


REPEATED_EDITS = {
    "string": ("SET @ old", {"value": "new"}, ["save"], "GET @", b"new"),
    "counter": ("INCR @", {"value": "7"}, ["save"], "GET @", b"7"),
    "field": ("HSET @ f old", {"member-value-0": "new"}, ["member-save-0"], "HGET @ f", b"new"),
    "member": ("SADD @ old", {"add-name": "new"}, ["add"], "SCARD @", 2),
    "list": ("RPUSH @ old", {"add-value": "new"}, ["add"], "LLEN @", 2),
    "stream": ("XADD @ * f old", {"add-name": "f"}, ["add"], "XLEN @", 2),
    "equal elements": ("RPUSH @ a a a", {}, ["member-remove-0", "confirm-yes"], "LLEN @", 2),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize(("bucket", "kind"), cases(REPEATED_EDITS))
def test_an_edit_that_is_repeated_after_an_unknown_outcome_takes_effect_once(
    page: Page, client: Any, bucket: str, kind: str
) -> None:
    name, (creation, texts, buttons, read, expected) = f"{bucket}:repeated {kind}", REPEATED_EDITS[kind]
    run_on(client, name, creation)
    page.open_key(bucket, f"repeated {kind}")
    for element_id, text in texts.items():
        page.fill(element_id, text)
    lose_next_reply(page)
    assert answer(page, "entry-result", *buttons).startswith("Outcome unknown")
    assert answer(page, "entry-result", *buttons).startswith(("Saved.", "Deleted."))
    assert (run_on(client, name, read), page.all("#siblings, .conflict")) == (expected, [])
    assert not page["unsaved"].is_displayed()
    page.check_errors_and_requests(REFUSALS)


def test_a_repeated_save_replaces_no_later_write(page: Page, client: Any) -> None:
    client.set("carts:overtaken", "old")
    page.open_key("carts", "overtaken")
    page.fill("value", "mine")
    lose_next_reply(page)
    answer(page, "entry-result", "save")
    client.set("carts:overtaken", "later")
    assert answer(page, "entry-result", "save").startswith("Not repeated")
    assert (page.texts(".conflict pre"), client.get("carts:overtaken")) == (["later"], b"later")


def test_a_refusal_names_changes_of_consumer_groups_and_of_the_ttls_of_fields(page: Page, client: Any) -> None:
    def refusal_after(name: str, line: str) -> str:
        run_on(client, name, line)
        return refusal(page, "entry-delete", "confirm-yes")

    client.xadd("ordered:jobs", {"f": "old"}, "77-0")
    page.open_key("ordered", "jobs")
    assert "billing" in refusal_after("ordered:jobs", "XGROUP CREATE @ billing 0")
    assert page.texts("#groups tbody th") == ["billing"]
    assert "77-0" in refusal_after("ordered:jobs", "XREADGROUP GROUP billing worker STREAMS @ >")
    assert "billing" in refusal_after("ordered:jobs", "XGROUP DESTROY @ billing")
    assert "does not show" in refusal_after("ordered:jobs", "XSETID @ 99-0")
    client.hset("ordered:login", "token", "1")
    page.open_key("ordered", "login")
    assert "token now expires" in refusal_after("ordered:login", f"HEXPIRE @ {HOUR_S} FIELDS 1 token")
    assert client.exists("ordered:jobs", "ordered:login") == 2
    page.check_errors_and_requests(REFUSALS)


def test_text_that_was_typed_over_an_older_value_is_refused_after_a_redraw(page: Page, client: Any) -> None:
    client.hset("carts:session", mapping={"a": 1, "b": 1})
    page.open_key("carts", "session")
    for at in range(2):
        page.fill(f"member-value-{at}", "7")
    client.hset("carts:session", mapping={"b": 2, "c": "unseen"})
    page.edit("member-save-0")
    refusal(page, "member-save-1")
    page.fill("add-name", "c")
    refusal(page, "add")
    assert client.hgetall("carts:session") == {b"a": b"7", b"b": b"2", b"c": b"unseen"}


def test_a_change_is_announced_but_a_click_still_applies_to_the_version_in_the_editor(page: Page, client: Any) -> None:
    key = b"latest:\xff\x00"
    client.set(key, b"\xfe")
    page.open("data/latest/%ff%00")
    page.until(lambda: typed(page, "value") == "/g==", "the key is shown")
    client.set(key, HOSTILE_MARKUP)
    page.until(lambda: HOSTILE_MARKUP in page.text("entry-news"), "the change is announced")
    assert HOSTILE_MARKUP in refusal(page, "save")
    assert (client.get(key), page.all("main img")) == (HOSTILE_MARKUP.encode(), [])


def test_siblings_are_not_deleted_with_one_that_was_not_shown(page: Page, node: Cluster, client: Any) -> None:
    for value in (b"milk", b"eggs"):
        request_cart_key(node, "PUT", "fred", value, Quorate_Context="")
    page.open_key("carts", "fred")
    request_cart_key(node, "PUT", "fred", b"tea", Quorate_Context="")
    assert "tea" in refusal(page, "entry-delete", "confirm-yes")
    page.fill("ttl-seconds", "600")
    page.edit("ttl-set")
    assert page.texts("#siblings pre") == ["milk", "eggs", "tea"] and client.ttl("carts:fred") > 0
    page.edit("entry-delete", "confirm-yes")
    assert not client.exists("carts:fred")


def test_an_edit_of_a_key_that_has_expired_is_refused(page: Page, client: Any) -> None:
    client.set("carts:brief", "1", ex=HOUR_S)
    page.open_key("carts", "brief")
    page.fill("ttl-seconds", "60")
    # The page removes the form once it has noticed the expiry, so keep it for a late click.
    page.driver.execute_script("window.lateButton = document.getElementById('ttl-remove')")
    client.pexpire("carts:brief", 1)
    page.until(lambda: "expired" in page.text("entry-absent"), "the page notices the expiry")
    page.driver.execute_script("window.lateButton.click()")
    page.until(lambda: page.text("entry-result"), "the edit has ended")
    assert page.text("entry-result").startswith("Not done") and "expired" in page.text("entry-result")
    assert not client.exists("carts:brief")
