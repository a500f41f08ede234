"""The Activity view shows sizes, the clients of hot keys, and the parts of slow commands."""

import re
from typing import Any

import pytest

from tests.browser.browser import Page
from tests.browser.console import BUSY_MACHINE_ERRORS

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]
NAME = "<b>shop</b>"


def test_activity_names_clients_as_text_and_has_the_sizes_of_buckets_without_properties(
    page: Page, client: Any
) -> None:
    client.client_setname(NAME)
    client.config_set("slowlog-log-slower-than", 0)
    client.set("unconfigured:hot", "x" * 50_000)
    client.eval("for i = 1, 20000000 do end", 0)
    client.config_set("slowlog-log-slower-than", -1)
    page.open("activity")
    page.until(lambda: client.get("unconfigured:hot") and NAME in page.text("hot-keys"), "its client is named")
    assert NAME in page.text("slow-commands") and "own work" in page.text("slow-commands")
    page.until(lambda: re.search(r"unconfigured\D+4[89]\.\d KiB", page.text("bucket-usage")), "it has a size")
    assert page.all("main b") == []
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
