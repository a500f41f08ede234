"""Clicks through the dashboard's guided walk, and reads what it shows."""

from __future__ import annotations

from typing import Any

from tests.browser.browser import Page

_READ_CARDS = """
const texts = (parent, selector) => [...parent.querySelectorAll(selector)].map((one) => one.textContent);
return [...document.querySelectorAll(`#${arguments[0]} .side`)].map((side) =>
  Object.fromEntries([...side.children].map((card) => [card.dataset.node, {
    values: texts(card, ".record .version"),
    clock: texts(card, ".record .clock .mono").join(),
    hints: [...card.querySelectorAll(".hint")].flatMap((hint) =>
      texts(hint, ".for")[0].match(/n\\d[\\d.]*/g).map((replica) => [replica, texts(hint, ".version")])).sort(),
  }])));
"""


def take_step(page: Page) -> None:
    """Click the walk's button, and wait until the step has ended."""
    is_first = page.attribute("walk", "data-phase") == "idle"
    wanted = "1" if is_first else str(int(page.attribute("walk", "data-step")) + 1)
    button = "walk-start" if is_first else "walk-next"
    page.until(lambda: page[button].is_displayed() and page[button].is_enabled(), "the step is offered")
    page.click(button)
    page.until(lambda: page.attribute("walk", "data-phase") == "waiting", "the step has ended")
    assert page.attribute("walk", "data-step") == wanted, page.text("walk-result")


def shown_copies(page: Page, element_id: str = "walk-copies") -> list[dict[str, Any]]:
    """For each side of the network, the values, clock and hints on each node's card."""
    return page.driver.execute_script(_READ_CARDS, element_id)
