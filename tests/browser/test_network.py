"""`status`, the banner and the matrix tell faults of the network apart, under real packet filters."""

import asyncio
import json
from contextlib import ExitStack

import pytest

from quorate_testing.trials.cluster import RealCluster
from quorate_testing.trials.ground import Skipped, command
from quorate_testing.trials.namespaces import namespaces
from tests.browser.browser import REPLACE_STATUS, Page, open_browser
from tests.support.processes.cluster import run_cli
from tests.support.processes.settled import eventually
from tests.support.protocols.user_examples import basic_auth_header
from tests.support.scenarios.network_reports import status_under

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("chromium", "chromedriver")]

_READ_MATRIX = """return [...document.querySelectorAll("#matrix tbody tr")].map((row) =>
    [...row.querySelectorAll("td")].map((cell) => cell.dataset.link))"""


class Filtered:
    """Five nodes in their own network namespaces, and the dashboard of n1."""

    def __init__(self, network, cluster, driver):
        self.network, self.cluster = network, cluster
        self.page = Page(driver, f"http://{cluster.nodes[1].member.http_address}")
        self.page.set_headers({"Authorization": basic_auth_header("default", cluster.password)})
        self.page.open("cluster")

    def status(self, *options):
        node = self.cluster.nodes[1].member.client_address
        return run_cli("status", "--node", node, "--password", self.cluster.password, *options).stdout.decode()

    def wait_for_faults(self, *expected):
        """Wait until `status` reports exactly these kinds and nodes, and return the texts."""
        found = []

        def are_reported():
            found[:] = json.loads(self.status("--json"))["network"]["faults"]
            return [(one["kind"], " ".join(sorted(one["nodes"]))) for one in found] == list(expected)

        eventually(f"status reports {expected}", are_reported)
        return [one["text"] for one in found]

    def wait_for_page(self, banner, source, target, link):
        def shows():
            rows = self.page.driver.execute_script(_READ_MATRIX)
            return banner in self.page.text("health") and rows[source - 1][target - 1] == link

        self.page.until(shows, f"the banner says '{banner}', and the link is {link}")


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("filtered")
    with ExitStack() as stack:
        try:
            network = stack.enter_context(namespaces(5, delays=False))
        except Skipped as reason:
            pytest.skip(str(reason))
        cluster = RealCluster(folder / "nodes", addresses=network.address, launcher=network.launcher)
        stack.callback(lambda: asyncio.run(cluster.close()))
        asyncio.run(cluster.start_all())
        yield Filtered(network, cluster, stack.enter_context(open_browser(folder / "chromium")))
        assert not any("this is a bug" in log.read_text() for log in cluster.folder.glob("*.log"))


@pytest.fixture
def filtered(running):
    asyncio.run(running.network.heal())
    asyncio.run(running.cluster.start_all())
    running.wait_for_faults()
    return running


