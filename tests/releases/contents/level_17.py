"""The data formats that feature level 17 added: two bucket properties, users without a password, and the file in which
an import records its keys."""

import pytest
import redis

from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT

PROPERTIES = {"when_alone": "accept", "audit": True}


class AuditedBucket(StoredFeature):
    level = 17

    def store(self, nodes, release):
        nodes.ask("KV.BUCKET", "audited", *(f"{name}={value}".lower() for name, value in PROPERTIES.items()))
        with nodes.redis(1) as db:
            db.set("audited:key", "v")

    def check(self, nodes, node):
        assert nodes.ask("KV.BUCKET", "audited", node=node).items() >= PROPERTIES.items()
        with nodes.redis(node) as db:
            assert db.get("audited:key") == b"v"


class CertificateUser(StoredFeature):
    level = 17
    _has_users = True

    def store(self, nodes, release):
        nodes.run(release, "user", "set", "service", "--read", "carts", "--no-password")

    def check(self, nodes, node):
        if self._has_users:
            assert "service" in nodes.run(CURRENT, "user", "list", node=node)
        with pytest.raises(redis.AuthenticationError), nodes.redis(node) as db:
            db.execute_command("AUTH", "service", "")

    def check_backup(self, nodes, folder):
        self._has_users = False  # The checks go on in a restored cluster, which has its own users.


class ImportedKeys(StoredFeature):
    level = 17
    _is_recorded = True

    def store(self, nodes, release):
        assert self._import(nodes, release, "first").returncode == 0
        with nodes.redis(1) as db:
            db.set("imported:edited", "by a client")

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert b"first" in db.get("imported:untouched") and db.get("imported:edited") == b"by a client"

    def check_backup(self, nodes, folder):
        self._is_recorded = False  # The checks go on in a restored cluster, whose keys are older than the file's.

    def check_changes(self, nodes):
        if not self._is_recorded:
            return
        assert self._import(nodes, CURRENT, "second").returncode == 1
        with nodes.redis(1) as db:
            assert b"second" in db.get("imported:untouched") and db.get("imported:edited") == b"by a client"

    @staticmethod
    def _import(nodes, release, text):
        (nodes.path / "rows.csv").write_text(f"id,text\nuntouched,{text}\nedited,{text}\n")
        return nodes.attempt(release, "import", "imported", "rows.csv", "--key", "id")
