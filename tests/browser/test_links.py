"""The dashboard shows the links of a cluster with regions."""

import json
from pathlib import Path

import pytest

from tests.browser.browser import REPLACE_STATUS, Page, open_browser
from tests.support.clusters.narrow_cluster import NarrowCluster
from tests.support.processes.cluster import MakeCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("chromium", "chromedriver")]


def test_a_backlog_and_an_unstable_pair_are_shown(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """A real node serves the page, and a simulated cluster supplies the status."""
    regions = NarrowCluster(5e5)
    for _ in range(3):
        regions.cut(1, 3)
        regions.heal()
        regions.world.run(100)
    regions.burst(200, 50_000)
    regions.world.run(8_000)
    status = regions.call(regions.nodes[1].admin.inspection.status).document
    node = make_cluster(nodes=1, patient=True)
    with open_browser(tmp_path / "chromium") as driver:
        page = Page(driver, f"http://{node.members[0].http_address}")
        page.open()
        driver.execute_script(REPLACE_STATUS, json.dumps(status))
        page.until(lambda: "n1 keeps reconnecting to n3" in page.texts("main")[0], "the pair is named")
        page.show("cluster")
        page.until(lambda: "eu to us" in page.text("links"), "the link is listed")
        assert f"in {status['links'][0]['catch_up_s']} s" in page.text("links")
