"""A release is upgraded node by node while clients write, and its nodes can go back until the level is raised."""

from __future__ import annotations

import itertools
import threading
from collections import Counter

import redis

import quorate
from quorate.core.feature_level import FEATURE_LEVEL_MAX
from tests.releases.contents import Contents
from tests.releases.installed import CURRENT
from tests.settled import eventually

NODES = (1, 2, 3)
COUNTERS = ("load:counter", "locks:counter")
TWINS = ("locks:left", "locks:right")


class Writers:
    """One client for each node. Each writes strings, a set, a counter in both kinds of bucket, and transactions."""

    def __init__(self, nodes):
        self._nodes = nodes
        self._stopping = threading.Event()
        self._done = {node: [] for node in NODES}
        self._increments = {node: Counter() for node in NODES}
        self._threads = [threading.Thread(target=self._write, args=(node,)) for node in NODES]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_for_writes(self, *nodes):
        wanted = {node: len(self._done[node]) + 10 for node in nodes}
        eventually("writes succeed", lambda: all(len(self._done[node]) >= wanted[node] for node in nodes))

    def check(self, node, is_atomic):
        names = [name for done in self._done.values() for name in done]
        increments = sum(self._increments.values(), Counter())
        with self._nodes.redis(node) as db:
            assert [db.get(f"load:{name.decode()}") for name in names] == names
            assert db.smembers("load:set") >= set(names)
            for key in COUNTERS:
                assert increments[key, "done"] <= int(db.get(key)) <= increments[key, "sent"], key
            if is_atomic:
                assert len(set(db.mget(TWINS))) == 1

    def _write(self, node):
        increments = self._increments[node]
        with self._nodes.redis(node) as db:
            for number in itertools.takewhile(lambda _: not self._stopping.wait(0.02), range(100_000)):
                name = f"{node}.{number}"
                try:
                    db.set(f"load:{name}", name)
                    db.sadd("load:set", name)
                    for key in COUNTERS:
                        increments[key, "sent"] += 1
                        db.incr(key)
                        increments[key, "done"] += 1
                    db.pipeline().incr(TWINS[0]).incr(TWINS[1]).execute()
                except redis.RedisError:
                    continue  # Its node is restarting.
                self._done[node].append(name.encode())


def test_a_rolling_upgrade_and_the_way_back_lose_nothing(nodes, rolling_release):
    def restart(node, release):
        nodes.stop(node)
        writers.wait_for_writes(*(other for other in NODES if other != node))
        nodes.start(release, node)
        writers.wait_for_writes(*NODES)
        contents.check(nodes, client=rolling_release, node=node)

    old = rolling_release
    nodes.found(old, len(NODES))
    contents = Contents(nodes, old)
    level = nodes.level(old)
    with Writers(nodes) as writers:
        restart(1, CURRENT)
        early = nodes.attempt(CURRENT, "level", "raise", "--yes")
        assert (early.returncode == 0) == (level == FEATURE_LEVEL_MAX), early.stderr
        # Each version decides a ring that the other one has to use.
        nodes.run(CURRENT, "bucket", "set", "decided-by-new", "ttl=5", node=1)
        nodes.run(old, "bucket", "set", "decided-by-old", "ttl=5", node=2)
        versions = [member["report"]["version"] for member in nodes.document(CURRENT, "status")["members"]]
        assert versions[0] == quorate.__version__ != versions[1] == versions[2]
        restart(2, CURRENT)
        restart(3, CURRENT)
        assert nodes.level(CURRENT) == level
        restart(1, old)
        restart(1, CURRENT)
        assert nodes.document(CURRENT, "level", "raise", "--yes")["feature_level"] == FEATURE_LEVEL_MAX
        writers.wait_for_writes(*NODES)
    eventually("the hints are delivered", lambda: not nodes.document(CURRENT, "hints")["hints"])
    for node in NODES:
        writers.check(node, is_atomic=level >= 2)
    contents.check(nodes)
    contents.check_changes(nodes)


def test_after_a_raise_the_release_is_refused_unless_it_has_the_highest_level(nodes, rolling_release):
    nodes.found(rolling_release, 1)
    level = nodes.level(rolling_release)
    nodes.stop()
    nodes.start(CURRENT, 1)
    assert nodes.document(CURRENT, "level", "raise", "--yes")["feature_level"] == FEATURE_LEVEL_MAX
    if level == FEATURE_LEVEL_MAX:
        check_is_accepted(nodes, rolling_release)
    else:
        check_is_refused(nodes, rolling_release)


def check_is_accepted(nodes, release):
    """The release joins, and reads all that this version stores."""
    contents = Contents(nodes, CURRENT)
    nodes.join(release, 2)
    nodes.stop()
    nodes.start(release, 1, 2)
    contents.check(nodes, client=release, node=2)
    contents.check_changes(nodes)


def check_is_refused(nodes, release):
    nodes.launch_candidate(release, 2)
    eventually("the old program is told to upgrade", lambda: f"feature level {FEATURE_LEVEL_MAX}" in nodes.log(2))
    nodes.stop(kill=True)

    def stored():
        return {path: path.read_bytes() for path in nodes.data(1).rglob("*") if path.is_file() and path.name != "lock"}

    before = stored()
    assert nodes.launch(release, 1).wait(60) == 1
    assert "version" in nodes.log(1).splitlines()[-1] and stored() == before
