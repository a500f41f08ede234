"""A pytest plugin that writes each test's result to a journal, and leaves out the tests that have passed before."""

from pathlib import Path
from typing import Any, Final

import pytest

from tests.release_check.journal import Journal, Result

_REASON_LENGTH_MAX: Final = 200


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", metavar="FILE", help="record results in this file, and resume from it")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        passed = set(config.workerinput["passed"])
    else:
        journal = Journal(Path(config.getoption("journal")))
        passed = journal.passed_names()
        config.pluginmanager.register(Recorder(journal))
    config.pluginmanager.register(Resumption(passed))


class Resumption:
    def __init__(self, passed: set[str]) -> None:
        self._passed = passed

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        """Send the list to a worker of xdist. One that replaces a crashed worker would read a longer journal."""
        node.workerinput["passed"] = list(self._passed)

    @pytest.hookimpl(trylast=True)  # The samples of tables must be drawn from all cases.
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._passed])
        items[:] = [item for item in items if item.nodeid not in self._passed]

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK


class Recorder:
    """Records a failure immediately, but a success only after the test's teardown."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._running: dict[str, Result] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._journal.append(Result(report.nodeid, report.outcome, reason=_reason_of(report)))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._running.setdefault(report.nodeid, Result(report.nodeid, "passed"))
        if result.outcome == "failed":
            return
        result.seconds = round(result.seconds + report.duration, 3)
        if not report.passed:
            result.outcome = report.outcome
            result.reason = _reason_of(report)
        if report.failed or report.when == "teardown":
            self._journal.append(result)


def _reason_of(report: pytest.TestReport | pytest.CollectReport) -> str:
    if hasattr(report, "wasxfail"):
        text = f"expected to fail: {report.wasxfail}"
    elif report.skipped:
        text = report.longrepr[2].removeprefix("Skipped: ")
    elif crash := getattr(report.longrepr, "reprcrash", None):
        text = crash.message
    else:
        text = report.longreprtext.rpartition("\n")[2]
    return text.partition("\n")[0][:_REASON_LENGTH_MAX]
