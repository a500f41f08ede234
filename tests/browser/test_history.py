"""The dashboard shows how far the history reaches, and why it has stopped."""

import pytest

from quorate.cli.connections.link import Link
from tests.browser.browser import Page, open_browser

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("chromium", "chromedriver")]


def test_the_latest_second_and_an_absent_destination_are_shown(make_cluster, tmp_path):
    cluster, backups = make_cluster(nodes=1, patient=True), tmp_path / "<b>backups"
    cluster.output("backup", str(backups), "--history")
    with open_browser(tmp_path / "chromium") as driver, Link(cluster.address()) as link:
        page = Page(driver, f"http://{cluster.members[0].http_address}")
        page.open()
        page.until(lambda: f"{backups} can restore up to 20" in page.text("recovery-note"), "the second is shown")
        backups.rename(tmp_path / "unmounted")
        page.until(
            lambda: link.document("KV.BACKUP", "SHIP") and "history of n1 is interrupted" in page.texts("main")[0],
            "the outage is shown",
        )
