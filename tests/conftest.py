"""Settings, hooks and fixtures for all tests. Shared helpers are in `tests/support/`."""

import random
import signal
from collections.abc import Iterator
from pathlib import Path

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from quorate._compiled import COMPILED
from quorate._process import settle_garbage_collector
from tests.support.processes.cluster import Cluster, MakeCluster, clusters
from tests.support.processes.steady_clock import steady_time
from tests.support.project.programs import require_programs
from tests.support.project.sampling import SEED_VARIABLE, sample_seed, unsampled_cases

hypothesis.settings.register_profile("fixed", derandomize=True, deadline=None)
hypothesis.settings.register_profile("explore", max_examples=2_000, deadline=None)
# Hypothesis draws the same examples in every run, so that a rare failure cannot fail an unrelated change. To search for
# new failures, run `make test ARGS="tests/property --hypothesis-profile=explore"`.
hypothesis.settings.load_profile("fixed")
# Keep Hypothesis from drawing the constants of imported modules. Otherwise its examples would depend on the tests that
# ran earlier in the same worker.
providers._get_local_constants = lambda: providers._local_constants

# Restore the handler of SIGINT. A shell makes background jobs ignore that signal, and every process under test would
# inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

EXTENDED_FOLDERS = {Path(__file__).with_name(name) for name in ("integration", "browser")}
"""Tests in these folders get the marker `extended` automatically. The real-process tests that `make test` runs are in
tests/smoke."""
PROCESS_FOLDERS = EXTENDED_FOLDERS | {Path(__file__).with_name("releases")}
"""Tests in these folders get the marker `integration`, which divides the slow tier, as do those that use a cluster."""


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.write_line(f"To repeat this sample of the tables' cases, set {SEED_VARIABLE}={sample_seed()}")


def pytest_sessionstart() -> None:
    """Tune the garbage collector, which would otherwise keep rescanning the millions of long-lived objects that pytest
    creates while it collects tests."""
    settle_garbage_collector()


def pytest_itemcollected(item: pytest.Function) -> None:
    if item.path.parent in EXTENDED_FOLDERS:
        item.add_marker("extended")
    if item.path.parent in PROCESS_FOLDERS or {"make_cluster", "shared_cluster"}.intersection(item.fixturenames):
        item.add_marker("integration")


@pytest.hookimpl(tryfirst=True)  # Add the markers before `-m` selects tests by them.
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in unsampled_cases(items, sample_seed()):
        item.add_marker("extended" if item.get_closest_marker("cheap_cases") else "slow")
    if COMPILED:  # Skip the tests that patch sources, because a compiled module cannot be patched.
        skip = pytest.mark.skip(reason="replaces what is compiled; run with QUORATE_PURE=1")
        for item in items:
            if item.get_closest_marker("sources"):
                item.add_marker(skip)


def pytest_collection_finish() -> None:
    settle_garbage_collector()


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        require_programs(*marker.args)


@pytest.fixture(autouse=True)
def seeded(request: pytest.FixtureRequest) -> None:
    """Seed `random`, from which in-process servers draw their pauses, so that such tests are repeatable."""
    random.seed(None if request.node.get_closest_marker("integration") else request.node.nodeid)


@pytest.fixture(autouse=True)
def check_signal_handlers() -> Iterator[None]:
    """Check that a test restores its signal handlers, which processes forked by later tests would inherit."""
    stopping = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    before = [signal.getsignal(number) for number in stopping]
    yield
    assert [signal.getsignal(number) for number in stopping] == before


@pytest.fixture
def make_cluster(tmp_path: Path) -> Iterator[MakeCluster]:
    """A function that starts a cluster: (nodes=3, engine="rocksdb", password=None, patient=False)."""
    yield from clusters(tmp_path)


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    """A running cluster of three nodes for one test, which may change or break it."""
    return make_cluster()


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running, patient cluster of three nodes, for all tests of a module; leave it as you found it."""
    for make in clusters(tmp_path_factory.mktemp("shared")):
        yield make(patient=True)


@pytest.fixture
def steady_clock(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep a stall of the machine from using up the clients' time limits."""
    with steady_time(request.module):
        yield