@pytest.mark.needs("ip", "nft")
class TestWithPacketFilters:
    def test_a_killed_process_is_not_blamed_on_the_network(self, filtered):
        asyncio.run(filtered.cluster.nodes[3].kill())
        (text,) = filtered.wait_for_faults(("stopped", "n3"))
        filtered.wait_for_page(text, 1, 3, "cut")

    def test_a_dead_host_is_not_called_a_partition(self, filtered):
        command(*filtered.network.launcher(3), "nft", "add rule inet quorate faults drop")
        asyncio.run(filtered.cluster.nodes[3].kill())
        (text,) = filtered.wait_for_faults(("silent", "n3"))
        filtered.wait_for_page(text, 3, 1, "unknown")

    def test_status_shows_both_sides_of_a_partition(self, filtered):
        asyncio.run(filtered.network.split([4, 5]))
        (text,) = filtered.wait_for_faults(("partition", "n4 n5"))
        assert text in filtered.status()
        filtered.wait_for_page("network is split", 2, 5, "cut")

    def test_a_cut_between_two_nodes_is_not_called_a_dead_host(self, filtered):
        asyncio.run(filtered.network.cut(1, 3))
        asyncio.run(filtered.network.cut(3, 1))
        (text,) = filtered.wait_for_faults(("cut", "n1 n3"))
        filtered.wait_for_page(text, 1, 3, "cut")

    @pytest.mark.parametrize(("source", "target"), [(2, 4), (5, 3)], ids=["to the dialer", "from the dialer"])
    def test_a_one_way_cut_is_reported_with_its_direction(self, filtered, source, target):
        asyncio.run(filtered.network.cut(source, target))
        (text,) = filtered.wait_for_faults(("one-way", f"n{min(source, target)} n{max(source, target)}"))
        assert text.index(f"n{source}") < text.index(f"n{target}")
        filtered.wait_for_page(text, source, target, "one-way")

    def test_a_lossy_link_is_named_until_it_recovers(self, filtered):
        asyncio.run(filtered.network.lose_both_ways(4, 20))
        filtered.wait_for_faults(("lossy", "n4"))
        filtered.wait_for_page("link of n4 loses", 1, 4, "lossy")
        asyncio.run(filtered.network.heal())
        filtered.wait_for_faults()


def test_the_matrix_marks_only_the_direction_that_is_lossy_or_cut_and_follows_its_recovery(make_cluster, tmp_path):
    names = ["n1", "n2", "n3", "n4"]
    links = {("n1", "n4"): {"sent": 100, "lost": 9}, ("n3", "n2"): {"sign": "calling"}}
    node = make_cluster(nodes=1, patient=True)
    with open_browser(tmp_path / "browser") as driver:
        page = Page(driver, f"http://{node.members[0].http_address}")
        page.open("cluster")

        def show(status, expected):
            def marked_links():
                cells = [(row, *cell) for row, kinds in enumerate(driver.execute_script(_READ_MATRIX), 1)
                         for cell in enumerate(kinds, 1)]  # fmt: skip
                return len(cells) == 16 and [cell for cell in cells if cell[2] not in (None, "near")] == expected

            driver.execute_script(REPLACE_STATUS, json.dumps(status | {"warnings": []}))
            page.until(marked_links, f"the matrix marks {expected}")

        status = status_under(names, lambda *pair: pair == ("n3", "n2"), links)
        show(status, [(1, 4, "lossy"), (2, 3, "cut"), (3, 2, "one-way")])
        assert page.texts('#matrix [data-link="lossy"]')[0].startswith("9 %")
        assert (len(page.all("#matrix-legend li")), len(page.all("#network-faults li"))) == (4, 2)
        assert page.attribute("health", "data-level") == "warning"
        show(status_under(names, lambda *_: False), [])
        assert not page.all("#network-faults li")


def test_the_matrix_of_48_hosts_fits_a_window_and_keeps_names_as_text(make_cluster, tmp_path):
    names = ["<img src=x>", *(f"host-{number}" for number in range(2, 49))]
    links = {(name, "host-7"): {"sent": 100, "lost": 9} for name in names[20:]}
    status = status_under(names, lambda one, other: one == "host-30", links)
    node = make_cluster(nodes=1, patient=True)
    with open_browser(tmp_path / "chromium") as driver:
        page = Page(driver, f"http://{node.members[0].http_address}")
        page.resize(1_100, 1_100)
        page.open("cluster")
        driver.execute_script(REPLACE_STATUS, json.dumps(status | {"warnings": []}))
        page.until(lambda: len(page.all("#matrix tbody tr")) == len(names), "all hosts are shown")
        rows = driver.execute_script(_READ_MATRIX)
        assert (rows[0][29], rows[29][0], rows[40][6], rows[0][1]) == ("cut", "unknown", "lossy", "near")
        assert page["matrix"].size["width"] < 1_020 and page["matrix"].size["height"] < 1_000
        assert page.texts("#matrix tbody th") == names and page.all("main img") == []
