"""The dashboard's Buckets view: properties, flushes and undoing them."""

import json
from typing import Any

import pytest
import redis
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from tests.browser.browser import DEADLINE_S, Page
from tests.browser.console import (
    REFUSALS,
    answer,
    refusal,
)
from tests.browser.dialogs import next_question, question
from tests.support.processes.cluster import Cluster, MakeCluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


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
    page.fill("bucket-field-n", "0")
    assert "n must be from 1" in refusal(page, "bucket-save", result_id="bucket-result")
    page.fill("bucket-field-n", "1")
    page.fill("bucket-field-ttl", "1e")
    assert "whole number" in refusal(page, "bucket-save", result_id="bucket-result")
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


def test_a_bucket_is_flushed_and_brought_back_after_confirmations_that_are_current(page: Page, client: Any) -> None:
    client.set("shelf:a", "1")
    page.open("buckets")
    text = question(page, "flush-shelf")
    assert "1 key " in text and "cannot be undone" not in text
    client.set("shelf:b", "1")
    assert "2 keys " in next_question(page, "confirm-yes")
    assert client.exists("shelf:a", "shelf:b") == 2
    client.set("shelf:late", "1")  # The second question has announced further keys.
    assert answer(page, "buckets-result", "confirm-yes").startswith("Deleted")
    assert client.exists("shelf:a", "shelf:b") == 0
    client.set("shelf:c", "1")
    newest = json.loads(client.execute_command("KV.UNDO"))["undo"][0]["id"]
    text = question(page, f"undo-{newest}")
    assert "returns 3 keys" in text and "1 key." in text
    assert answer(page, "buckets-result", "confirm-yes").startswith("Undid")
    assert [client.exists(f"shelf:{key}") for key in "abc"] == [1, 1, 0]
    page.check_errors_and_requests(REFUSALS)


def test_a_flush_is_called_permanent_only_where_it_is(page: Page, make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, patient=True)
    page.origin = f"http://{cluster.members[0].http_address}"
    with redis.Redis(port=int(cluster.address().rpartition(":")[2]), socket_timeout=DEADLINE_S) as client:
        client.mset({"kept:a": "1", "cache:a": "1"})
        page.open("commands")
        page["command"].send_keys("FLUSHALL", Keys.ENTER)
        page.until(page["confirm"].is_displayed, "the page asks")
        assert "cannot be undone" not in page.text("confirm")
        client.execute_command("KV.BUCKET", "cache", "undo=0")
        page.open("data/cache")
        assert "cannot be undone" in question(page, "keys-flush")
        page.click("confirm-no")
        page.show("buckets")
        assert "cannot be undone for 1 key" in question(page, "flush-all")
        client.execute_command("KV.BUCKET", "kept", "undo=0")
        assert "cannot be undone for 2 keys" in next_question(page, "confirm-yes")
        page.click("confirm-no")
        client.execute_command("KV.BUCKET", "kept", "undo=default")
        question(page, "flush-all")
        assert answer(page, "buckets-result", "confirm-yes").startswith("Deleted")
        assert client.dbsize() == 0
        page.until(lambda: "FLUSHALL" in page.text("undo-list"), "the flush is listed")


def test_siblings_are_dropped_only_if_the_user_chooses_that(page: Page, client: Any) -> None:
    for value in ("milk", "tea"):
        client.execute_command("KV.PUT", "rivals:k", value, "CTX", "")
    page.open("buckets")
    page.until(lambda: page.text("bucket-defaults"), "the list has taken its place")
    page.fill("bucket-name", "rivals" + Keys.ENTER)
    page.until(lambda: page.all("#bucket-field-conflicts"), "the form is filled")
    Select(page["bucket-field-conflicts"]).select_by_value("lww")
    assert "--" not in refusal(page, "bucket-save", result_id="bucket-result")
    page.click("bucket-drop")
    assert "sibling" in question(page, "bucket-save")
    assert len(client.execute_command("KV.GET", "rivals:k")[1]) == 2
    assert answer(page, "bucket-result", "confirm-yes") == "Changed."


def test_a_property_that_another_client_has_set_is_not_replaced_unseen(page: Page, client: Any) -> None:
    page.open("buckets")
    page.until(lambda: page.text("bucket-defaults"), "the list has taken its place")
    page.fill("bucket-name", "shared" + Keys.ENTER)
    page.fill("bucket-field-grace", "600")
    client.execute_command("KV.BUCKET", "shared", "grace=900")
    assert "grace=900" in refusal(page, "bucket-save", result_id="bucket-result")
    assert answer(page, "bucket-result", "bucket-save") == "Changed."
