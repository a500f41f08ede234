"""Clusters with a table."""

import pytest

from tests.support.clusters.table_cluster import TableCluster


@pytest.fixture
def cluster() -> TableCluster:
    return TableCluster()


@pytest.fixture(scope="module")
def shared() -> TableCluster:
    """One node, with a table whose key is the string `pk`."""
    cluster = TableCluster(1)
    cluster.create()
    return cluster
