"""The previous release is upgraded node by node under load, and nodes can be rolled back until the feature level is
raised."""

import itertools
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis

import quorate
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from tests.foreign.job_queues import PROGRAMS, JobQueue
from tests.releases.contents import Contents
from tests.releases.deployment import PASSWORD
from tests.releases.installed import CURRENT, PREVIOUS
from tests.releases.old_manual import TutorialCustomer, check_recipes, check_tutorials_test
from tests.releases.origins import PREVIOUS_LEVEL
from tests.support.processes.audited_queue import AuditedQueue
from tests.support.processes.settled import eventually

NODES = (1, 2, 3)
COUNTER_KEYS = ("load:counter", "locks:counter")
TRANSACTION_KEYS = ("locks:left", "locks:right")


class Writers:
    """One client for each node. Each writes strings, a set, a counter in both kinds of bucket, and transactions."""

    def __init__(self, nodes):
        self._nodes = nodes
        self._stopping = threading.Event()
        self._writes_by_node = {node: [] for node in NODES}
        self._increments_by_node = {node: Counter() for node in NODES}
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
        wanted = {node: len(self._writes_by_node[node]) + 10 for node in nodes}
        eventually("writes succeed", lambda: all(len(self._writes_by_node[node]) >= wanted[node] for node in nodes))

    def check(self, node):
        names = [name for done in self._writes_by_node.values() for name in done]
        increments = sum(self._increments_by_node.values(), Counter())
        with self._nodes.redis(node) as db:
            assert [db.get(f"load:{name.decode()}") for name in names] == names
            assert db.smembers("load:set") >= set(names)
            for key in COUNTER_KEYS:
                assert increments[key, "done"] <= int(db.get(key)) <= increments[key, "sent"], key
            assert len(set(db.mget(TRANSACTION_KEYS))) == 1

    def _write(self, node):
        increments = self._increments_by_node[node]
        with self._nodes.redis(node) as db:
            for number in itertools.takewhile(lambda _: not self._stopping.wait(0.02), range(100_000)):
                name = f"{node}.{number}"
                try:
                    db.set(f"load:{name}", name)
                    db.sadd("load:set", name)
                    for key in COUNTER_KEYS:
                        increments[key, "sent"] += 1
                        db.incr(key)
                        increments[key, "done"] += 1
                    db.pipeline().incr(TRANSACTION_KEYS[0]).incr(TRANSACTION_KEYS[1]).execute()
                except redis.RedisError:
                    continue  # This client's node is restarting.
                self._writes_by_node[node].append(name.encode())


@pytest.mark.timeout(600)  # It restarts nodes about ten times, which is slow while CI compiles.
def test_a_rolling_upgrade_and_a_rollback_lose_no_data(nodes):
    def restart(node, release):
        nodes.stop(node)
        writers.wait_for_writes(*(other for other in NODES if other != node))
        nodes.start(release, node)
        writers.wait_for_writes(*NODES)

    nodes.found(PREVIOUS, len(NODES))
    contents = Contents(nodes, PREVIOUS)
    with Writers(nodes) as writers:
        restart(1, CURRENT)
        contents.check(nodes, client=PREVIOUS)
        assert nodes.attempt(CURRENT, "level", "raise", "--yes").returncode != 0
        # Each version decides a ring that the other one has to use.
        nodes.run(CURRENT, "bucket", "set", "decided-by-new", "ttl=5", node=1)
        nodes.run(PREVIOUS, "bucket", "set", "decided-by-old", "ttl=5", node=2)
        versions = [member["report"]["version"] for member in nodes.ask("KV.STATUS")["members"]]
        assert versions[0] == quorate.__version__ != versions[1] == versions[2]
        restart(2, CURRENT)
        restart(3, CURRENT)
        assert nodes.level() == PREVIOUS_LEVEL
        restart(1, PREVIOUS)
        contents.check(nodes, client=PREVIOUS)
        restart(1, CURRENT)
        assert nodes.document(CURRENT, "level", "raise", "--yes")["feature_level"] == FEATURE_LEVEL_MAX
        writers.wait_for_writes(*NODES)
    eventually("the hints are delivered", lambda: not nodes.hints())
    for node in NODES:
        writers.check(node)
    contents.check(nodes)
    contents.check_changes(nodes)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_previous_releases_tutorial_and_recipes_work_throughout_a_rolling_upgrade(nodes, tmp_path):
    del nodes.environment["QUORATE_PASSWORD"]
    nodes.found(PREVIOUS, len(NODES))
    nodes.run(PREVIOUS, "bucket", "set", "locks", "conflicts=none")
    with Writers(nodes) as writers, TutorialCustomer(nodes) as customer:
        for node in NODES:
            customer.wait_for_purchases()
            nodes.stop(node)
            customer.wait_for_purchases()
            nodes.start(CURRENT, node)
            writers.wait_for_writes(*NODES)
            if node == 2:
                check_recipes(nodes, client=PREVIOUS)
        nodes.run(CURRENT, "level", "raise", "--yes")
        check_recipes(nodes, client=PREVIOUS)
        check_recipes(nodes, client=CURRENT)
        customer.wait_for_purchases()
    eventually("the hints are delivered", lambda: not nodes.hints())
    writers.check(1)
    customer.check()
    check_tutorials_test(tmp_path)


