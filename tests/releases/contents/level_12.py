"""The data formats that feature level 12 added: a bucket's `grace` and limit."""

from tests.releases.contents.subject import StoredFeature

PROPERTIES = {"grace": 7_200, "max_size": 1 << 30, "when_full": "evict"}


class LimitedBucket(StoredFeature):
    level = 12

    def store(self, nodes, release):
        nodes.ask("KV.BUCKET", "limited", *(f"{name}={value}" for name, value in PROPERTIES.items()))
        with nodes.redis(1) as db:
            db.set("limited:key", "v")

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "limited", node=node).items() >= PROPERTIES.items()
        with nodes.redis(node) as db:
            assert db.get("limited:key") == b"v"
