"""Clusters at a lower feature level can be migrated from any state. `test_stored_data` checks their data."""

import json
import shutil

import pytest

from quorate.base.feature_level import FEATURE_LEVEL_MIN, UPGRADE_ADVICE
from tests.releases.installed import (
    CURRENT,
    EIGHTH,
    FIFTH,
    FOURTH,
    NINTH,
    PREVIOUS,
    RELEASES,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
)
from tests.releases.origins import PREVIOUS_LEVEL
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.slow
KEYS = [f"locks:{number}" for number in range(20)]


def write_keys(nodes):
    nodes.ask("KV.BUCKET", "locks", "conflicts=none")
    with nodes.redis(1) as db:
        assert all(db.set(key, key) for key in KEYS)


def check_keys(nodes, node):
    with nodes.redis(node) as db:
        assert [db.get(key).decode() for key in KEYS] == KEYS


@pytest.mark.parametrize(
    ("release", "founder"),
    [
        (FOURTH, THIRD),
        (FOURTH, FOURTH),
        (FIFTH, FIFTH),
        (SIXTH, SIXTH),
        (SEVENTH, SEVENTH),
        (NINTH, EIGHTH),
        (PREVIOUS, NINTH),
    ],
    ids=["level 9", "level 10", "level 11", "level 12", "level 13", "level 14", "level 15"],
)
def test_overwrites_and_locks_survive_the_migration(nodes, release, founder):
    nodes.found(release, 3, founder=founder)
    write_keys(nodes)
    nodes.stop(3, kill=True)  # Other nodes now propose the writes to n3's keys, with higher ballots.
    with nodes.redis(1) as db:
        assert all(db.set(key, "old") for key in KEYS) and db.set("locks:lock", "first", nx=True)
    nodes.stop(kill=True)
    nodes.start(CURRENT, 1, 2, 3)
    with nodes.redis(3) as db:
        assert [db.getset(key, key) for key in KEYS] == [b"old"] * len(KEYS)
        assert not db.set("locks:lock", "second", nx=True)
        assert db.delete("locks:lock") and db.set("locks:lock", "second", nx=True)
    nodes.stop()
    nodes.start(CURRENT, 1, 2)
    check_keys(nodes, 2)
    with nodes.redis(2) as db:
        assert db.get("locks:lock") == b"second"


def test_a_migration_gives_a_redis_cluster_the_safe_defaults(nodes):
    def shown(bucket):
        found = [nodes.ask("KV.BUCKET", bucket, node=node) for node in (1, 2, 3)]
        return {(one["durability"], one["read_lease"]) for one in found}

    nodes.up(NINTH, 3, "--nodes", 3, "--as-redis")
    nodes.run(NINTH, "bucket", "set", "chosen", "durability=os", "read_lease=true")
    nodes.run(NINTH, "bucket", "set", "other", "ttl=900")
    assert shown("default") == {("os", True)}
    for _ in range(2):
        nodes.close()
        nodes.start(CURRENT, 1, 2, 3)
        assert shown("default") == shown("other") == {("fsync", False)} and shown("chosen") == {("os", True)}
    assert any("durability=fsync" in nodes.log(node) for node in (1, 2, 3))


def test_a_plan_that_adds_a_region_finishes_after_the_migration(nodes):
    """The plan waits for a newcomer that is stopped. Afterwards, a node of the previous release can join, and can
    return after losing its disk."""
    region, change = 'region = "west"', json.dumps({"kind": "join", "node": "n2"})
    nodes.launch(SECOND, 1, settings='region = "east"\npartitions = 16')
    nodes.wait_ready(1)
    write_keys(nodes)
    nodes.launch_candidate(SECOND, 2, region)
    eventually("n2 asks to join", lambda: nodes.ask("KV.MEMBERS")["candidates"])
    nodes.stop(2, kill=True)
    nodes.ask("KV.COMMIT", nodes.ask("KV.PLAN", change)["id"], change)
    assert nodes.ask("KV.TRANSFERS")["plan"]
    nodes.stop()

    nodes.start(CURRENT, 1)
    nodes.launch_candidate(CURRENT, 2, region)
    eventually("the plan ends", lambda: not nodes.ask("KV.TRANSFERS")["plan"])
    nodes.wait_ready(1, 2)
    check_keys(nodes, 2)
    nodes.join(PREVIOUS, 3, region)
    nodes.stop(3)
    shutil.rmtree(nodes.data(3))
    nodes.launch(PREVIOUS, 3, "--cluster", nodes.data(1) / "cluster.json")
    nodes.wait_ready(3)
    check_keys(nodes, 3)
    assert nodes.level() == FEATURE_LEVEL_MIN


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_a_node_of_this_version_refuses_to_join_a_cluster_at_too_low_a_feature_level(nodes, release):
    nodes.found(release, 1, founder=NINTH if release == PREVIOUS else release)
    assert nodes.launch_candidate(CURRENT, 2).wait(60) == 1
    assert UPGRADE_ADVICE in nodes.log(2) and not nodes.files(2)
    assert not nodes.ask("KV.MEMBERS")["candidates"]


def test_nodes_start_from_an_old_cluster_file_after_a_feature_level_raise(nodes):
    """The cluster file of `quorate up` is still at level 1. Members that lose their disks start from its ring."""
    nodes.found(PREVIOUS, 3, founder=SECOND)
    write_keys(nodes)
    assert nodes.ask("KV.LEVEL", "RAISE")["feature_level"] == PREVIOUS_LEVEL
    for node, release in ((1, CURRENT), (2, CURRENT), (3, PREVIOUS)):
        nodes.stop(node)
        if node > 1:
            shutil.rmtree(nodes.data(node))
        nodes.launch(release, node, "--cluster", nodes.path / "data" / "cluster.json")
        nodes.wait_ready(1, 2, 3)
        check_keys(nodes, node)
    assert len(nodes.ask("KV.STATUS")["members"][0]["report"]["connected_to"]) == 2
    assert "rings were decided" not in nodes.log(2)


@pytest.mark.parametrize("options", [("--nodes", 2, "--engine", "memory"), ("--nodes", 1, "--workers", 2)], ids=str)
def test_a_local_cluster_is_migrated_by_quorate_up(nodes, options):
    nodes.up(SECOND, 2, *options)
    write_keys(nodes)
    nodes.stop()
    nodes.up(CURRENT, 2, *options)
    assert nodes.level() == FEATURE_LEVEL_MIN and nodes.ask("KV.BUCKET", "locks")["conflicts"] == "none"
    if "memory" not in options:
        check_keys(nodes, 2)


def test_a_host_with_several_workers_is_migrated_to_this_version(nodes):
    def start(release):
        nodes.launch(release, 1, "--workers", "2")
        nodes.wait_ready(1, 2)

    start(SECOND)
    write_keys(nodes)
    nodes.stop()
    assert "migrates" in nodes.attempt(CURRENT, "doctor", "--config", nodes.path / "n1.toml").stdout
    start(CURRENT)
    assert nodes.level() == FEATURE_LEVEL_MIN
    check_keys(nodes, 2)
    nodes.stop()
