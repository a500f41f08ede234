"""The console in a real browser, on a real cluster: what a person sees and does."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
import pytest
import redis
from selenium import webdriver
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys

from quorate.interface.reports.node_report import OverloadReport
from tests.browser.browser import DEADLINE_S, Page, create_orders, open_browser
from tests.integration.running_up import UpProcess
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import Cluster, MakeCluster, clusters, free_base_port
from tests.support.processes.settled import eventually
from tests.support.protocols.user_examples import basic_auth_header

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]

HOSTILE_MARKUP = "<img src=x onerror=\"document.title='run'\"><script>document.title='run'</script>"
HOUR_S = 3_600
BUSY_MACHINE_ERRORS = ("status of 503", "status of 504")
"""Errors of polls that fail on a busy machine. The page repeats such a poll."""


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    with open_browser(tmp_path_factory.mktemp("chromium")) as found:
        yield found


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of a single node, so that no request can time out waiting for another process."""
    with contextmanager(clusters)(tmp_path_factory.mktemp("console")) as make:
        cluster = make(nodes=1, patient=True)
        assert cluster.cli("bucket", "set", "ordered", "conflicts=none").returncode == 0
        yield cluster


@pytest.fixture
def client(node: Cluster) -> Iterator[Any]:
    with redis.Redis(port=int(node.address().rpartition(":")[2]), socket_timeout=DEADLINE_S) as found:
        yield found


@pytest.fixture
def page(driver: webdriver.Chrome, node: Cluster) -> Page:
    found = Page(driver, f"http://{node.members[0].http_address}")
    found.resize(1500, 1000)
    return found


def request_cart_key(
    node: Cluster, method: str, key: str, value: bytes | None = None, **headers: str
) -> tuple[bytes, str | None]:
    """The body and the content type of the response for a key of the bucket `carts`."""
    connection = http.client.HTTPConnection(node.members[0].http_address, timeout=DEADLINE_S)
    path = f"/v1/buckets/carts/keys/{quote(key, safe='')}"
    connection.request(method, path, value, {name.replace("_", "-"): text for name, text in headers.items()})
    response = connection.getresponse()
    found = response.read(), response.getheader("Content-Type")
    connection.close()
    assert response.status in (200, 204), found
    return found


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


def test_a_console_edit_never_overwrites_a_change_made_after_the_key_was_shown(page: Page, client: Any) -> None:
    def is_refused(button: str) -> bool:
        page.click(button)
        page.until(lambda: page.text("entry-result"), "the edit has ended")
        return page.text("entry-result").startswith("Not done")

    client.hset("carts:session", "visits", 1)
    page.open_key("carts", "session")
    page.fill("member-value-0", "7")
    client.hincrby("carts:session", "visits")
    assert is_refused("member-save-0")
    assert client.hget("carts:session", "visits") == b"2"
    client.delete("carts:session")
    page.fill("add-name", "user")
    assert is_refused("add")
    assert not client.exists("carts:session")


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


@pytest.mark.parametrize("value", [b"\xff\x00\xfe", b"one\r\ntwo\r\n", b"one\rtwo\n"])
def test_choosing_a_sibling_in_the_console_stores_its_exact_bytes(page: Page, node: Cluster, value: bytes) -> None:
    for one in (value, b"text"):
        request_cart_key(node, "PUT", value.hex(), one, Quorate_Context="")
    page.open_key("carts", value.hex())
    page.edit("choose-0", "save")
    assert request_cart_key(node, "GET", value.hex())[0] == value


