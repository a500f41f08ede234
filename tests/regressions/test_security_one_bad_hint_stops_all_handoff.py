"""Attack 10: a peer had a node keep a hint without a key. The next look for hints raised an error before it had set its
next timer, so none of them was ever delivered, also after a restart.

Such a hint is refused. One that an earlier release has stored is reported and removed, and holds up no other.
"""

from __future__ import annotations

import pytest

from quorate.core.errors import PeerError
from quorate.core.hints import Hint, hint_key, pack_hint
from quorate.core.messages import HintedWrite
from quorate.core.ports import Space
from quorate.core.record import Record, Sibling, encode_record
from quorate.core.store import PutResult
from tests.unit.small_cluster import SmallCluster

GOOD = encode_record(Record({7: 1}, [Sibling(7, 1, 5 << 16, b"v")]))
NO_RECORD = b"\x92\x80\x90\xff"
KEYS = [b"", b"\x00", b"\x00\x01", b"\x00\x01\x01", b"\xff\xff\x01bk", b"\x00\x01\x00k"]


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("body", [GOOD, NO_RECORD, b""])
def test_a_hint_that_no_home_could_take_is_refused(key: bytes, body: bytes) -> None:
    cluster = SmallCluster(size=4)
    node = cluster.nodes[1]
    with pytest.raises(PeerError):
        node.on_message(3, HintedWrite(1, 1_000, node.view.version, 2, key, body, 0), 0.0)
    cluster.world.run(10)
    assert cluster.hints() == {}


@pytest.mark.parametrize("key", KEYS)
def test_one_that_is_stored_holds_up_no_other(key: bytes) -> None:
    cluster = SmallCluster(size=4)
    cluster.kill(2)
    for number in range(30):
        assert isinstance(cluster.put(1, b"k%d" % number, b"v"), PutResult)
    holders = [holder for holder, homes in cluster.hints().items() if 2 in homes]
    assert holders, "somebody keeps hints for node 2"
    for holder in holders:
        for body in (GOOD, NO_RECORD):
            stored_key = hint_key(2, key + bytes(body is GOOD))
            cluster.engines[holder].data[Space.HINTS, stored_key] = pack_hint(stored_key, Hint(0, 0, body))
        cluster.kill(holder)
        cluster.come_back(holder)
    cluster.come_back(2)
    cluster.world.run(20_000)
    assert cluster.hints() == {}
    assert all(cluster.values(2, b"k%d" % number, r=3) == [b"v"] for number in range(30))
