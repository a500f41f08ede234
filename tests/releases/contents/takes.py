"""The state that read-modify-write commands leave behind: edits of strings, pops and GETDEL."""

from tests.releases.application import DAY_S
from tests.releases.contents.subject import StoredFeature

KEYS = 12
"""The number of keys. It is large enough that n1 grants the leases of some of them."""


class Edits(StoredFeature):
    level = 9

    def store(self, nodes, release):
        with nodes.redis(1) as db:
            db.set("types:log", "one", ex=2 * DAY_S)
            db.append("types:log", " two")
            db.expire("types:log", DAY_S)
            db.append("types:log", " three")
            db.set("types:ticket", "taken")
            assert db.getdel("types:ticket") == b"taken"

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.mget("types:log", "types:ticket") == [b"one two three", None]
            assert 0 < db.ttl("types:log") <= DAY_S

    def check_changes(self, nodes):
        with nodes.redis(1) as db:
            assert db.persist("types:log") and db.append("types:log", "!") == len("one two three!")
            assert db.ttl("types:log") == -1


class Pops(StoredFeature):
    level = 9

    def store(self, nodes, release):
        nodes.stop(1)
        nodes.start(release, 1)  # For six minutes after a restart, n1's leases leave take records.
        with nodes.redis(1) as db:
            for number in range(KEYS):
                db.zadd(f"types:jobs{number}", {"first": 1, "second": 2})
                assert db.zpopmin(f"types:jobs{number}") == [(b"first", 1)]
                db.incrby(f"types:drained{number}", 5)
                assert db.getdel(f"types:drained{number}") == b"5"

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            for number in range(KEYS):
                assert db.zrange(f"types:jobs{number}", 0, -1) == [b"second"]
                assert db.get(f"types:drained{number}") is None
