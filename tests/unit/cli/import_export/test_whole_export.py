"""The export of a `conflicts=none` bucket, against a simulated cluster."""

import asyncio
import io
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from quorate.base.errors import Overloaded, Unavailable
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.link import reply_error
from quorate.cli.import_export import exporter
from quorate.cli.import_export.export_format import read_line
from tests.support.clusters.transaction_cluster import TransactionCluster

pytestmark = pytest.mark.sources


class SimulatedAccess:
    """Replaces the command line's access to the cluster. Tests inject faults through `before_each_command`."""

    password = None

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = TransactionCluster()
        self.before_each_command: Callable[[tuple[Any, ...]], object] = lambda words: None
        scene = self

        class Link:
            def __init__(self, address: str, *_: object) -> None:
                self._address = address

            def command(self, *words: Any) -> Any:
                return scene.call(int(self._address), *words)

            def close(self) -> None:
                pass

        monkeypatch.setattr(exporter, "Link", Link)
        for key in ("b:x", "b:y"):
            self.do("SET", key, 100)

    def do(self, *words: Any) -> Any:
        return self.cluster.client(3).call(*words)

    def transfer(self) -> None:
        self.cluster.client(3).multi([("DECRBY", "b:x", 1), ("INCRBY", "b:y", 1)])

    def call(self, node: int, *words: Any) -> Any:
        self.before_each_command(words)
        if not self.cluster.ports[node].alive:
            raise Unavailable("no node answers")
        reply = self.cluster.client(node).call(*words)
        if isinstance(reply, Exception):
            raise reply_error(str(reply))
        return reply

    def addresses(self) -> list[str]:
        return ["1", "2", "3"]

    def export(self, patience_s: float = 0) -> dict[bytes, int]:
        out, access = io.BytesIO(), self
        whole = exporter.SnapshotExport(access, b"b", out, RetryWindow(patience_s), lambda keys: None)  # type: ignore[arg-type]
        keys = asyncio.run(whole.run())
        lines = [read_line(line) for line in out.getvalue().splitlines()]
        assert len(lines) == keys == len(dict(lines))
        return {key: int(values[0].data) for key, values in lines}


@pytest.mark.extended
def test_an_export_takes_a_new_snapshot_at_another_node_if_its_snapshot_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scene, reads = SimulatedAccess(monkeypatch), count()

    def meanwhile(words: tuple[Any, ...]) -> None:
        if "READ" in words and next(reads) == 4:
            scene.cluster.kill(1)
        scene.transfer()

    scene.before_each_command = meanwhile
    found = scene.export()
    assert sum(found.values()) == 200 and found[b"x"] < 95


def test_an_export_without_a_majority_suggests_accept_partial_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = SimulatedAccess(monkeypatch)
    scene.cluster.kill(2)
    scene.cluster.kill(3)
    with pytest.raises(Unavailable, match=r"too few replicas.*--accept-partial-transactions"):
        scene.export()


def test_an_export_keeps_its_snapshot_when_a_node_is_briefly_overloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    scene, actions = SimulatedAccess(monkeypatch), list[str]()

    def meanwhile(words: tuple[Any, ...]) -> None:
        actions.append(words[2])
        if len(actions) == 3:
            raise Overloaded("too many requests", 1)

    scene.before_each_command = meanwhile
    assert scene.export(patience_s=3_600) == {b"x": 100, b"y": 100} and actions.count("OPEN") == 1


def test_an_export_is_refused_if_the_cluster_cannot_take_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = SimulatedAccess(monkeypatch)
    monkeypatch.setattr(scene, "call", lambda *_: 0)
    with pytest.raises(Unavailable, match="--accept-partial-transactions"):
        scene.export()
