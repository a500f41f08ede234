"""Indexes answer throughout a rolling upgrade, and those of 0.16 find arrays after their migration."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.releases.deployment import Deployment
from tests.releases.installed import CURRENT, NINTH, PREVIOUS
from tests.support.processes.settled import eventually

NODES = (1, 2, 3)


def store(nodes: Deployment, node: int) -> None:
    with nodes.redis(node) as db:
        db.set(f"posts:scalar{node}", json.dumps({"tags": "red"}))
        db.set(f"posts:array{node}", json.dumps({"tags": ["blue", "red"]}))
        db.set(f"posts:long{node}", json.dumps({"tags": [*map(str, range(1_500)), "red"]}))


def check(nodes: Deployment, expected: list[str]) -> None:
    """Send concurrent queries to each node."""

    def query(node: int) -> None:
        with nodes.redis(node) as db:
            for bounds in (("EQ", "red"), ("TEXT",)):
                cursor, keys = db.execute_command("KV.QUERY", "posts", "tags", *bounds)
                while cursor:  # A page has a time limit.
                    cursor, more = db.execute_command("KV.QUERY", "posts", "tags", *bounds, "CURSOR", cursor)
                    keys += more
                assert sorted(key.decode() for key in keys) == expected

    with ThreadPoolExecutor(12) as pool:
        list(pool.map(query, NODES * 4))


def keys_stored_at(*numbers: int) -> list[str]:
    return [f"{kind}{number}" for kind in ("array", "long", "scalar") for number in numbers]


@pytest.mark.slow
def test_an_index_of_0_16_finds_arrays_after_the_migration(nodes: Deployment) -> None:
    nodes.found(NINTH, 3)
    nodes.run(NINTH, "index", "create", "posts", "tags", "tags")
    store(nodes, 1)
    nodes.stop()
    nodes.start(CURRENT, *NODES)
    eventually("the index is built", lambda: "building" not in nodes.run(CURRENT, "index", "list", "posts"))
    check(nodes, keys_stored_at(1))


def test_an_index_answers_during_the_upgrade(nodes: Deployment) -> None:
    nodes.found(PREVIOUS, 3)
    nodes.run(PREVIOUS, "index", "create", "posts", "tags", "tags")
    store(nodes, 1)
    for node in NODES:
        nodes.stop(node)
        nodes.start(CURRENT, node)
        store(nodes, node)
        check(nodes, keys_stored_at(*NODES[:node]))
    nodes.run(CURRENT, "level", "raise", "--yes")
    check(nodes, keys_stored_at(*NODES))
