"""A client reads the value of a SET that has no reply yet, and changes it. Then the SET has its second round."""

from __future__ import annotations

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.messages import Message
from tests.unit.node.serving.test_kept_lifetimes import Cluster
from tests.unit.resp_session import Session, command

WRITES = {
    "APPEND b:{k} +": [b"v+"],
    "SETRANGE b:{k} 1 +": [b"v+"],
    "KV.PUT b:{k} new CTX @": [b"new"],
    "KV.DEL b:{k} CTX @": [],
}


class SlowLinks(Cluster):
    """Messages on some links wait, and keep their order. Nothing fails."""

    def __init__(self, conflicts: str) -> None:
        self.waiting: dict[tuple[int, int], list[Message]] = {}
        super().__init__(f"conflicts={conflicts}")

    def transmit(self, sender: int, target: int, message: Message) -> None:
        if (sender, target) in self.waiting:
            self.waiting[sender, target].append(message)
        else:
            super().transmit(sender, target, message)

    def deliver(self, sender: int, target: int) -> None:
        for message in self.waiting.pop((sender, target)):
            self.transmit(sender, target, message)
        self.world.run(4)

    def begin(self, node: int, line: str) -> Session:
        session = Session(server=RespServer(self.nodes[node], self.ports[node], self.ports[node]))
        session.connection.data_received(command(*line.split()))
        self.world.run(3)
        return session

    def read(self, node: int) -> tuple[str, list[bytes]]:
        context, rows = self.call(node, "KV.GET b:{k}") or (b"", [])
        return context.decode(), [row[0] for row in rows]


@pytest.mark.parametrize("write", WRITES)
def test_a_replica_that_gets_the_change_first_does_not_make_the_put_repeat(write: str) -> None:
    cluster = SlowLinks("lww")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.waiting = {(setter, other): [], (editor, setter): []}
    cluster.begin(setter, "SET b:{k} v")
    context, values = cluster.read(editor)
    assert values == [b"v"] and not isinstance(cluster.call(editor, write.replace("@", context)), Exception)
    cluster.deliver(setter, other)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    assert [cluster.read(node)[1] for node in cluster.nodes] == [WRITES[write]] * 4


@pytest.mark.parametrize("write", WRITES)
def test_a_second_round_that_crosses_the_change_stays_hidden(write: str) -> None:
    cluster = SlowLinks("siblings")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.waiting = {link: [] for node in (editor, other) for link in ((setter, node), (node, setter))}
    put = cluster.begin(setter, "SET b:{k} v")
    assert cluster.call(other, "SET b:{k} u") == b"OK"
    cluster.deliver(setter, editor)
    cluster.deliver(setter, other)
    context, values = cluster.read(editor)
    assert values == [b"v", b"u"] and not isinstance(cluster.call(editor, write.replace("@", context)), Exception)
    cluster.deliver(other, setter)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    expected = [value.replace(b"v", b"u") for value in WRITES[write]]
    assert put.replies() == [b"OK"] and [cluster.read(node)[1] for node in cluster.nodes] == [expected] * 4


def test_a_put_with_an_operation_id_does_not_repeat_either() -> None:
    cluster = SlowLinks("lww")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.waiting = {(setter, other): [], (editor, setter): []}
    put = cluster.begin(setter, "KV.PUT b:{k} v OP 7")
    assert cluster.call(editor, "APPEND b:{k} +") == 2
    cluster.deliver(setter, other)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    assert "UNKNOWN" in str(put.replies()[0]) and cluster.read(setter)[1] == [b"v+"]
