"""Finding keys in the dashboard's Data view."""

from typing import Any

import pytest
import redis
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys

from tests.browser.browser import Page
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
    typed,
)
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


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
    page.until(lambda: not page.texts("#keys a"), "the key is no longer listed")
    assert client.exists("vets:rex", "pets:rex") == 1
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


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


def test_a_search_finds_every_reading_of_its_text(page: Page, client: Any) -> None:
    keys = ("a?b=1", "a[0].x", "a\\b", "axb", "odd:a", "z*")
    client.mset({f"odd:{key}": "1" for key in keys})
    page.open("data/odd")
    search_keys(page, "a[", "a[0].x")
    search_keys(page, "a?b", "a?b=1", "a\\b", "axb")
    search_keys(page, "odd:a[0]", "a[0].x")
    search_keys(page, "a\\", "a\\b")
    search_keys(page, "odd:z", "z*")
    search_keys(page, "odd:a", *keys[:-1])
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


def test_the_data_view_follows_a_first_key_a_flush_and_a_rollback(page: Page, client: Any) -> None:
    def shows(keys: list[str], value: str) -> None:
        def holds() -> bool:
            is_listed = bool(page.all("#pick-fresh"))
            return (page.texts("#keys a"), is_listed, typed(page, "value")) == (keys, bool(keys), value)

        page.until(holds, f"the view shows {keys}")

    page.open("data/fresh")
    page.click("key-new")
    page.fill("new-key", "first")
    page.fill("value", "1" + Keys.ENTER)
    shows(["first"], "1")
    client.execute_command("KV.DROP", "fresh")
    shows([], "")
    client.execute_command("KV.SWAP", "ROLLBACK", "fresh")
    shows(["first"], "1")
    page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
