"""Drives the dashboard of a node in a headless browser, and checks the page's errors and requests afterwards."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from selenium.common.exceptions import (
    ElementClickInterceptedException,
    ElementNotInteractableException,
    InvalidArgumentException,
    NoSuchElementException,
    StaleElementReferenceException,
    TimeoutException,
)
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.wait import WebDriverWait

from tests.browser.drivers import Browser, start_browser
from tests.support.processes.cluster import EVENT_TIMEOUT_S

_RETRYABLE_EXCEPTIONS = (
    ElementClickInterceptedException,
    ElementNotInteractableException,
    NoSuchElementException,
    StaleElementReferenceException,
)
_ANSWERED_STATES = ("live", "degraded", "outage", "limited")
_LOADS_MAX = 5
DEADLINE_S = max(120.0, EVENT_TIMEOUT_S)
REPLACE_STATUS = """
const [fetched, status] = [window.fetch, arguments[0]];
window.fetch = (url, options) => String(url).endsWith("/cluster")
  ? Promise.resolve(new Response(status, { headers: { "Content-Type": "application/json" } }))
  : fetched(url, options);
"""
"""A script that makes the page poll the status document in its argument."""


class Page:
    """The dashboard of one node."""

    def __init__(self, driver: Browser, origin: str) -> None:
        self.driver = driver
        self.origin = origin

    def open(self, view: str = "overview") -> None:
        """Open the page again, without any earlier state."""
        traffic = self.driver.traffic

        def has_answered() -> bool:
            return self.attribute("connection", "data-state") in _ANSWERED_STATES

        for _ in range(_LOADS_MAX):
            self.driver.get("about:blank")
            traffic.forget()
            try:
                self.driver.get(f"{self.origin}/ui/#{view}")
            except InvalidArgumentException as error:
                if "beforeunload" not in str(error):
                    raise
                continue  # On a busy machine, Chromium's driver reports the last page's question about a draft late.
            try:
                self.until(lambda: has_answered() or traffic.has_network_changed, "the node has answered")
            except TimeoutException as error:
                error.add_note(f"The page shows {self.text('connection')!r}, and logs {traffic.errors}")
                raise
            if has_answered():
                return
        raise AssertionError("the machine's network has changed during every load of the page")

    def set_headers(self, headers: dict[str, str]) -> None:
        """Close the page, and add these headers to later requests. An open page would poll with the wrong credentials,
        and Chromium ignores clicks while it prompts for a password."""
        self.driver.get("about:blank")
        fields = [{"name": name, "value": {"type": "string", "value": value}} for name, value in headers.items()]
        self.driver.network.set_extra_headers(fields)

    def show(self, view: str) -> None:
        self.driver.find_element(By.CSS_SELECTOR, f'nav a[href="#{view}"]').click()
        self.until(self[f"view-{view}"].is_displayed, f"{view} is shown")

    def __getitem__(self, element_id: str) -> WebElement:
        return self.driver.find_element(By.ID, element_id)

    def all(self, selector: str) -> list[WebElement]:
        return self.driver.find_elements(By.CSS_SELECTOR, selector)

    def text(self, element_id: str) -> str:
        """Return the element's text, even while the page replaces the element."""
        return str(
            self.driver.execute_script("return document.getElementById(arguments[0])?.textContent ?? ''", element_id)
        )

    def texts(self, selector: str) -> list[str]:
        """Return the texts of all matching elements in one step, because the page may replace them between queries."""
        script = "return [...document.querySelectorAll(arguments[0])].map((element) => element.textContent)"
        return [str(text) for text in self.driver.execute_script(script, selector)]

    def click(self, element_id: str) -> None:
        """Click the element as soon as it exists and is clickable."""

        def clicked() -> bool:
            try:
                self[element_id].click()
            except _RETRYABLE_EXCEPTIONS:
                return False
            return True

        self.until(clicked, f"{element_id} could be clicked")

    def press(self, element_id: str) -> None:
        """Press a button with the keyboard. A click can hit another button if a poll moves the page meanwhile."""

        def pressed() -> bool:
            try:
                self[element_id].send_keys(Keys.ENTER)
            except _RETRYABLE_EXCEPTIONS:
                return False
            return True

        self.until(pressed, f"{element_id} could be pressed")

    def until_listed(self, holds: Callable[[], Any], what: str) -> None:
        """Wait until `holds()` is true, and keep clicking the key list's "more" button: a slow search may stop
        early."""
        more = "const more = document.getElementById('keys-more'); if (!more.hidden) more.click()"
        self.until(lambda: holds() or self.driver.execute_script(more), what)

    def attribute(self, element_id: str, name: str) -> str:
        script = "return document.getElementById(arguments[0])?.getAttribute(arguments[1]) ?? ''"
        return str(self.driver.execute_script(script, element_id, name))

    def until(self, holds: Callable[[], Any], what: str) -> None:
        WebDriverWait(self.driver, DEADLINE_S, 0.05).until(lambda _: holds(), what)

    def fill(self, element_id: str, text: str) -> None:
        self.until(lambda: self.all(f"#{element_id}"), f"{element_id} is there")
        self[element_id].clear()
        self[element_id].send_keys(text)

    def open_key(self, bucket: str, key: str) -> None:
        self.open(f"data/{quote(bucket, safe='')}/{quote(key, safe='')}")
        self.until(lambda: self.all("#entry-type"), "the key is shown")

    def edit(self, *buttons: str) -> None:
        """Click these elements, and wait until the page shows the updated key."""
        self.driver.execute_script("document.getElementById('entry-result').textContent = ''")
        for button in buttons:
            self.click(button)
        self.until(lambda: self.text("entry-result"), "the edit has ended")
        assert self.text("entry-result") in ("Saved.", "Deleted.")

    def resize(self, width: int, height: int, scheme: str = "light") -> None:
        viewport = {"width": width, "height": height}
        self.driver.browsing_context.set_viewport(self.driver.current_window_handle, viewport, device_pixel_ratio=1)
        self.driver.set_colour_scheme(scheme)

    def check_errors_and_requests(self, errors_of: tuple[str, ...] = ()) -> None:
        """Check that the console has only errors that match `errors_of`, and that the page has contacted no other
        host."""
        errors, urls = self.driver.traffic.take()
        unexpected = [text for text in errors if not any(expected in text for expected in errors_of)]
        assert not unexpected, unexpected
        # The browser loads its own start page before ours.
        foreign = [url for url in urls if not url.startswith((self.origin + "/", "data:", "chrome"))]
        assert not foreign, foreign