def test_markup_is_shown_as_text_in_the_key_browser_and_the_key_reports(page: Page, client: Any) -> None:
    client.config_set("slowlog-log-slower-than", 0)
    client.set(f"<b>:{HOSTILE_MARKUP}", HOSTILE_MARKUP * 2_000)
    client.config_set("slowlog-log-slower-than", -1)
    page.open_key("<b>", HOSTILE_MARKUP)
    assert page.text("entry-key") == HOSTILE_MARKUP
    page.until_listed(lambda: HOSTILE_MARKUP in page.text("keys"), "the key is listed")
    page.show("activity")
    page.until(lambda: client.get(f"<b>:{HOSTILE_MARKUP}") and HOSTILE_MARKUP in page.text("hot-keys"), "it is hot")
    page.until(lambda: HOSTILE_MARKUP in page.text("large-keys"), "it is large")
    assert page.driver.title == "Quorate"
    assert page.all("main img, main b, main script") == []
    assert page.all("#slow-commands tbody th")
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_a_key_can_be_created_in_the_console(page: Page, client: Any) -> None:
    page.open("data/notes")
    page.click("key-new")
    page.fill("new-key", "..")
    page.fill("value", "hello")
    page.click("save")
    page.until(lambda: page.text("entry-key") == "..", "the new key is shown")
    assert client.get("notes:..") == b"hello"


def search_keys(page: Page, text: str, *expected: str) -> None:
    page.fill("search-prefix", text + Keys.ENTER)
    page.until_listed(lambda: page.texts("#keys a") == list(expected) and page.text("keys-note"), f"{text} is found")


def test_the_key_list_has_no_gaps_or_is_marked_as_incomplete(page: Page, client: Any) -> None:
    names = [f"k{number:03}" for number in range(550)]
    client.mset({f"many:{name}": "1" for name in names})
    page.open("data/many")
    page.until(lambda: page.text("keys-note"), "the first page is listed")
    assert page["keys-sample"].is_displayed()
    page.until_listed(lambda: page.texts("#keys a") == names, "all keys are listed")
    page.until(lambda: not page["keys-sample"].is_displayed(), "the list is complete")
    page.fill("search-prefix", "k1" + Keys.ENTER)
    page.until(lambda: page.texts("#keys a") == names[100:200], "a hundred keys need no further click")


def test_keys_are_found_by_pattern_and_by_their_redis_names(page: Page, client: Any) -> None:
    client.mset(dict.fromkeys(("pets:rex", "pets:tom", "pets:trex", "vets:rex", ":1:rex"), "1"))
    page.open("data/pets")
    page.until(lambda: "vets" in page.text("data-buckets"), "the buckets are listed")
    search_keys(page, "*re?", "rex", "trex")
    search_keys(page, ":1:rex")
    page.click("keys-everywhere")
    page.until_listed(lambda: page.texts("#keys a") == [":1:rex"], "it is found in the default bucket")
    search_keys(page, "?ets:rex", "pets:rex", "vets:rex")
    page.click("pick-pets")
    search_keys(page, "vets:rex", "vets:rex")
    page.all("#keys a")[0].click()
    page.until(lambda: page.text("entry-name") == "vets:rex", "the key is shown")
    page.edit("entry-delete", "confirm-yes")
    assert (page.texts("#keys a"), client.exists("vets:rex", "pets:rex")) == ([], 1)
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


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


def enter_command(page: Page, line: str) -> str:
    """Type a command, and return the text of its reply."""
    count = len(page.all("#transcript > li"))
    page["command"].send_keys(line, Keys.ENTER)
    page.until(lambda: len(page.all("#transcript > li > .reply:not(.note)")) > count, f"{line} is answered")
    return page.texts("#transcript > li > .reply")[-1]


def test_the_consoles_command_line_works_like_redis_cli(page: Page, client: Any) -> None:
    page.open("commands")
    assert enter_command(page, r'''RPUSH ordered:typed "a b\x00\xff" '<img src=x>' ""''') == "(integer) 3"
    assert client.lrange("ordered:typed", 0, -1) == [b"a b\x00\xff", b"<img src=x>", b""]
    assert enter_command(page, "lrange ordered:typed 0 -1") == r'''"a b\x00\xff""<img src=x>"''' + '""'
    assert [enter_command(page, line) for line in ("MULTI", "INCRBY ordered:n 9007199254740993")] == ["OK", "QUEUED"]
    assert not client.exists("ordered:n")
    assert enter_command(page, "EXEC") == "(integer) 9007199254740993"
    assert [enter_command(page, line) for line in ("SELECT 3", "SET a 1", "GET b")] == ["OK", "OK", "(nil)"]
    assert client.get("redis-db-3:a") == b"1"
    for line in ("BLPOP ordered:typed 0", "SUBSCRIBE news", "WATCH a"):
        assert "redis-cli" in enter_command(page, line)
    assert "quote" in enter_command(page, 'SET a "1')
    page["command"].send_keys("FLUSHALL", Keys.ENTER)
    page.click("confirm-no")
    page["command"].send_keys("hgeta", Keys.TAB)
    assert page["command"].get_attribute("value") == "HGETALL "
    page["command"].send_keys(Keys.ARROW_UP)
    assert page["command"].get_attribute("value") == "FLUSHALL"
    assert client.exists("ordered:typed") and page.all("main img") == []
    page.check_errors_and_requests((*BUSY_MACHINE_ERRORS, "status of 400"))


