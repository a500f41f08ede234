"""While nodes stop, the dashboard's confirmations stay true, and the page adds no flag by itself."""

from pathlib import Path
from typing import Any

import pytest

from quorate.cli.connections.link import Link
from quorate.interface.calls.members import ShowTransfers
from tests.browser.browser import Page
from tests.browser.console import REFUSALS, answer, refusal
from tests.browser.dialogs import next_question, question
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import free_base_port, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("chromium", "chromedriver")]


def test_no_dialog_hides_what_a_stopped_node_costs(driver: Any, tmp_path: Path) -> None:
    port = free_base_port()
    with UpProcess(tmp_path / "data", port, "--nodes", "5") as up, Link(up.wait_for("ready")["nodes"]["n1"]) as link:

        def local(*arguments: str) -> None:
            assert run_cli("local", *arguments, "--node", f"127.0.0.1:{port + 1}").returncode == 0

        page = Page(driver, f"http://127.0.0.1:{port + 101}")
        page.resize(1_440, 1_000)
        link.command("SET", "carts:alice", "milk")
        page.open("cluster")
        page.fill("weight-of-n2", "0")
        assert "weight must be at least 1" in refusal(page, "weigh-n2", result_id="membership-result")

        assert "given up" not in question(page, "leave-n5")
        local("kill", "n5")
        assert "given up" in next_question(page, "confirm-yes")
        assert not page["confirm-flag-stopped"].is_selected() and link.call(ShowTransfers()).plan is None
        assert "w=1" in next_question(page, "confirm-flag-stopped")
        page.click("confirm-no")

        local("kill", "n4")
        page.show("buckets")
        for button in ("flush-all", "flush-carts"):
            text = refusal(page, button, result_id="buckets-result")
            assert "n4, n5" in text and "--" not in text
        local("start", "n4")
        assert link.command("GET", "carts:alice") == b"milk"

        page.show("cluster")
        local("add", "n6")
        page.until(lambda: page.all("#join-n6"), "the candidate is listed")
        local("kill", "n6")
        assert "n6: no longer asking" in question(page, "join-n6")
        answer(page, "membership-result", "confirm-yes")
        assert "n6" in question(page, "abort") and link.call(ShowTransfers()).plan is not None
        assert answer(page, "membership-result", "confirm-yes") == "The change is aborted."
        assert link.call(ShowTransfers()).plan is None

        question(page, "leave-n5")
        assert not page["confirm-flag-stopped"].is_selected(), "a flag does not outlive its dialog"
        next_question(page, "confirm-flag-stopped")
        assert answer(page, "membership-result", "confirm-yes") == "The change has begun."
        page.until(lambda: not page.all("#member-n5"), "n5 has left")
        page.check_errors_and_requests(REFUSALS)
        driver.get("about:blank")


def test_a_replacement_offers_each_remedy_only_once_it_is_needed(driver: Any, tmp_path: Path) -> None:
    port = free_base_port()
    with UpProcess(tmp_path / "data", port) as up, Link(up.wait_for("ready")["nodes"]["n1"]) as link:
        link.command("KV.BUCKET", "bank", "conflicts=none", "n=1")
        page = Page(driver, f"http://127.0.0.1:{port + 101}")
        page.resize(1_440, 1_000)
        page.open("cluster")
        page.until(lambda: link.call(ShowTransfers()).plan is None, "the bucket has one replica")
        link.command("MSET", *[word for number in range(12) for word in (f"bank:{number}", "1")])
        for arguments in (("add", "n4"), ("kill", "n3")):
            assert run_cli("local", *arguments, "--node", f"127.0.0.1:{port + 1}").returncode == 0

        assert "given up" in question(page, "replace-n3")
        text = next_question(page, "confirm-flag-stopped")
        assert "'bank'" in text and "--" not in text and not page["confirm-yes"].is_enabled()
        next_question(page, "confirm-flag-accept_partial_transactions")
        assert page["confirm-yes"].is_enabled()
        next_question(page, "confirm-flag-stopped")
        assert [box.is_selected() for box in page.all("#confirm input")] == [False]
        next_question(page, "confirm-flag-stopped")
        next_question(page, "confirm-flag-delete_buckets")
        assert answer(page, "membership-result", "confirm-yes") == "The change has begun."
        page.until(lambda: page.all("#member-n4") and not page.all("#member-n3"), "n3 is replaced")
        assert link.command("DBSIZE") == 0
        page.check_errors_and_requests(REFUSALS)
        driver.get("about:blank")
