"""A node whose region does not store a bucket took over a read that no replica could coordinate, and counted itself as
a fallback. It can hold no hints of that bucket, so one outdated replica made a quorum."""

from __future__ import annotations

import pytest

from quorate.core.messages import ForwardGet
from tests.unit.node.serving.test_takes import EU, US, Regions


@pytest.mark.sources
@pytest.mark.parametrize("reaches_two", [False, True])
def test_a_read_from_another_region_needs_r_replicas(reaches_two: bool) -> None:
    cluster = Regions("regions=us")
    reader, (writer, other, outdated) = EU[0], US
    assert cluster.call(writer, "SET b:k old; wait 50; PING") == b"PONG"
    for pair in ((outdated, writer), (outdated, other), (reader, writer)):
        cluster.cut(*pair)
    assert cluster.call(writer, "SET b:k new") == b"OK"
    cluster.cut(writer, other)
    if not reaches_two:
        cluster.cut(reader, other)
    # The forwards fail, so the reader coordinates.
    transport = cluster.nodes[reader].coordinator.ports.transport
    send = transport.send
    transport.send = lambda to, message: not isinstance(message, ForwardGet) and send(to, message)
    reply = cluster.call(reader, "wait 100; GET b:k")
    assert reply == b"new" if reaches_two else str(reply).startswith("UNAVAILABLE"), reply
