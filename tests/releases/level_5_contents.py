"""What releases store from feature level 5: receipts of pops and GETDEL."""

from __future__ import annotations

from tests.releases.deployment import Deployment
from tests.releases.installed import Release

KEYS = 12
"""Enough for n1 to grant some of their turns."""


class Level5Contents:
    """Stores the contents with `release` when it is created."""

    def __init__(self, nodes: Deployment, release: Release) -> None:
        nodes.stop(1)
        nodes.start(release, 1)  # For six minutes, the turns that it grants leave receipts.
        with nodes.redis(1) as db:
            for number in range(KEYS):
                db.zadd(f"types:jobs{number}", {"first": 1, "second": 2})
                assert db.zpopmin(f"types:jobs{number}") == [(b"first", 1)]
                db.incrby(f"types:drained{number}", 5)
                assert db.getdel(f"types:drained{number}") == b"5"

    def check(self, nodes: Deployment, node: int) -> None:
        with nodes.redis(node) as db:
            for number in range(KEYS):
                assert db.zrange(f"types:jobs{number}", 0, -1) == [b"second"]
                assert db.get(f"types:drained{number}") is None
