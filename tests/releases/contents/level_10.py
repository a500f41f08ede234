"""The data formats that feature level 10 added: pinned buckets, TTLs of fields, inserted list elements and long
members."""

from tests.releases.application import DAY_S
from tests.releases.contents.subject import StoredFeature

LONG_MEMBER = b"m" * 70_000


class PinnedBucket(StoredFeature):
    level = 10

    def store(self, nodes, release):
        nodes.run(release, "bucket", "set", "pinned", "conflicts=none", "placement=together", "--yes")
        with nodes.redis(1) as db:
            db.hset("pinned:hash", "field", 1)
            db.hexpire("pinned:hash", DAY_S, "field")
            db.rpush("pinned:list", "a", "c")
            db.linsert("pinned:list", "after", "a", "b")
            db.sadd("pinned:set", LONG_MEMBER)

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "pinned", node=node)["placement"] == "together"
        with nodes.redis(node) as db:
            assert DAY_S - 3_600 < db.httl("pinned:hash", "field")[0] <= DAY_S
            assert db.lrange("pinned:list", 0, -1) == [b"a", b"b", b"c"]
            assert db.smembers("pinned:set") == {LONG_MEMBER}