def test_a_read_only_user_gets_no_edit_controls_and_cannot_run_write_commands(
    page: Page, make_cluster: MakeCluster
) -> None:
    cluster = make_cluster(1, password="sesame", patient=True)
    password = cluster.document("user", "set", "ann", "--read", "carts", "--password", "sesame")["password"]
    cluster.output("put", "carts", "alice", "milk", "--password", "sesame")
    page.origin = f"http://{cluster.members[0].http_address}"
    page.set_headers({"Authorization": basic_auth_header("ann", password)})
    try:
        page.open_key("carts", "alice")
        page.until(lambda: not page["key-new"].is_displayed(), "no new key is offered")
        assert [one.text for one in page.all("#entry button") if one.is_displayed()] == ["Reload"]
        page.show("commands")
        assert enter_command(page, "GET carts:alice") == '"milk"'
        for line in ("DEL carts:alice", "GET payroll:boss", "KV.STATUS"):
            assert enter_command(page, line).startswith("NOPERM")
        page.open("data/payroll")
        page.until(lambda: "payroll" in page.text("keys-note"), "the listing is refused")
        assert not page["keys-more"].is_displayed()
    finally:
        page.set_headers({})


def test_every_bucket_is_listed_with_its_kind_and_size(page: Page, client: Any) -> None:
    def row(name: str) -> list[str]:
        cells = page.texts("#bucket-list tbody :is(th, td)")
        return cells[cells.index(name) + 1 :][:3] if name in cells else []

    client.mset({"plain:a": "x" * 2_048, "plain:b": "x"})
    page.open("buckets")
    page.until(lambda: page.text("bucket-defaults"), "all buckets are counted")
    assert row("plain")[:2] == ["siblings", "2"] and row("plain")[2].endswith("KiB")
    assert row("ordered")[0] == "no conflicts"
    page.open("data/plain")
    page.click("key-new")
    page.until(lambda: len(page.all("#new-type option:disabled")) == 2, "lists and streams are not offered")


def test_the_console_describes_a_membership_change_and_offers_abort_only_while_that_is_possible(page: Page) -> None:
    draw = """const [stage, done] = arguments;
        import("./membership.js").then(({ drawTransfer }) => {
          drawTransfer({ plan: "1f", stage, joining: ["n4"] }, []);
          done([document.getElementById("transfer").textContent, Boolean(document.getElementById("abort"))]);
        })"""
    page.open("cluster")
    for stage, may_abort in (("connect", True), ("read old", True), ("read new", False)):
        text, has_button = page.driver.execute_async_script(draw, stage)
        assert text.startswith("n4 joins. ") and "undefined" not in text and has_button == may_abort


def test_the_summary_gives_the_reason_why_a_host_is_not_ready(page: Page) -> None:
    judge = """const [members, done] = arguments;
        import("./health.js").then(({ judge }) =>
          done(judge({ members }, {}, { defaults: { n: 1, r: 1, w: 1 }, buckets: [] }, true)))"""
    report = {"state": "up", "not_ready_because": "a reason", "cannot_vote_because": "another"}
    page.open("cluster")
    summary = page.driver.execute_async_script(
        judge, [{"name": f"h1.{n}", "host": "h1", "report": report} for n in (1, 2)]
    )
    warnings = [one["text"] for one in summary["findings"] if one["level"] == "warning"]
    assert warnings == ["h1 is not ready: a reason.", "h1 cannot vote: another."]


