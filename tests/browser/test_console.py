"""Rules for all views of the dashboard: text stays text, rights apply, and each view fits the window."""

import http.client
from contextlib import closing
from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys

from tests.browser.browser import DEADLINE_S, Page
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
    HOSTILE_MARKUP,
    enter_command,
)
from tests.support.processes.cluster import MakeCluster
from tests.support.protocols.user_examples import basic_auth_header

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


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
        assert enter_command(page, "FLUSHALL").startswith("NOPERM")
        page.open("data/payroll")
        page.until(lambda: "payroll" in page.text("keys-note"), "the listing is refused")
        assert not page["keys-more"].is_displayed()
    finally:
        page.set_headers({})


@pytest.mark.sample(1)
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
    traffic, users = page.driver.traffic, f"{page.origin}/v1/users"
    traffic.forget()
    page.driver.request_without_prompt(users)
    page.until(lambda: users in traffic.status_by_url, "the node has answered")
    assert traffic.status_by_url[users] == 401
    page.driver.get("about:blank")
