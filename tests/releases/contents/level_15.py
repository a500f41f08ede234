"""The data formats that feature level 15 added: the setting of a history, and its archived segments."""

import math
import time

from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT
from tests.support.processes.settled import eventually


class History(StoredFeature):
    level = 15
    _is_restored = False

    def store(self, nodes, release):
        self._folder = nodes.path / "history"
        self._restores = 0
        nodes.run(release, "backup", self._folder, "--history")
        with nodes.redis(1) as db:
            db.set("archived:key", "then")
            self._second = math.ceil(time.time())
            eventually("that second is marked", lambda: time.time() > self._second + 0.5)
            db.set("archived:key", "later")
        self._restore_second(nodes, release)  # This makes the old nodes upload their segments.

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.get("archived:key") == b"later"
        assert self._is_restored or nodes.ask("KV.BACKUP", "SHIP", node=node)["history"]

    def check_backup(self, nodes, folder):
        self._is_restored = True
        nodes.run(CURRENT, "backup", "verify", self._folder)

    def check_changes(self, nodes):
        self._restore_second(nodes, CURRENT)

    def _restore_second(self, nodes, release):
        self._restores += 1
        copy = f"archived-{self._restores}"
        nodes.restore_copy(release, self._folder, "--to", self._second, "--bucket", "archived", "--as", copy)
        with nodes.redis(1) as db:
            assert db.get(f"{copy}:key") == b"then"