def test_the_summary_names_overloaded_hosts_and_their_users(page: Page) -> None:
    judge = """const [members, done] = arguments;
        import("./health.js").then(({ judge }) =>
          done(judge({ members }, {}, { defaults: { n: 1, r: 1, w: 1 }, buckets: [] }, true)))"""
    overload = OverloadReport(is_overloaded=True, gave_up_per_s=20, users={"shop": 0.9}, addresses={"10.0.0.5": 1.0})
    report = {"state": "up", "overload": msgspec.to_builtins(overload)}
    members = [{"name": f"h1.{n}", "host": "h1", "report": report} for n in (1, 2)]
    earlier_release = {"name": "h2", "host": "h2", "report": {"state": "up"}}
    page.open("cluster")
    summary = page.driver.execute_async_script(judge, [*members, earlier_release])
    (warning,) = [one["text"] for one in summary["findings"] if one["level"] == "warning"]
    assert summary["level"] == "warning" and warning.startswith("h1 is overloaded")
    assert all(part in warning for part in ("40/s", "`shop` 90", "`10.0.0.5` 100"))


def test_the_overview_shows_a_long_job_while_it_runs(page: Page, client: Any) -> None:
    def shows_restore() -> bool:
        client.execute_command("KV.RESTORE", "PROGRESS", "20261223T161500Z", 2_500, 10_000)
        return "2,500 of 10,000" in page.text("jobs")

    page.open()
    page.until(shows_restore, "the job is listed")
    page.until(lambda: not page["jobs-card"].is_displayed(), "the job is gone")


def write_item(page: Page, *buttons: str) -> None:
    """Click these buttons, and wait until the editor has closed."""
    for button in buttons:
        page.click(button)
    page.until(lambda: not page["item"].is_displayed() or page.text("item-result"), "the write has ended")
    assert page.text("item-result") == ""


