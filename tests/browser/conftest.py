"""One browser and one node, which the tests of the dashboard's views share."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import redis

from tests.browser.browser import DEADLINE_S, Page, open_browser
from tests.support.processes.cluster import Cluster, clusters


@pytest.fixture(scope="package")
def driver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with open_browser(tmp_path_factory.mktemp("chromium")) as found:
        yield found


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of a single node, so that no request can time out waiting for another process."""
    with contextmanager(clusters)(tmp_path_factory.mktemp("console")) as make:
        cluster = make(nodes=1, patient=True)
        cluster.output("bucket", "set", "ordered", "conflicts=none")
        cluster.output("bucket", "set", "latest", "conflicts=lww")
        yield cluster


@pytest.fixture
def client(node: Cluster) -> Iterator[Any]:
    with redis.Redis(port=int(node.address().rpartition(":")[2]), socket_timeout=DEADLINE_S) as found:
        yield found


@pytest.fixture
def page(driver: Any, node: Cluster) -> Page:
    found = Page(driver, f"http://{node.members[0].http_address}")
    found.resize(1500, 1000)
    return found
