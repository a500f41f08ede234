"""The indexes of the previous release answer throughout a rolling upgrade, and find arrays after it."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

from tests.releases.deployment import Deployment
from tests.releases.installed import CURRENT, PREVIOUS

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


def test_an_index_answers_during_the_upgrade_and_finds_arrays_at_the_new_level(nodes: Deployment) -> None:
    nodes.found(PREVIOUS, 3)
    nodes.run(PREVIOUS, "index", "create", "posts", "tags", "tags")
    store(nodes, 1)
    for node in NODES:
        nodes.stop(node)
        nodes.start(CURRENT, node)
        store(nodes, node)
        check(nodes, [f"scalar{number}" for number in NODES[:node]])
    nodes.run(CURRENT, "level", "raise", "--yes")
    check(nodes, [f"{kind}{number}" for kind in ("array", "long", "scalar") for number in NODES])
