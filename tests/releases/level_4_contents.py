"""What releases store from feature level 4: logs of pages."""

from __future__ import annotations

from tests.releases.deployment import Deployment
from tests.releases.level_2_contents import KINDS

MEMBERS, CHANGED = 200, 20


class Level4Contents:
    """Stores the contents when it is created."""

    def __init__(self, nodes: Deployment) -> None:
        with nodes.redis(1) as db:
            for bucket in KINDS:
                db.zadd(f"{bucket}:busy", {str(number): number for number in range(MEMBERS)})
        self._rounds = 0
        self.write_logs(nodes)

    def write_logs(self, nodes: Deployment) -> None:
        """Leaves new entries, which last five to ten seconds."""
        self._rounds += 1
        with nodes.redis(1) as db:
            for bucket in KINDS:
                for number in range(CHANGED):
                    db.zincrby(f"{bucket}:busy", MEMBERS, str(number))

    def check(self, nodes: Deployment, node: int) -> None:
        kept = [(b"%d" % number, number) for number in range(CHANGED, MEMBERS)]
        changed = [(b"%d" % number, number + self._rounds * MEMBERS) for number in range(CHANGED)]
        with nodes.redis(node) as db:
            for bucket in KINDS:
                assert db.zrange(f"{bucket}:busy", 0, -1, withscores=True) == kept + changed
