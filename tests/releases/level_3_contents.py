"""What releases store from feature level 3: built trees, trees of marks, origins, traces, receipts and conversions."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.releases.application import DAY_S
from tests.releases.deployment import Deployment
from tests.releases.installed import CURRENT, Release
from tests.releases.level_2_contents import KEY, KINDS, tables

SCORES = {f"member {number}".encode(): number for number in range(1_100)}
"""Enough for a copy to build its tree in steps."""
COUNTERS = [f"counter {number}" for number in range(300)]
"""Enough for their marks to go into a tree."""
MARKED = DELETED, THINNED, RENEWED = ("types:{m}deleted", "types:{m}thinned", "types:{m}renewed")
"""One hash for each kind of tree: resets, removals and checkpoints. They have the same replicas."""
COUNTED = KEY | {"id": {"S": "counted"}}


class Level3Contents:
    """Stores the contents with `release` when it is created. It needs the table of `Level2Contents`."""

    def __init__(self, nodes: Deployment, release: Release) -> None:
        nodes.run(release, "bucket", "set", "savings", "conflicts=none")
        with nodes.redis(1) as db:
            for bucket in KINDS:
                db.zadd(f"{bucket}:original", SCORES)
                assert db.copy(f"{bucket}:original", f"{bucket}:copy")
            with db.pipeline(transaction=False) as increments:
                for key in MARKED:
                    for name in COUNTERS:
                        increments.hincrby(key, name, 5)
                increments.execute()
            db.set("types:log", "one", ex=2 * DAY_S)  # From level 4, its edits also have stamps.
            db.append("types:log", " two")
            db.expire("types:log", DAY_S)
            db.append("types:log", " three")
            db.set("types:ticket", "taken")
            assert db.getdel("types:ticket") == b"taken"
            db.pipeline().set("locks:account", 60).set("savings:account", 40).execute()
            db.set("converted:key", "kept")
        with another_coordinator(nodes, release, DELETED) as node, nodes.redis(node) as db:
            db.delete(DELETED)
            db.hincrby(DELETED, COUNTERS[0], 1)
            db.hdel(THINNED, *COUNTERS[1:])
            db.expire(RENEWED, DAY_S)
        nodes.run(release, "bucket", "set", "converted", "conflicts=none")
        assert count_visit(nodes, 1, "first", attempt=1) == "1"
        assert count_visit(nodes, 1, "second", attempt=1) == "2"

    def check(self, nodes: Deployment, node: int) -> None:
        with nodes.redis(node) as db:
            for bucket in KINDS:
                assert db.zrange(f"{bucket}:copy", 0, -1, withscores=True) == list(SCORES.items())
            assert [db.hvals(key) for key in MARKED] == [[b"1"], [b"5"], [b"5"] * len(COUNTERS)]
            assert db.mget("types:log", "types:ticket", "converted:key") == [b"one two three", None, b"kept"]
            assert all(0 < db.ttl(key) <= DAY_S for key in ("types:log", RENEWED))
            assert db.mget("locks:account", "savings:account") == [b"60", b"40"]
            assert json.loads(db.execute_command("KV.BUCKET", "converted"))["conflicts"] == "none"
        assert count_visit(nodes, node, "first", attempt=2) == "1", "the receipt answers the retry"

    def check_backup(self, nodes: Deployment, folder: Path) -> None:
        """The traces keep a restore from loading half a transaction."""
        refused = nodes.attempt(CURRENT, "restore", folder, "--bucket", "savings")
        assert refused.returncode != 0 and "'locks'" in refused.stderr, refused.stderr

    def check_changes(self, nodes: Deployment) -> None:
        with nodes.redis(1) as db:
            for bucket in KINDS:
                assert db.zadd(f"{bucket}:copy", {"between": 2.5}) == 1
                assert (db.zrank(f"{bucket}:copy", "between"), db.zcard(f"{bucket}:original")) == (3, len(SCORES))
            assert [db.hincrby(key, COUNTERS[1], 1) for key in MARKED] == [1, 1, 6]
            assert db.persist("types:log") and db.append("types:log", "!") == len("one two three!")
            assert db.ttl("types:log") == -1
            assert not db.set("converted:key", "other", nx=True)
        assert count_visit(nodes, 1, "third", attempt=1) == "3"


@contextmanager
def another_coordinator(nodes: Deployment, release: Release, key: str) -> Iterator[int]:
    """Stops the first replica of `key`, and gives another node: only resets of other nodes' sums leave marks."""
    if nodes.running == [1]:
        yield 1
        return
    first, second, *_ = (int(name[1:]) for name in nodes.document(release, "where", *key.split(":"))["preference_list"])
    nodes.stop(first)
    yield second
    nodes.start(release, first)


def count_visit(nodes: Deployment, node: int, request_id: str, attempt: int) -> str:
    """Send this attempt at an update that must count once. Returns the count in its reply."""

    def number(request, **_) -> None:
        request.headers.update({"amz-sdk-invocation-id": request_id, "amz-sdk-request": f"attempt={attempt}"})

    with tables(nodes, node) as dynamodb:
        dynamodb.meta.events.register("before-send", number)
        reply = dynamodb.update_item(
            TableName="orders",
            Key=COUNTED,
            UpdateExpression="ADD visits :one",
            ExpressionAttributeValues={":one": {"N": "1"}},
            ReturnValues="UPDATED_NEW",
        )
    return reply["Attributes"]["visits"]["N"]
