"""The data formats that feature level 14 added: `echo_aws`, the setting of `auto-replace`, the sizes and losses of kept
keys, messages in a group's log, and encrypted backups."""

from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT

REPLACE_DELAY_S = 7_200


class EchoingBucket(StoredFeature):
    level = 14

    def store(self, nodes, release):
        nodes.run(release, "bucket", "set", "dynamodb.orders", "echo_aws=true")

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "dynamodb.orders", node=node)["echo_aws"] is True


class RingRecords(StoredFeature):
    """What only the ring holds, and so no restored cluster."""

    level = 14
    _is_restored = False

    def store(self, nodes, release):
        nodes.run(release, "auto-replace", REPLACE_DELAY_S)
        for size in (100_000, 80_000):  # The second deletion is the smaller, so its key is not kept.
            with nodes.redis(1) as db:
                db.set("twice:key", "v" * size)
            nodes.run(release, "bucket", "delete", "twice", "--yes")

    def check(self, nodes, node):
        if not self._is_restored:
            assert nodes.ask("KV.AUTOREPLACE", "SHOW", node=node)["delay_s"] == REPLACE_DELAY_S
            (loss,) = nodes.ask("KV.UNDO", "twice", node=node)["lost"]
            assert "twice" in loss

    def check_backup(self, nodes, folder):
        self._is_restored = True


class LoggedMessage(StoredFeature):
    level = 14

    def store(self, nodes, release):
        self.renew(nodes)

    def renew(self, nodes):
        with nodes.redis(1) as db:
            db.pipeline().set("locks:announced", "v").publish("news", "announced").execute()

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.get("locks:announced") == b"v"


class EncryptedBackup(StoredFeature):
    level = 14

    def store(self, nodes, release):
        self._backup = (nodes.path / "encrypted", "--key-file", nodes.path / "backup.key")
        with nodes.redis(1) as db:
            db.set("secret:key", "hidden")
        nodes.run(release, "backup", "new-key", self._backup[-1])
        nodes.run(release, "backup", *self._backup)

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.get("secret:key") == b"hidden"

    def check_changes(self, nodes):
        stopped = [node for node in range(1, max(nodes.running)) if node not in nodes.running]
        nodes.start(CURRENT, *stopped)  # A restore needs all nodes.
        nodes.restore_copy(CURRENT, *self._backup, "--bucket", "secret", "--as", "decrypted")
        with nodes.redis(1) as db:
            assert db.get("decrypted:key") == b"hidden"
