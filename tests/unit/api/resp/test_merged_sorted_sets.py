"""Sorted sets and HyperLogLogs merge the changes that clients make on both sides of a partition."""

from math import inf
from typing import Any

import pytest

from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

LEFT, RIGHT = 1, 5
"""One node on each side of the partition."""
HEALING_MS = 5_000


class Clients:
    """One client at a node on each side of a partition, which begins when `start_partition` is called."""

    def __init__(self) -> None:
        self.cluster = SmallCluster(size=5)
        self._client_by_node = {
            node: ClusterClient(self.cluster, server_of(self.cluster, node)) for node in (LEFT, RIGHT)
        }

    def call(self, node: int, *arguments: bytes | str | float) -> Any:
        """Send a command to this node, and return its reply."""
        return self._client_by_node[node].call(*arguments)

    def start_partition(self) -> None:
        for one in (1, 2):
            for other in (3, 4, 5):
                self.cluster.cut(one, other)

    def merge(self) -> None:
        self.cluster.heal(introduced=True)
        self.cluster.world.run(HEALING_MS)

    def on_both(self, *arguments: bytes | str | float) -> Any:
        """Send a command to both nodes, check that their replies are equal, and return the reply."""
        left, right = self.call(LEFT, *arguments), self.call(RIGHT, *arguments)
        assert left == right
        return left


@pytest.fixture
def clients() -> Clients:
    return Clients()


def test_score_increments_on_both_sides_of_a_partition_add_up(clients: Clients) -> None:
    clients.call(LEFT, "ZADD", "board", 100, "ada", 7, "grace")
    clients.start_partition()
    assert clients.call(LEFT, "ZINCRBY", "board", 5, "ada") == b"105"
    assert clients.call(RIGHT, "ZINCRBY", "board", 30, "ada") == b"130"
    assert clients.call(RIGHT, "ZADD", "board", "INCR", -0.5, "ada") == b"129.5"
    assert clients.call(LEFT, "ZINCRBY", "board", 1, "new") == b"1"
    assert clients.call(RIGHT, "ZINCRBY", "board", 2, "new") == b"2"
    clients.merge()
    expected = [b"new", b"3", b"grace", b"7", b"ada", b"134.5"]
    assert clients.on_both("ZRANGE", "board", 0, -1, "WITHSCORES") == expected
    assert clients.call(LEFT, "ZINCRBY", "board", 1, "ada") == b"135.5"


def test_a_member_that_one_side_adds_again_survives_its_removal(clients: Clients) -> None:
    clients.call(LEFT, "ZADD", "board", 1, "removed", 2, "both", 3, "kept")
    clients.start_partition()
    assert clients.call(LEFT, "ZREM", "board", "removed", "both") == 2
    assert clients.call(RIGHT, "ZADD", "board", 5, "both") == 0
    clients.merge()
    assert clients.on_both("ZRANGE", "board", 0, -1, "WITHSCORES") == [b"kept", b"3", b"both", b"5"]


def test_a_score_increment_on_one_side_survives_a_removal_on_the_other(clients: Clients) -> None:
    """The removal cancels only what its side has seen, which is the score from before the partition."""
    clients.call(LEFT, "ZADD", "board", 100, "ada")
    clients.start_partition()
    clients.call(LEFT, "ZREM", "board", "ada")
    assert clients.call(RIGHT, "ZINCRBY", "board", 5, "ada") == b"105"
    clients.merge()
    assert clients.on_both("ZSCORE", "board", "ada") == b"5"


def test_the_later_zadd_wins_and_keeps_a_concurrent_increment(clients: Clients) -> None:
    clients.start_partition()
    clients.call(RIGHT, "ZADD", "board", 900, "ada")
    clients.call(RIGHT, "ZINCRBY", "board", 1, "ada")
    clients.call(LEFT, "ZADD", "board", 10, "ada")
    clients.merge()
    assert clients.on_both("ZSCORE", "board", "ada") == b"11"


def test_opposite_infinite_increments_on_the_two_sides_merge_to_a_valid_score(clients: Clients) -> None:
    clients.call(LEFT, "ZADD", "board", 0, "ada", 1, "grace")
    clients.start_partition()
    clients.call(LEFT, "ZINCRBY", "board", inf, "ada")
    clients.call(RIGHT, "ZINCRBY", "board", -inf, "ada")
    clients.merge()
    assert clients.on_both("ZRANGE", "board", 0, -1, "WITHSCORES") == [b"ada", b"-inf", b"grace", b"1"]


def test_members_that_both_sides_remove_are_gone(clients: Clients) -> None:
    clients.call(LEFT, "ZADD", "jobs", 1, "first", 2, "second", 3, "third")
    clients.start_partition()
    assert clients.call(LEFT, "ZREMRANGEBYRANK", "jobs", 0, 0) == 1
    assert clients.call(RIGHT, "ZREMRANGEBYRANK", "jobs", 0, 1) == 2
    clients.merge()
    assert clients.on_both("ZRANGE", "jobs", 0, -1) == [b"third"]


def test_a_hyperloglog_counts_an_element_once_if_both_sides_of_a_partition_add_it(clients: Clients) -> None:
    clients.call(LEFT, "PFADD", "visitors", *range(10))
    clients.start_partition()
    assert clients.call(LEFT, "PFADD", "visitors", *range(100)) == 1
    assert clients.call(RIGHT, "PFADD", "visitors", *range(50, 200)) == 1
    clients.merge()
    clients.call(LEFT, "PFADD", "alone", *range(200))
    assert clients.on_both("PFCOUNT", "visitors") == clients.on_both("PFCOUNT", "alone")
    assert clients.on_both("PFADD", "visitors", *range(200)) == 0
