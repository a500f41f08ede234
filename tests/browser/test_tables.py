"""Querying and editing DynamoDB tables in the dashboard."""

import json
from decimal import Decimal

import pytest
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys

from tests.browser.browser import Page, create_orders
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
    HOSTILE_MARKUP,
    answer,
    lose_next_reply,
    refusal,
    typed,
)
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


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
    page.until(lambda: HOSTILE_MARKUP in page.texts("#items td"), "the list shows the change")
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
    assert "“changed”" in refusal(page, "item-save", result_id="item-result")
    assert typed(page, "attribute-value-2") == "found"
    table.update_item(Key={"customer": "new", "number": 7}, AttributeUpdates={"tags": {"Value": {"newer", "b", "a"}}})
    assert "newer" in refusal(page, "item-delete", "confirm-yes", result_id="item-result")
    assert answer(page, "items-result", "item-delete", "confirm-yes") == "Deleted."
    assert table.scan()["Count"] == 3
    page.show("buckets")
    page.until(lambda: page.texts("[data-table=few]") == ["3"], "the list of buckets counts the items")
    page.check_errors_and_requests((*BUSY_MACHINE_ERRORS, "status of 400"))


def test_an_attribute_that_has_changed_is_shown_in_full_before_a_save_replaces_or_removes_it(
    page: Page, node: Cluster
) -> None:
    table = create_orders(BOTO_SESSION.resource("dynamodb", **connection_options(node)), "contested", 0)
    key, lines = {"customer": "ann", "number": 1}, [f"line {number}" for number in range(200)]
    table.put_item(Item=key | {"lines": lines, "notes": {"a": "x" * 200}})
    page.open("data/dynamodb.contested")
    page.click("item-0")
    page.fill("attribute-value-2", "[]")
    page.click("attribute-remove-3")
    newer = key | {"lines": [*lines, "newer"], "notes": {"a": "x" * 200, "b": "newer"}}
    table.put_item(Item=newer)
    refusal(page, "item-save", result_id="item-result")
    shown_lines, shown_notes = map(json.loads, page.texts(".conflict pre"))
    assert (shown_lines, shown_notes["b"]) == ([{"S": line} for line in newer["lines"]], {"S": "newer"})
    assert table.get_item(Key=key)["Item"] == newer
    page.all(".conflict button")[1].click()
    lose_next_reply(page)
    assert answer(page, "item-result", "item-save").startswith("Outcome unknown")
    assert answer(page, "items-result", "item-save") == "Saved."
    assert table.get_item(Key=key)["Item"] == newer | {"lines": []}
    page.check_errors_and_requests((*BUSY_MACHINE_ERRORS, "status of 400"))


def test_an_edited_item_and_a_statement_are_not_dropped_unasked(page: Page, node: Cluster) -> None:
    def escape_until(dialog: str) -> None:
        ActionChains(page.driver).send_keys(Keys.ESCAPE).perform()
        page.until(page[dialog].is_displayed, f"{dialog} is open")

    create_orders(BOTO_SESSION.resource("dynamodb", **connection_options(node)), "drafted", 1)
    page.open("data/dynamodb.drafted")
    page.until(lambda: typed(page, "statement"), "the table is shown")
    page.fill("statement", "SELECT total FROM")
    page.driver.execute_script("location.hash = '#data/carts'")
    page.until(page["keys-card"].is_displayed, "the bucket is shown")
    page.driver.back()
    page.click("item-0")
    assert typed(page, "statement") == "SELECT total FROM"
    page.fill("attribute-value-3", "draft")
    for dialog in ("confirm", "item") * 2:
        escape_until(dialog)
    assert typed(page, "attribute-value-3") == "draft"
    for button in ("item-cancel", "confirm-yes", "item-0"):
        page.click(button)
    page.until(lambda: typed(page, "attribute-value-3") == "open", "the stored item is shown")


@pytest.mark.slow
def test_the_table_view_follows_other_clients_a_deletion_and_its_rollback(page: Page, node: Cluster) -> None:
    table = create_orders(BOTO_SESSION.resource("dynamodb", **connection_options(node)), "followed", 2)
    page.open("data/dynamodb.followed")
    page.until(lambda: len(page.all("#items tbody th")) == 2, "the items are listed")
    page.click("item-new")
    page.fill("attribute-value-0", "new")
    page.fill("attribute-value-1", "7" + Keys.ENTER)
    page.until(lambda: len(page.all("#items tbody th")) == 3, "the new item is listed")
    table.delete_item(Key={"customer": "new", "number": 7})
    page.until(lambda: len(page.all("#items tbody th")) == 2, "the deleted item is gone")
    table.delete()
    page.until(lambda: not page.all("#items tbody th"), "the table is gone")
    table.wait_until_not_exists()
    node.output("bucket", "rollback", "dynamodb.followed", "--yes")
    page.until(lambda: len(page.all("#items tbody th")) == 2, "the table is back")