@pytest.mark.parametrize("count", [200, pytest.param(20_000, marks=pytest.mark.slow)])
def test_a_table_item_is_found_by_its_key_and_edited_in_the_console(page: Page, node: Cluster, count: int) -> None:
    name, number = f"orders{count}", count * 3 // 4 + 1
    table = create_orders(BOTO_SESSION.resource("dynamodb", **connection_options(node)), name, count)
    key = {"customer": f"customer-{number // 4}", "number": number}
    before = table.get_item(Key=key)["Item"]
    page.open(f"data/dynamodb.{name}")
    page.until(lambda: len(page.all("#items tbody th")) >= 50, "the first items are listed")
    page.until(lambda: name in page.texts("#data-tables a"), "the table is listed, without a count of its keys")
    assert page.texts("#items thead th") == ["customer", "number", "address", "state", "tags", "total"]
    assert "by_state" in page.text("table-indexes")
    page.until(lambda: page.text("table-count") == ("200" if count == 200 else "at least 10,000"), "items are counted")
    assert "dynamodb" not in page.text("data-buckets")
    ActionChains(page.driver).send_keys("/", key["customer"], Keys.ENTER).perform()
    page.until(lambda: page.texts("#items tbody th") == [key["customer"]] * 4, "the customer's orders are found")
    page.click(f"item-{number % 4}")
    page.until(page["item"].is_displayed, "the editor is open")
    table.update_item(Key=key, AttributeUpdates={"state": {"Value": "sent"}})  # The edit must not undo this.
    page.fill("attribute-value-5", "12345678901234567890.5")
    page.click("attribute-remove-4")
    page.click("item-add")
    page.fill("attribute-name-6", "note")
    page.fill("attribute-value-6", HOSTILE_MARKUP)
    write_item(page, "item-save")
    del before["tags"]
    after = before | {"state": "sent", "total": Decimal("12345678901234567890.5"), "note": HOSTILE_MARKUP}
    assert table.get_item(Key=key)["Item"] == after
    assert HOSTILE_MARKUP in page.texts("#items td")
    assert (page.driver.title, page.all("main img")) == ("Quorate", [])
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_console_creates_queries_and_deletes_table_items_and_refuses_a_stale_edit(
    page: Page, node: Cluster
) -> None:
    def run(statement: str, expected: str) -> None:
        page.fill("statement", statement)
        page.click("statement-go")
        page.until(lambda: expected in page.text("items-note"), expected)

    table = create_orders(BOTO_SESSION.resource("dynamodb", **connection_options(node)), "few", 3)
    page.resize(360, 800)
    page.open("data/dynamodb.few")
    page.until(lambda: page.text("items-note") == "3 items", "the items are listed")
    assert page.driver.execute_script("return document.documentElement.scrollWidth") <= 360
    page.click("item-new")
    page.fill("attribute-value-0", "new")
    page.fill("attribute-value-1", "7")
    write_item(page, "item-save")
    page.until(lambda: page.text("table-count") == "4", "the new item is counted")
    run("UPDATE few SET state = 'lost' WHERE customer = 'new' AND number = 7", "has run")
    run("SELECT nothing FROM", "wasn't well formed")
    run("SELECT * FROM few.by_state WHERE state = 'lost'", "1 item")
    page.click("item-0")
    page.until(page["item"].is_displayed, "the editor is open")
    page.fill("attribute-value-2", "found")
    table.put_item(Item={"customer": "new", "number": 7, "state": "changed"})
    page.click("item-save")
    page.until(lambda: "has changed" in page.text("item-result"), "the edit is refused")
    page.click("item-delete")
    page.click("confirm-yes")
    page.until(lambda: page.text("items-note") == "Deleted.", "the item is deleted")
    assert table.scan()["Count"] == 3
    page.show("buckets")
    page.until(lambda: page.texts("[data-table=few]") == ["3"], "the list of buckets counts the items")
    page.check_errors_and_requests((*BUSY_MACHINE_ERRORS, "status of 400"))


def test_bucket_properties_can_be_changed_in_the_console(page: Page, node: Cluster) -> None:
    page.open("buckets")
    page.until(lambda: page.text("bucket-defaults"), "the list has taken its place")
    page.fill("bucket-name", "sessions")
    page.click("bucket-load")
    page.fill("bucket-field-ttl", "3600")
    page.fill("bucket-field-grace", "600")
    page["bucket-field-placement"].send_keys("together")
    page.click("bucket-save")
    page.until(lambda: "Changed" in page.text("bucket-result"), "it is changed")
    page.until(lambda: "sessions" in page.text("bucket-list"), "the new row has moved the form")
    assert page["bucket-field-grace"].get_attribute("value") == "600"
    page.fill("bucket-field-max_size", "1GB")
    page["bucket-field-when_full"].send_keys("evict")
    page.click("bucket-save")
    page.click("confirm-no")  # The change would evict keys.
    shown = set(node.cli("bucket", "show", "sessions").stdout.split())
    assert {b"ttl=3600", b"conflicts=siblings", b"placement=together"} <= shown
    assert b"when_full=evict" not in shown


def test_the_console_shows_what_can_be_undone_and_asks_before_a_loss(page: Page, node: Cluster, client: Any) -> None:
    client.mset({"<b>gone:a": "v", "precious:a": "v" * 50_000})
    client.execute_command("KV.DROP", "<b>gone")
    page.open("buckets")
    page.until(lambda: "<b>gone" in page.text("undo-list") and page.text("bucket-defaults"), "the deletion is listed")
    page.fill("bucket-name", "precious")
    page.click("bucket-load")
    for name, harmful, usual in (("ttl", "60", "0"), ("max_size", "20KB", "")):
        page.fill(f"bucket-field-{name}", harmful)
        page.click("bucket-save")
        page.click("confirm-no")
        page.fill(f"bucket-field-{name}", usual)
    assert "precious" not in client.execute_command("KV.BUCKETS").decode()


