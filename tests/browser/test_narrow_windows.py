"""The dashboard's actions stay in sight on a phone, and beside long names."""

from typing import Any

import pytest

from tests.browser.browser import Page

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]

HIDDEN_ACTIONS = """return [...document.querySelectorAll("button, nav a")].filter((one) => {
  const { left, right } = one.getBoundingClientRect();
  const frame = (one.closest(".scroll, nav") ?? document.documentElement).getBoundingClientRect();
  return one.checkVisibility() && (left < frame.left - 1 || right > frame.right + 1);
}).map((one) => one.textContent)"""


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [360, 1000])
def test_no_action_is_off_the_screen(page: Page, client: Any, width: int) -> None:
    kept, deleted = "w" * 64, "m" * 64
    client.hset(f"{kept}:key", "field" * 20, "value" * 100)
    client.set(f"{deleted}:key", 1)
    client.execute_command("KV.DROP", deleted)
    page.resize(width, 800)
    page.open_key(kept, "key")
    assert page.driver.execute_script(HIDDEN_ACTIONS) == []
    for view, actions in (
        ("buckets", f"#flush-{kept}"),
        ("buckets", "#undo-list button"),
        ("cluster", "#members button"),
    ):
        page.show(view)
        page.until(lambda actions=actions: page.all(actions), f"{actions} is there")
        assert page.driver.execute_script(HIDDEN_ACTIONS) == []
