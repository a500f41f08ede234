"""What the dashboard shows about nodes, hosts and their jobs."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.interface.calls.restores import AbortRestore, StartRestore
from quorate.interface.reports.node_report import OverloadReport
from quorate.metadata.bucket_epochs import Restore
from tests.browser.browser import Page
from tests.browser.console import (
    BUSY_MACHINE_ERRORS,
)
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import free_base_port
from tests.support.scenarios.network_reports import status_under

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]


def test_the_console_describes_a_membership_change_and_offers_abort_only_while_that_is_possible(page: Page) -> None:
    draw = """const [stage, done] = arguments;
        import("./membership.js").then(({ drawTransfer }) => {
          drawTransfer({ plan: "1f", stage, joining: ["n4"] }, []);
          done([document.getElementById("transfer").textContent, Boolean(document.getElementById("abort"))]);
        })"""
    page.open("cluster")
    for stage, may_abort in (("connect", True), ("read old", True), ("read new", False)):
        text, has_button = page.driver.execute_async_script(draw, stage)
        assert text.startswith("n4 joins. ") and "undefined" not in text and has_button == may_abort


def test_the_summary_gives_the_reason_why_a_host_is_not_ready(page: Page) -> None:
    judge = """const [members, done] = arguments;
        import("./health.js").then(({ judge }) =>
          done(judge({ members }, {}, { defaults: { n: 1, r: 1, w: 1 }, buckets: [] }, false)))"""
    report = {"state": "up", "not_ready_because": "a reason", "cannot_vote_because": "another"}
    page.open("cluster")
    summary = page.driver.execute_async_script(
        judge, [{"name": f"h1.{n}", "host": "h1", "report": report} for n in (1, 2)]
    )
    warnings = [one["text"] for one in summary["findings"] if one["level"] == "warning"]
    assert warnings == ["h1 is not ready: a reason.", "h1 cannot vote: another."]


def test_the_summary_adds_up_a_hosts_writes_with_one_copy(page: Page) -> None:
    judge = """const [cluster, done] = arguments;
        import("./health.js").then(({ judge }) => done(judge(cluster, {}, { defaults: { n: 3, w: 2 } }, false)))"""
    status = status_under(["h1.1", "h1.2", "h2.1", "h3.1"], lambda one, other: one[:2] != other[:2])
    for member in status["members"][:2]:
        member["report"]["single_copy_writes"] = 21
    page.open("cluster")
    findings = page.driver.execute_async_script(judge, status)["findings"]
    assert [one["level"] for one in findings if "42 writes" in one["text"]] == ["warning"]


def test_the_summary_names_overloaded_hosts_and_their_users(page: Page) -> None:
    judge = """const [members, done] = arguments;
        import("./health.js").then(({ judge }) =>
          done(judge({ members }, {}, { defaults: { n: 1, r: 1, w: 1 }, buckets: [] }, false)))"""
    overload = OverloadReport(is_overloaded=True, gave_up_per_s=20, users={"shop": 0.9}, addresses={"10.0.0.5": 1.0})
    report = {"state": "up", "overload": msgspec.to_builtins(overload)}
    members = [{"name": f"h1.{n}", "host": "h1", "report": report} for n in (1, 2)]
    earlier_release = {"name": "h2", "host": "h2", "report": {"state": "up"}}
    page.open("cluster")
    summary = page.driver.execute_async_script(judge, [*members, earlier_release])
    (warning,) = [one["text"] for one in summary["findings"] if one["level"] == "warning"]
    assert summary["level"] == "warning" and warning.startswith("h1 is overloaded")
    assert all(part in warning for part in ("40/s", "`shop` 90", "`10.0.0.5` 100"))


def test_the_overview_shows_a_long_job_while_it_runs(page: Page, client: Any) -> None:
    def shows_restore() -> bool:
        client.execute_command("KV.RESTORE", "PROGRESS", "20261223T161500Z", 2_500, 10_000)
        return "2,500 of 10,000" in page.text("jobs")

    page.open()
    page.until(shows_restore, "the job is listed")
    page.until(lambda: not page["jobs-card"].is_displayed(), "the job is gone")


def test_the_summary_gives_both_commands_of_an_unfinished_restore(page: Page, client: Any) -> None:
    start = StartRestore(Restore("load", (b"restored",), (b"restored",), "quorate restore /backups"))
    number = start.read_reply(client.execute_command(*start.words())).id
    try:
        page.open()
        commands = {"quorate restore /backups", f"quorate restore --abort {number}"}
        page.until(lambda: commands <= set(page.texts("#health-findings code")), "both commands are shown")
    finally:
        client.execute_command(*AbortRestore(number).words())


@pytest.mark.slow
def test_the_cluster_summary_shows_that_a_node_was_killed(driver: Any, tmp_path: Path) -> None:
    up = UpProcess(tmp_path / "data", free_base_port(), "--nodes", "3")
    try:
        port = int(up.wait_for("ready")["nodes"]["n1"].rpartition(":")[2])
        page = Page(driver, f"http://127.0.0.1:{port + 100}")
        page.resize(1500, 1000)
        page.open()
        page.until(lambda: page.text("tile-nodes") == "3 of 3", "all nodes are up")
        page.until(lambda: page.attribute("health", "data-level") == "good", "a fresh cluster is green")
        assert "one machine" in page.text("health-findings")
        page.until(lambda: page.all("#local-n2-kill"), "the faults are offered")
        assert not page.all("#local-n1-kill"), "the page could not start its own node again"
        page.fill("locate-bucket", "carts")
        page.fill("locate-key", "alice")
        page.press("locate-go")
        page.until(lambda: len(page.all("#ring .rank")) == 3, "the ring shows the replicas")
        page.press("local-n3-kill")
        page.until(lambda: "1 of 3 nodes is down" in page.text("health-title"), "the summary says so")
        page.until(lambda: "n3 is not running" in page.text("health-findings"), "it names the node")
        page.press("local-n2-kill")
        page.until(lambda: page.attribute("health", "data-level") == "error", "no quorum is left")
        assert (page.attribute("connection", "data-state"), page.text("connection")) == ("outage", "2 of 3 down")
        for name in ("n2", "n3"):
            page.press(f"local-{name}-start")
            page.until(lambda name=name: page.attribute(f"local-{name}", "data-state") == "running", "it runs")
        page.until(lambda: page.text("tile-nodes") == "3 of 3", "all nodes are back")
        page.until(lambda: "down" not in page.text("health-title"), "the summary says so")
        page.until(lambda: page.attribute("charts", "data-points") not in ("", "0"), "the charts have a history")
        page.show("cluster")
        page.until(lambda: len(page.all("#members tbody tr")) == 3, "the members are listed")
        assert page.all("#weigh-n1") and not page.all("#leave-n1"), "n=3 needs all three"
        page.until(lambda: page.text("connection") == "live", "the header is green again")
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
    finally:
        up.end()
    page.until(lambda: page.attribute("connection", "data-state") == "lost", "the page notices that its node is gone")


@pytest.mark.slow
def test_the_console_shows_hosts_and_only_the_workers_in_trouble(driver: Any, tmp_path: Path) -> None:
    up = UpProcess(tmp_path / "data", free_base_port(), "--nodes", "2", "--workers", "2")
    try:
        port = int(up.wait_for("ready")["nodes"]["n1.1"].rpartition(":")[2])
        page = Page(driver, f"http://127.0.0.1:{port + 100}")
        page.open()
        page.until(lambda: len(page.all("#nodes tbody tr")) == len(page.all("#ring .arc")) == 2, "hosts are shown")
        page.press("local-n2.2-kill")
        page.until(lambda: page.texts("#nodes .worker") == ["n2.2"], "the dead worker has a row")
        page.until(lambda: page.attribute("node-n2", "data-state") == "degraded", "its host is marked")
        page.press("nodes-workers-n1")
        page.until(lambda: page.texts("#nodes .worker") == ["n1.1", "n1.2", "n2.2"], "a host can be expanded")
        page.show("cluster")
        page.until(lambda: page.all("#weigh-n1") and page.texts("#members .worker") == ["n2.2"], "members are hosts")
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)
    finally:
        up.end()