@pytest.mark.parametrize(("width", "scheme"), [(360, "dark"), (1920, "light")])
def test_every_console_view_fills_the_window_without_horizontal_scrolling(
    page: Page, client: Any, width: int, scheme: str
) -> None:
    client.hset("carts:" + "long" * 50, "field", "value" * 100)
    page.resize(width, 800, scheme)
    page.open_key("carts", "long" * 50)
    fits = """const { scrollWidth, clientWidth } = document.documentElement;
        const view = document.querySelector("section:not([hidden])");
        return scrollWidth === clientWidth && view.clientWidth > clientWidth - 60"""
    page.until(lambda: page.driver.execute_script(fits), "the key fits")
    for view in ("overview", "commands", "activity", "buckets", "cluster"):
        page.show(view)
        page.until(lambda: page.driver.execute_script(fits), f"{view} fits")


@pytest.mark.parametrize("keys", [2_000, pytest.param(100_000, marks=pytest.mark.slow)])
def test_a_console_user_can_find_and_open_one_key_among_many_with_only_the_keyboard(
    page: Page, client: Any, keys: int
) -> None:
    def load(begin: int) -> bool:
        try:
            return bool(client.mset({f"users:user{number:06}": number for number in range(begin, begin + 1_000)}))
        except redis.ResponseError:  # A busy node may shed load.
            return False

    for begin in range(0, keys, 1_000):
        eventually("the keys are stored", lambda begin=begin: load(begin))
    number = keys * 3 // 4 + 12
    key = f"user{number:06}"
    page.open("data/users")
    page.until_listed(lambda: len(page.all("#keys a")) >= 50, "the first page is listed")
    assert (listed := page.texts("#keys a")) == sorted(listed)
    ActionChains(page.driver).send_keys("/", key, Keys.ENTER).perform()
    page.until_listed(lambda: page.texts("#keys a") == [key], "it is the only key found")
    ActionChains(page.driver).send_keys(Keys.TAB, Keys.TAB, Keys.ENTER).perform()
    page.until(lambda: page.text("entry-key") == key, "it is shown")
    assert page["value"].get_attribute("value") == str(number)
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_cluster_summary_shows_that_a_node_was_killed(driver: webdriver.Chrome, tmp_path: Path) -> None:
    up = UpProcess(tmp_path / "data", free_base_port(), "--nodes", "3")
    try:
        port = int(up.wait_for("ready")["nodes"]["n1"].rpartition(":")[2])
        page = Page(driver, f"http://127.0.0.1:{port + 100}")
        page.resize(1500, 1000)
        page.open()
        page.until(lambda: page.text("tile-nodes") == "3 of 3", "all nodes are up")
        page.until(lambda: page.attribute("health", "data-level") == "good", "a fresh cluster is green")
        assert "one host" in page.text("health-findings")
        page.until(lambda: page.all("#local-n2-kill"), "the faults are offered")
        assert not page.all("#local-n1-kill"), "the page could not start its own node again"
        page.fill("locate-bucket", "carts")
        page.fill("locate-key", "alice")
        page.press("locate-go")
        page.until(lambda: len(page.all("#ring .rank")) == 3, "the ring shows the replicas")
        page.press("local-n3-kill")
        page.until(lambda: "1 of 3 nodes is down" in page.text("health-title"), "the summary says so")
        page.until(lambda: "n3 is not running" in page.text("health-findings"), "it names the node")
        page.press("local-n2-kill")
        page.until(lambda: page.attribute("health", "data-level") == "error", "no quorum is left")
        assert (page.attribute("connection", "data-state"), page.text("connection")) == ("outage", "2 of 3 down")
        for name in ("n2", "n3"):
            page.press(f"local-{name}-start")
            page.until(lambda name=name: page.attribute(f"local-{name}", "data-state") == "running", "it runs")
        page.until(lambda: page.text("tile-nodes") == "3 of 3", "all nodes are back")
        page.until(lambda: "down" not in page.text("health-title"), "the summary says so")
        page.until(lambda: page.attribute("charts", "data-points") not in ("", "0"), "the charts have a history")
        page.show("cluster")
        page.until(lambda: len(page.all("#members tbody tr")) == 3, "the members are listed")
        assert page.all("#weigh-n1") and not page.all("#leave-n1"), "n=3 needs all three"
        page.until(lambda: page.text("connection") == "live", "the header is green again")
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
    finally:
        up.end()
    page.until(lambda: page.attribute("connection", "data-state") == "lost", "the page notices that its node is gone")


