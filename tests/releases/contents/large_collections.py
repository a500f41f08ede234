"""Collections that are stored in pages, and the trees and logs beside those."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.releases.application import DAY_S
from tests.releases.contents.subject import BUCKET_OF_EACH_KIND, StoredFeature
from tests.releases.deployment import Deployment
from tests.releases.installed import Release

SCORES = {f"member {number}".encode(): number for number in range(1_100)}
"""Enough members for several pages, and for a copy to build its tree in steps."""
COUNTER_FIELDS = [f"counter {number}" for number in range(300)]
"""Enough counters that, when they are reset, their reset markers are stored in a tree."""
RESET_HASH_KEYS = DELETED, THINNED, RENEWED = ("types:{m}deleted", "types:{m}thinned", "types:{m}renewed")
"""One hash for each kind of tree: resets, removals and checkpoints. They have the same replicas."""
BUSY_MEMBERS, CHANGED = 200, 20


class Pages(StoredFeature):
    level = 2

    def store(self, nodes, release):
        with nodes.redis(1) as db:
            for bucket in BUCKET_OF_EACH_KIND:
                db.zadd(f"{bucket}:ranking", SCORES)
                db.hset(f"{bucket}:fields", mapping=SCORES)
                db.hincrby(f"{bucket}:fields", "member 5", 10)
                assert db.copy(f"{bucket}:ranking", f"{bucket}:copy")
            db.rpush("locks:queue", *SCORES)
            for number in (1, 2):
                db.xadd("locks:events", {"number": number}, id=f"{number}-0")
            db.xgroup_create("locks:events", "workers", id="0")
            db.xreadgroup("workers", "first", {"locks:events": ">"}, count=1)

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            for bucket in BUCKET_OF_EACH_KIND:
                for key in ("ranking", "copy"):
                    assert db.zrange(f"{bucket}:{key}", 0, -1, withscores=True) == list(SCORES.items())
                assert (db.hlen(f"{bucket}:fields"), db.hget(f"{bucket}:fields", "member 5")) == (len(SCORES), b"15")
            assert db.lrange("locks:queue", 0, -1) == list(SCORES)
            assert (db.xlen("locks:events"), db.xpending("locks:events", "workers")["pending"]) == (2, 1)

    def check_changes(self, nodes):
        with nodes.redis(1) as db:
            for key in [f"{bucket}:{name}" for bucket in BUCKET_OF_EACH_KIND for name in ("copy", "ranking")]:
                assert db.zadd(key, {"between": 2.5}) == 1
                assert (db.zrank(key, "between"), db.zcard(key)) == (3, len(SCORES) + 1)
            assert db.lmove("locks:queue", "locks:taken") == b"member 0"
            assert db.xack("locks:events", "workers", "1-0") == 1


class ObservedResets(StoredFeature):
    level = 9

    def store(self, nodes, release):
        with nodes.redis(1) as db, db.pipeline(transaction=False) as increments:
            for key in RESET_HASH_KEYS:
                for name in COUNTER_FIELDS:
                    increments.hincrby(key, name, 5)
            increments.execute()
        with another_coordinator(nodes, release, DELETED) as node, nodes.redis(node) as db:
            db.delete(DELETED)
            db.hincrby(DELETED, COUNTER_FIELDS[0], 1)
            db.hdel(THINNED, *COUNTER_FIELDS[1:])
            db.expire(RENEWED, DAY_S)

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert [db.hvals(key) for key in RESET_HASH_KEYS] == [[b"1"], [b"5"], [b"5"] * len(COUNTER_FIELDS)]
            assert 0 < db.ttl(RENEWED) <= DAY_S

    def check_changes(self, nodes):
        with nodes.redis(1) as db:
            assert [db.hincrby(key, COUNTER_FIELDS[1], 1) for key in RESET_HASH_KEYS] == [1, 1, 6]


class PageLogs(StoredFeature):
    level = 9
    _rounds = 0

    def store(self, nodes, release):
        with nodes.redis(1) as db:
            for bucket in BUCKET_OF_EACH_KIND:
                db.zadd(f"{bucket}:busy", {str(number): number for number in range(BUSY_MEMBERS)})
        self.renew(nodes)

    def renew(self, nodes):
        """Write fresh entries to the logs, which keep them for only five to ten seconds."""
        self._rounds += 1
        with nodes.redis(1) as db:
            for bucket in BUCKET_OF_EACH_KIND:
                for number in range(CHANGED):
                    db.zincrby(f"{bucket}:busy", BUSY_MEMBERS, str(number))

    def check(self, nodes, node):
        kept = [(b"%d" % number, number) for number in range(CHANGED, BUSY_MEMBERS)]
        changed = [(b"%d" % number, number + self._rounds * BUSY_MEMBERS) for number in range(CHANGED)]
        with nodes.redis(node) as db:
            for bucket in BUCKET_OF_EACH_KIND:
                assert db.zrange(f"{bucket}:busy", 0, -1, withscores=True) == kept + changed


@contextmanager
def another_coordinator(nodes: Deployment, release: Release, key: str) -> Iterator[int]:
    """Stop the first replica of `key`, and yield the second as its coordinator. Reset markers are stored only when a
    node resets another node's increments."""
    if nodes.running == [1]:
        yield 1
        return
    first, second, *_ = (int(name[1:]) for name in nodes.ask("KV.WHERE", key)["preference_list"])
    nodes.stop(first)
    yield second
    nodes.start(release, first)
