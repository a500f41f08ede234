"""Reads the dashboard's confirmations."""

from tests.browser.browser import Page


def question(page: Page, button: str) -> str:
    """Click this element, and return the text of the dialog that opens."""
    page.click(button)
    page.until(page["confirm"].is_displayed, "the page asks")
    return page.text("confirm")


def next_question(page: Page, button: str) -> str:
    """Click this element of the open dialog, and return the text of the one that follows."""
    before = page.text("confirm")
    page.click(button)
    page.until(lambda: page.text("confirm") != before, "the page asks again")
    return page.text("confirm")
