"""The pytest plugin: the fixtures `quorate_cluster` and `quorate_db` give each test an empty store.

pytest loads this module in every run, so it is a package of its own, and imports Quorate only when a test needs it.
Each process, such as a worker of xdist, keeps one cluster for each set of options, and resets it between tests.
`quorate_session_cluster` is a separate cluster, which is never reset.
"""

from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from quorate import Client, LocalCluster

_CLUSTER = pytest.StashKey["LocalCluster"]()
_LOG_LINES = 30


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("quorate_session_nodes", "Start quorate_session_cluster with this many nodes, before any import.")
    parser.addini("quorate_session_as_redis", "Make quorate_session_cluster act as one Redis server.", "bool", False)


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the session's cluster before a conftest.py can import an application that connects."""
    if early_config.getini("quorate_session_nodes"):
        _start_session_cluster(early_config)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Isolate a test's other fixtures too. One that empties a bucket may run before `quorate_cluster`."""
    uses_cluster = {"quorate_cluster", "quorate_session_cluster"}.intersection(getattr(item, "fixturenames", ()))
    with _refuse_other_clusters() if uses_cluster else nullcontext():
        yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "quorate(nodes=1, as_redis=False): the options of the fixture quorate_cluster")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Show the end of the nodes' log with a failed test."""
    report = (yield).get_result()
    cluster = item.stash.get(_CLUSTER, None) or item.config.stash.get(_CLUSTER, None)
    if report.failed and cluster is not None and not cluster.closed:
        report.sections.append(("Quorate's log", "\n".join(cluster.log().splitlines()[-_LOG_LINES:])))


@pytest.fixture(scope="session")
def _quorate_clusters() -> Iterator[dict[tuple[int, bool], LocalCluster]]:
    clusters: dict[tuple[int, bool], LocalCluster] = {}
    yield clusters
    for cluster in clusters.values():
        cluster.close()


@pytest.fixture
def quorate_options() -> dict[str, Any]:
    """The default options of `quorate_cluster`. Override this fixture to change them, for example in conftest.py."""
    return {}


@pytest.fixture
def quorate_cluster(
    request: pytest.FixtureRequest,
    quorate_options: dict[str, Any],
    _quorate_clusters: dict[tuple[int, bool], LocalCluster],
) -> Iterator[LocalCluster]:
    """An empty local cluster. Choose its kind with `@pytest.mark.quorate(nodes=3, as_redis=True)`.

    During the test, QUORATE_NODE names the cluster, so `quorate.connect()` and the command line find it. A Python
    client of any cluster but a local one raises `CallerError`.
    """
    import quorate  # noqa: PLC0415 - see the module's docstring

    nodes, as_redis = kind = _cluster_kind(request.node, quorate_options)
    cluster = _quorate_clusters.get(kind)
    if cluster is not None:
        try:
            cluster.reset()
        except quorate.QuorateError:  # An earlier test has closed or broken this cluster.
            cluster.close()
    if cluster is None or cluster.closed:
        cluster = _quorate_clusters[kind] = quorate.local(nodes, as_redis=as_redis)
    request.node.stash[_CLUSTER] = cluster
    with _direct_clients_to(cluster):
        yield cluster
    cluster.close_clients()


@pytest.fixture
def quorate_db(quorate_cluster: LocalCluster) -> Client:
    """A client of `quorate_cluster`."""
    return quorate_cluster.client


@pytest.fixture(scope="session")
def quorate_session_cluster(pytestconfig: pytest.Config) -> LocalCluster:
    """A local cluster that keeps its data, and that QUORATE_NODE names, until the test run ends."""
    return pytestconfig.stash.get(_CLUSTER, None) or _start_session_cluster(pytestconfig)


def _start_session_cluster(config: pytest.Config) -> LocalCluster:
    import quorate  # noqa: PLC0415 - see the module's docstring

    nodes = str(config.getini("quorate_session_nodes") or 1)
    cleanup = ExitStack()
    config.add_cleanup(cleanup.close)
    try:
        cluster = quorate.local(int(nodes), as_redis=config.getini("quorate_session_as_redis"))
    except (ValueError, quorate.CallerError) as error:
        raise pytest.UsageError(f"quorate_session_nodes must be a number of nodes: {error}") from None
    config.stash[_CLUSTER] = cleanup.enter_context(cluster)
    cleanup.enter_context(_direct_clients_to(cluster))
    return cluster


@contextmanager
def _direct_clients_to(cluster: LocalCluster) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch, _refuse_other_clusters():
        for setting in ("USER", "PASSWORD", "TLS", "CA", "CERTIFICATE"):  # These variables belong to another cluster.
            patch.delenv(f"QUORATE_{setting}", raising=False)
        patch.setenv("QUORATE_NODE", cluster.address)
        yield


@contextmanager
def _refuse_other_clusters() -> Iterator[None]:
    from quorate.client.isolation import ISOLATION  # noqa: PLC0415 - see the module's docstring

    ISOLATION.holders += 1
    try:
        yield
    finally:
        ISOLATION.holders -= 1


def _cluster_kind(test: pytest.Item, defaults: dict[str, Any]) -> tuple[int, bool]:
    """Return `nodes` and `as_redis`. A test's marker overrides those of its class and module, and the defaults."""
    options: dict[str, Any] = {"nodes": 1, "as_redis": False} | defaults
    markers = list(test.iter_markers("quorate"))
    for marker in reversed(markers):
        options |= marker.kwargs
    if options.keys() != {"nodes", "as_redis"} or any(marker.args for marker in markers):
        pytest.fail("quorate_cluster takes only the keyword options nodes and as_redis", pytrace=False)
    return options["nodes"], options["as_redis"]
