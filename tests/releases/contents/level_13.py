"""The data formats that feature level 13 added: three bucket properties, and the keys that a deletion keeps."""

from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT

PROPERTIES = {"undo": 7_200, "read_lease": True, "local_reads": False}


class LeasedBucket(StoredFeature):
    level = 13

    def store(self, nodes, release):
        settings = [f"{name}={value}".lower() for name, value in PROPERTIES.items()]
        nodes.run(release, "bucket", "set", "leased", "conflicts=none", *settings)
        with nodes.redis(1) as db:
            db.set("leased:key", "v")

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "leased", node=node).items() >= PROPERTIES.items()
        with nodes.redis(node) as db:
            assert db.get("leased:key") == b"v"


class DeletedBucket(StoredFeature):
    level = 13
    _can_be_undone = True

    def store(self, nodes, release):
        with nodes.redis(1) as db:
            db.set("mistake:key", "kept")
        nodes.run(release, "bucket", "delete", "mistake", "--yes")

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.get("mistake:key") is None

    def check_backup(self, nodes, folder):
        self._can_be_undone = False  # The checks go on in a restored cluster, which has only live keys.

    def check_changes(self, nodes):
        if self._can_be_undone:
            nodes.run(CURRENT, "bucket", "rollback", "mistake", "--yes")
            with nodes.redis(1) as db:
                assert db.get("mistake:key") == b"kept"
