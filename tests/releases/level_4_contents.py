"""What releases store from feature level 4: logs of pages."""

from __future__ import annotations

from tests.releases.deployment import Deployment
from tests.releases.level_2_contents import KINDS

MEMBERS, CHANGED = 200, 20


class Level4Contents:
    """Stores the contents when it is created. Entries last five to ten seconds, so it is created last."""

    def __init__(self, nodes: Deployment) -> None:
        with nodes.redis(1) as db:
            for bucket in KINDS:
                db.zadd(f"{bucket}:busy", {str(number): number for number in range(MEMBERS)})
                for number in range(CHANGED):
                    db.zincrby(f"{bucket}:busy", MEMBERS, str(number))

    def check(self, nodes: Deployment, node: int) -> None:
        with nodes.redis(node) as db:
            for bucket in KINDS:
                members = [int(member) for member in db.zrange(f"{bucket}:busy", 0, -1)]
                assert members == [*range(CHANGED, MEMBERS), *range(CHANGED)]
