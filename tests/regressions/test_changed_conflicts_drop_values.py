"""After a change of `conflicts`, some nodes used the old setting, and dropped or restored
values.

A hint carried the rule of the time at which it was written, so one that went home after a
bucket had begun to keep siblings dropped one of them, acknowledged and never replaced.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.hints import split_hint_key, unpack_hint
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import Admin, PutResult
from tests.regressions.held_messages import HoldingCluster


def set_conflicts(cluster: HoldingCluster, conflicts: str) -> None:
    done = cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    assert isinstance(done, Admin), done


def put(cluster: HoldingCluster, node: int, value: bytes, **more: Any) -> None:
    """A put that has seen nothing, and so replaces nothing."""
    assert isinstance(cluster.put(node, b"k", value, context=EMPTY_CONTEXT, **more), PutResult)


@pytest.mark.parametrize("here", [False, True])
def test_a_hint_from_before_drops_no_sibling(here: bool) -> None:
    """`here`: its holder has become a replica meanwhile, and merges it into its own record."""
    cluster = HoldingCluster(5, strict=False)
    set_conflicts(cluster, "lww")
    homes, fallbacks = cluster.preference_list(b"k")
    home, holder = homes[2], fallbacks[0]
    cluster.cut(home, holder)
    cluster.kill(home)
    put(cluster, homes[0], b"first", w=3)
    assert cluster.hints() == {holder: {home: 1}}
    [(stored_key, stored)] = cluster.nodes[holder].storage.hints.page(home, b"", 1)
    cluster.come_back(home)
    cluster.heal(introduced=True)
    set_conflicts(cluster, "siblings")
    # A change delivers its hints now, but one by an earlier release may have left them.
    cluster.cut(home, holder)
    hint = unpack_hint(stored_key, stored)
    cluster.nodes[holder].storage.hints.keep(home, split_hint_key(stored_key)[1], hint.body, hint.flags, 0)
    put(cluster, homes[0], b"second", w=3)
    if here:
        changes = {"n": "5", "r": "3", "w": "3"}
        assert isinstance(cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", changes, reply)), Admin)
        cluster.world.run(3_000)
    cluster.heal(introduced=True)
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    for number in cluster.running():
        assert cluster.values(number, b"k", r=3) == [b"first", b"second"]
    assert len({body for body in cluster.bodies(b"k") if body is not None}) == 1


def test_what_the_last_write_has_beaten_does_not_come_back() -> None:
    """The bucket kept siblings, then only the last write, and then siblings again."""
    cluster = HoldingCluster(3)
    put(cluster, 1, b"first")
    put(cluster, 2, b"second")
    assert cluster.values(3, b"k") == [b"first", b"second"]
    set_conflicts(cluster, "lww")
    cluster.world.run(3_000)
    assert cluster.values(3, b"k") == [b"second"]
    set_conflicts(cluster, "siblings")
    assert cluster.values(3, b"k", r=3) == [b"second"]
