"""Steps and constants that the tests of the dashboard's views share."""

import http.client
from urllib.parse import quote

from selenium.webdriver.common.keys import Keys

from tests.browser.browser import DEADLINE_S, Page
from tests.support.processes.cluster import Cluster

HOSTILE_MARKUP = "<img src=x onerror=\"document.title='run'\"><script>document.title='run'</script>"
HOUR_S = 3_600
BUSY_MACHINE_ERRORS = ("status of 503", "status of 504")
"""Errors of polls that fail on a busy machine. The page repeats such a poll."""
REFUSALS = (*BUSY_MACHINE_ERRORS, "status of 400", "status of 409", "status of 412")
BUCKETS = ("carts", "latest", "ordered")
"""A bucket of each kind: siblings, last write wins, and no conflicts."""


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


def enter_command(page: Page, line: str) -> str:
    """Type a command, and return the text of its reply."""
    count = len(page.all("#transcript > li"))
    page["command"].send_keys(line, Keys.ENTER)
    page.until(lambda: len(page.all("#transcript > li > .reply:not(.note)")) > count, f"{line} is answered")
    return page.texts("#transcript > li > .reply")[-1]


def answer(page: Page, result_id: str, *buttons: str) -> str:
    """Click these elements, and return the text that then appears in the element `result_id`."""
    page.driver.execute_script("document.getElementById(arguments[0]).textContent = ''", result_id)
    for button in buttons:
        page.click(button)
    page.until(lambda: page.text(result_id) not in ("", "Working …"), "the change has ended")
    return page.text(result_id)


def refusal(page: Page, *buttons: str, result_id: str = "entry-result") -> str:
    text = answer(page, result_id, *buttons)
    assert text.startswith("Not done")
    return text


def lose_next_reply(page: Page) -> None:
    """Let the page's next write of a key or item reach the node, and then fail as if the connection had broken."""
    page.driver.execute_script(
        """const fetched = window.fetch;
        window.fetch = async (url, options) => {
          const operation = options.headers["X-Amz-Target"] ?? `${options.method} ${url}`;
          if (!/(Put|Update|Delete)Item|POST .*entry/.test(operation)) return fetched(url, options);
          window.fetch = fetched;
          await fetched(url, options);
          throw new TypeError("the connection has broken");
        }"""
    )


def typed(page: Page, element_id: str) -> str:
    return str(page.driver.execute_script("return document.getElementById(arguments[0])?.value ?? ''", element_id))
