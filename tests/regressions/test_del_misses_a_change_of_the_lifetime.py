"""A change of a string's lifetime is no new version. A coordinator that had missed one gave DEL the wrong reply."""

from __future__ import annotations

import pytest

from quorate.core.messages import Write
from tests.unit.node.serving.test_kept_lifetimes import Cluster
from tests.unit.node.serving.test_takes import on_key


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("origin", ["first", "second", "fallback"])
@pytest.mark.parametrize(
    ("creation", "missed", "deleted"),
    [
        ("SET @ v PX 500", "PERSIST @", 1),
        ("SET @ v PX 500", "EXPIRE @ 100", 1),
        ("SET @ v; PEXPIRE @ 500", "GETEX @ PERSIST", 1),
        ("SET @ v", "PEXPIRE @ 200", 0),
        ("SET @ v EX 100", "PEXPIRE @ 200", 0),
        ("SET @ v; APPEND @ w; PEXPIRE @ 500", "PERSIST @", 1),
        ("SET @ 1; INCR @; PEXPIRE @ 500", "PERSIST @", 1),
    ],
)
def test_del_tells_whether_the_key_was_alive(conflicts, origin, creation, missed, deleted) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_key(f"{creation}; wait 10; PING"))
    transmit = cluster.transmit

    def hide(sender: int, target: int, message: object) -> None:
        if target != cluster.first or not isinstance(message, Write):
            transmit(sender, target, message)

    cluster.transmit = hide
    assert cluster.call(cluster.second, on_key(missed)) in (1, b"v")
    cluster.world.run(600)
    cluster.transmit = transmit
    assert cluster.call(getattr(cluster, origin), on_key("DEL @")) == deleted
    assert cluster.call(cluster.second, on_key("EXISTS @")) == 0
