"""Buckets that were loaded, deleted, converted or indexed, and transactions across buckets."""

import json

from quorate.base.feature_level import LEVEL_0_17
from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT, PREVIOUS
from tests.support.processes.settled import eventually


class ChangedBuckets(StoredFeature):
    level = 2

    def store(self, nodes, release):
        yes = ["--yes"] if release in (PREVIOUS, CURRENT) else []  # Early releases lack the option.
        for price in ("old", "new"):
            (nodes.path / "prices.csv").write_text(f"sku,price\nmilk,{price}\n")
            nodes.run(release, "bucket", "load", "prices", "prices.csv", "--key", "sku", *yes)
        with nodes.redis(1) as db:
            db.set("dropped:key", "gone")
            db.set("converted:key", "kept")
        nodes.run(release, "bucket", "delete", "dropped", "--yes")
        drop = ["--drop-siblings"] if release == PREVIOUS and nodes.level() < LEVEL_0_17 else []
        nodes.run(release, "bucket", "set", "converted", "conflicts=none", *yes, *drop)

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "converted", node=node)["conflicts"] == "none"
        with nodes.redis(node) as db:
            assert json.loads(db.get("prices:milk"))["price"] == "new"
            assert db.mget("dropped:key", "converted:key") == [None, b"kept"]

    def check_changes(self, nodes):
        with nodes.redis(1) as db:
            assert not db.set("converted:key", "other", nx=True)


class Index(StoredFeature):
    level = 2

    def store(self, nodes, release):
        nodes.run(release, "index", "create", "people", "by_city", "city")
        with nodes.redis(1) as db:
            db.hset("people:ann", "city", "Oslo")

    def check(self, nodes, node):
        query = ("index", "query", "people", "by_city", "Oslo")
        eventually("the index finds the key", lambda: "ann" in nodes.attempt(CURRENT, *query, node=node).stdout)


class Transaction(StoredFeature):
    level = 2

    def store(self, nodes, release):
        nodes.run(release, "bucket", "set", "savings", "conflicts=none")
        with nodes.redis(1) as db:
            db.pipeline().set("locks:account", 60).set("savings:account", 40).execute()

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.mget("locks:account", "savings:account") == [b"60", b"40"]

    def check_backup(self, nodes, folder):
        """A restore does not load half of a transaction, even if the transaction left no markers."""
        refused = nodes.attempt(CURRENT, "restore", folder, "--bucket", "savings")
        assert refused.returncode != 0 and "--accept-partial-transactions" in refused.stderr, refused.stderr