@pytest.mark.slow
def test_celery_loses_no_job_in_a_rolling_upgrade(nodes, tmp_path, monkeypatch):
    """Celery itself can drop a job when its connection closes, so its clients avoid the node that restarts."""

    def upgrade(restarted):
        for node in restarted:
            nodes.stop(node)
            nodes.start(CURRENT, node)
        if 3 in restarted:
            nodes.run(CURRENT, "level", "raise", "--yes")

    monkeypatch.setenv("JOBS_PASSWORD", PASSWORD)
    nodes.found(PREVIOUS, len(NODES))
    nodes.run(PREVIOUS, "bucket", "set", "--defaults", "conflicts=none", "--yes")
    for used, restarted in (([3], [1, 2]), ([1, 2], [3])):
        (folder := tmp_path / f"jobs{used[0]}").mkdir()
        command, ports = [sys.executable, PROGRAMS / "celery_jobs.py"], [nodes.port + node for node in used]
        with closing(JobQueue(command, ports, folder)) as queue, ThreadPoolExecutor() as pool:
            queue.warm_up(len(used))
            upgrading = pool.submit(upgrade, restarted)
            while not upgrading.done():
                queue.add(5)
            upgrading.result()
            queue.add(5)
            queue.wait_for_jobs()
            assert sorted(number for number, _ in queue.runs()) == queue.accepted and not queue.failures
    assert nodes.level() == FEATURE_LEVEL_MAX


@pytest.mark.slow
@pytest.mark.parametrize("leader_first", [True, False], ids=["leader first", "leader last"])
def test_no_command_is_lost_or_repeated_in_a_rolling_upgrade(nodes, leader_first):
    def restart(node, kill):
        with queue.outage(node):
            nodes.stop(node, kill=kill)
            queue.wait_for_progress()
            nodes.start(releases[node], node)
        queue.wait_for_progress()

    nodes.found(PREVIOUS, len(NODES))
    nodes.run(PREVIOUS, "bucket", "set", "--defaults", "conflicts=none", "--yes")
    releases = dict.fromkeys(NODES, PREVIOUS)
    with AuditedQueue(nodes.redis, NODES) as queue:
        queue.wait_for_progress()
        leader = queue.leader()
        for node in sorted(NODES, key=lambda node: node == leader, reverse=leader_first):
            releases[node] = CURRENT
            restart(node, kill=False)
            restart(queue.leader(), kill=True)
        nodes.run(CURRENT, "level", "raise", "--yes")
        queue.wait_for_progress()
    queue.check()


@pytest.mark.slow
def test_the_previous_release_reads_the_data_of_this_version_before_the_feature_level_is_raised(nodes):
    nodes.found(CURRENT, 1, founder=PREVIOUS)
    contents = Contents(nodes, CURRENT)
    nodes.stop()
    nodes.start(PREVIOUS, 1)
    contents.check(nodes, client=PREVIOUS)
    contents.check_changes(nodes)


def test_the_previous_release_is_refused_after_the_feature_level_is_raised(nodes):
    nodes.found(CURRENT, 1, founder=PREVIOUS)
    assert nodes.ask("KV.LEVEL", "RAISE")["feature_level"] == FEATURE_LEVEL_MAX
    nodes.launch_candidate(PREVIOUS, 2)
    eventually("the old program is told to upgrade", lambda: f"feature level {FEATURE_LEVEL_MAX}" in nodes.log(2))
    nodes.stop(kill=True)
    before = nodes.files(1)
    assert nodes.end_of(PREVIOUS, 1) == 1
    assert "version" in nodes.log(1).splitlines()[-1] and nodes.files(1) == before


@pytest.mark.slow
@pytest.mark.parametrize(("command_line", "cluster"), [(CURRENT, PREVIOUS), (PREVIOUS, CURRENT)], ids=str)
def test_export_and_import_keep_ttls_between_versions(nodes, command_line, cluster):
    nodes.found(cluster, 1)
    for conflicts in ("siblings", "none"):
        with nodes.redis(1) as db:
            for bucket in (conflicts, f"{conflicts}-copy"):
                nodes.ask("KV.BUCKET", bucket, f"conflicts={conflicts}", "ttl=1000")
            db.hset(f"{conflicts}:hash", "f", 1)
            db.set(f"{conflicts}:own", "v", px=500_500)
            db.set(f"{conflicts}:permanent", "v")
            db.persist(f"{conflicts}:permanent")
            nodes.run(command_line, "export", conflicts, f"{conflicts}.jsonl")
            nodes.run(CURRENT, "import", f"{conflicts}-copy", f"{conflicts}.jsonl")
            found = [db.ttl(f"{conflicts}-copy:{key}") for key in ("hash", "own", "permanent")]
            assert 800 < found[0] <= 1_002 and 300 < found[1] <= 502 and found[2] == -1
