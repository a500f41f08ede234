"""The dashboard's command line."""

from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys

from tests.browser.browser import Page
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
    enter_command,
)

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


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
    page.until(lambda: page.texts("#transcript .reply")[-1] == "Not run.", "the flush is declined")
    page["command"].send_keys("hgeta", Keys.TAB)
    assert page["command"].get_attribute("value") == "HGETALL "
    page["command"].send_keys(Keys.ARROW_UP)
    assert page["command"].get_attribute("value") == "FLUSHALL"
    assert client.exists("ordered:typed") and page.all("main img") == []
    page.check_errors_and_requests((*BUSY_MACHINE_ERRORS, "status of 400"))


def test_the_command_line_asks_about_what_it_sends(page: Page, client: Any) -> None:
    client.mset({"redis-db-5:a": 1, "redis-db-5:b": 1})
    page.open("commands")
    for line in ("SELECT 5", "MULTI", "flushdb", "DISCARD", "MULTI", "flushdb"):
        assert enter_command(page, line) in ("OK", "QUEUED")
    for line, named in (("EXEC", "2 keys"), ("kv.bucket redis-db-5 ttl=1", "2 keys"), ("FUNCTION FLUSH", "functions")):
        page["command"].send_keys(line, Keys.ENTER)
        page.until(page["confirm"].is_displayed, "the page asks")
        assert named in page.text("confirm-notes")
        page["confirm-no"].send_keys(Keys.ESCAPE)
        page.until(lambda: page.texts("#transcript .reply")[-1] == "Not run.", "it is declined")
    assert client.exists("redis-db-5:a", "redis-db-5:b") == 2