def create_orders(dynamodb: Any, name: str, count: int) -> Any:
    """Create a table with a global index, and four orders for each customer. `dynamodb` is boto3's resource."""

    def keys(*names: str) -> list[dict[str, str]]:
        return [{"AttributeName": one, "KeyType": kind} for one, kind in zip(names, ("HASH", "RANGE"), strict=True)]

    kinds = {"customer": "S", "number": "N", "state": "S"}
    index = {"IndexName": "by_state", "KeySchema": keys("state", "number"), "Projection": {"ProjectionType": "ALL"}}
    table = dynamodb.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": one, "AttributeType": kind} for one, kind in kinds.items()],
        KeySchema=keys("customer", "number"),
        GlobalSecondaryIndexes=[index],
    )
    with table.batch_writer() as batch:
        for number in range(count):
            key = {"customer": f"customer-{number // 4}", "number": number}
            more = {"state": ("open", "paid")[number % 2], "total": 5 + number % 90, "tags": {"gift", "express"}}
            batch.put_item({**key, **more, "address": {"city": "Oslo", "floor": number % 7}})
    return table


@contextmanager
def open_browser(profile: Path) -> Iterator[Browser]:
    with start_browser(profile) as driver:
        driver.set_page_load_timeout(DEADLINE_S)
        yield driver