@pytest.mark.slow
def test_the_console_shows_hosts_and_only_the_workers_in_trouble(driver: webdriver.Chrome, tmp_path: Path) -> None:
    up = UpProcess(tmp_path / "data", free_base_port(), "--nodes", "2", "--workers", "2")
    try:
        port = int(up.wait_for("ready")["nodes"]["n1.1"].rpartition(":")[2])
        page = Page(driver, f"http://127.0.0.1:{port + 100}")
        page.open()
        page.until(lambda: len(page.all("#nodes tbody tr")) == len(page.all("#ring .arc")) == 2, "hosts are shown")
        page.press("local-n2.2-kill")
        page.until(lambda: page.texts("#nodes .worker") == ["n2.2"], "the dead worker has a row")
        page.until(lambda: page.attribute("node-n2", "data-state") == "degraded", "its host is marked")
        page.press("nodes-workers-n1")
        page.until(lambda: page.texts("#nodes .worker") == ["n1.1", "n1.2", "n2.2"], "a host can be expanded")
        page.show("cluster")
        page.until(lambda: page.all("#weigh-n1") and page.texts("#members .worker") == ["n2.2"], "members are hosts")
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
    finally:
        up.end()


def test_the_console_names_a_runaway_bucket_and_its_user_and_can_log_out(page: Page, make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, password="sesame", patient=True)
    address = cluster.members[0].http_address
    password = cluster.document("user", "set", "logger", "--write", "logs", "--password", "sesame")["password"]

    def request(user: str, secret: str, method: str, path: str, body: bytes | None = None) -> str:
        with closing(http.client.HTTPConnection(address, timeout=DEADLINE_S)) as connection:
            headers = {"Authorization": basic_auth_header(user, secret), "Content-Type": "application/json"}
            connection.request(method, path, body, headers)
            return connection.getresponse().read().decode()

    request("default", "sesame", "PUT", "/v1/buckets/logs/indexes/by_host", b'{"field": "host"}')
    for number in range(3):
        request("logger", password, "PUT", f"/v1/buckets/logs/keys/{number}", b"1" * 500_000)
    page.origin = f"http://{address}"
    page.driver.get(f"http://default:sesame@{address}/")  # The browser stores the password, as after its prompt.
    page.open("buckets")
    page.until(lambda: "by_host" in page.text("index-list"), "the index is listed")
    page.fill("bucket-name", "logs" + Keys.ENTER)
    page.fill("bucket-field-max_size", "1MB" + Keys.ENTER)
    page.click("confirm-yes")  # The bucket is larger.
    page.until(lambda: page.all('#bucket-list .limit[data-level="error"]'), "the bucket is over its limit")
    page.show("overview")
    page.until(lambda: {"logs", "logger"} <= set(page.texts("#health-findings code")), "both are named")
    page.until(lambda: "max_size=1MB" in page.text("events"), "the change is an event")
    assert "user logger added" in page.text("events") and "ring version" not in page.text("events")
    page.show("users")
    page.until(lambda: page.texts("#user-list tbody th") == ["default", "logger"], "the users are listed")
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)

    metrics = request("default", "sesame", "GET", "/metrics")
    assert 'quorate_bucket_used_fraction{bucket="logs",when_full="refuse"} 1.5' in metrics
    assert 'quorate_user_commands_total{user="logger"} 3.0' in metrics
    assert "{bucket=" not in request("logger", password, "GET", "/metrics")

    page.click("logout")
    page.until(lambda: page.text("logged-out"), "the logout has ended")
    assert not page.all(".error")
    page.driver.get(f"{page.origin}/v1/users")
    assert "logger" not in page.driver.page_source
    page.driver.get("about:blank")
