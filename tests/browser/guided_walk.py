"""Clicks through the dashboard's guided walk, and reads what it shows."""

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


def is_waiting(page: Page) -> bool:
    """A busy machine may take long enough to stall the walk, which then continues by itself."""
    return page.attribute("walk", "data-phase") in ("waiting", "stalled")


def wait_for_step(page: Page, name: str) -> None:
    """Wait until the walk stands at the step `name`, and offers the next one."""
    page.until(lambda: page.texts('#walk[data-phase="ready"] [aria-current="step"]') == [name], f"{name} is reached")


def wait_for_detour(page: Page, phase: str, text: str) -> None:
    """Wait until the walk is "blocked", "stalled" or "lost", and its explanation includes `text`."""
    selector = f'#walk[data-phase="{phase}"] #walk-story'
    page.until(lambda: text in "".join(page.texts(selector)), f"the walk is {phase} by {text}")


def take_step(page: Page) -> None:
    """Click the walk's button, and wait until the next step is reached."""
    page.until(page["walk"].is_displayed, "the walk is shown")
    page.until(lambda: not is_waiting(page), "a step is offered")
    is_first = page.attribute("walk", "data-phase") == "idle"
    wanted = "1" if is_first else str(int(page.attribute("walk", "data-step")) + 1)
    page.press("walk-start" if is_first else "walk-next")
    page.until(lambda: not is_waiting(page), "the step has ended")
    reached = (page.attribute("walk", "data-phase"), page.attribute("walk", "data-step"))
    assert reached == ("ready", wanted), page.text("walk-story")


def has_next_step(page: Page) -> bool:
    return page.attribute("walk", "data-phase") == "idle" or page["walk-next"].is_displayed()


def shown_copies(page: Page, element_id: str = "walk-copies") -> list[dict[str, Any]]:
    """For each side of the network, the values, clock and hints on each node's card."""
    return page.driver.execute_script(_READ_CARDS, element_id)
