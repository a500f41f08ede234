"""The export of a `conflicts=none` bucket, against a simulated cluster."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from quorate.cli.common.retry import Patience
from quorate.cli.connections.link import reply_error
from quorate.cli.import_export import whole_export
from quorate.cli.import_export.export_format import read_line
from quorate.client.values import Got
from quorate.core.errors import CallerError, Overloaded, Unavailable
from tests.unit.transaction_cluster import TransactionCluster

pytestmark = pytest.mark.sources


class Scene:
    """Stands for the cluster's access, its bucket and its links. `meanwhile(command)` runs before each command."""

    password = None

    def __init__(self, monkeypatch: pytest.MonkeyPatch, level: int, old: tuple[str, ...] = ()) -> None:
        self.cluster = TransactionCluster(level=level)
        self.meanwhile: Callable[[tuple[Any, ...]], object] = lambda words: None
        self.gets = 0
        scene = self

        class Link:
            def __init__(self, address: str, *_: object) -> None:
                self._address = address

            def command(self, *words: Any) -> Any:
                if self._address in old:
                    raise CallerError("unknown command 'KV.SNAPSHOT'")
                return scene.call(int(self._address), *words)

            def close(self) -> None:
                pass

        monkeypatch.setattr(whole_export, "Link", Link)
        for key in ("b:x", "b:y"):
            self.do("SET", key, 100)

    def do(self, *words: Any) -> Any:
        return self.cluster.client(3).call(*words)

    def transfer(self) -> None:
        self.cluster.client(3).multi([("DECRBY", "b:x", 1), ("INCRBY", "b:y", 1)])

    def call(self, node: int, *words: Any) -> Any:
        self.meanwhile(words)
        if not self.cluster.ports[node].alive:
            raise Unavailable("no node answers")
        reply = self.cluster.client(node).call(*words)
        if isinstance(reply, Exception):
            raise reply_error(str(reply))
        return reply

    def addresses(self) -> list[str]:
        return ["1", "2", "3"]

    def bucket(self, name: bytes) -> Scene:
        return self

    async def keys_page(self, prefix: str, limit: int, cursor: str) -> tuple[list[str], str]:
        after, keys = self.call(3, "KV.KEYS", "b", "CURSOR", cursor)
        return [key.decode() for key in keys], after.decode()

    async def get(self, key: str) -> Got:
        self.gets += 1
        context, rows = self.call(3, "KV.GET", f"b:{key}")
        return Got(context.decode(), rows)

    def export(self, patience_s: float = 0) -> dict[bytes, int]:
        out, access = io.BytesIO(), self
        whole = whole_export.WholeExport(access, b"b", out, Patience(patience_s), 1, lambda keys: None)  # type: ignore[arg-type]
        keys, self.warnings = asyncio.run(whole.run()), whole.warnings
        lines = [read_line(line) for line in out.getvalue().splitlines()]
        assert len(lines) == keys == len(dict(lines))
        return {key: int(values[0].data) for key, values in lines}


def test_a_lost_snapshot_is_replaced_by_one_at_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    scene, reads = Scene(monkeypatch, 4), count()

    def meanwhile(words: tuple[Any, ...]) -> None:
        if "READ" in words and next(reads) == 4:
            scene.cluster.kill(1)
        scene.transfer()

    scene.meanwhile = meanwhile
    found = scene.export()
    assert sum(found.values()) == 200 and found[b"x"] < 95


def test_without_a_majority_the_error_names_the_option(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(monkeypatch, 4)
    scene.cluster.kill(2)
    scene.cluster.kill(3)
    with pytest.raises(Unavailable, match=r"too few replicas.*--accept-partial-transactions"):
        scene.export()


@pytest.mark.parametrize("old", [(), ("1", "2"), ("1", "2", "3")])
def test_below_level_4_it_reads_until_two_passes_agree(monkeypatch: pytest.MonkeyPatch, old: tuple[str, ...]) -> None:
    scene = Scene(monkeypatch, 3, old)
    scene.meanwhile = lambda words: scene.transfer() if words[0] == "KV.GET" and scene.gets == 2 else None
    assert scene.export() == {b"x": 99, b"y": 101} and scene.gets == 6
    scene.meanwhile = lambda words: scene.transfer()
    with pytest.raises(Unavailable, match=r"keeps changing.*--accept-partial-transactions"):
        scene.export()


@pytest.mark.parametrize("level", [1, 3])
def test_writes_of_single_keys_need_one_pass(monkeypatch: pytest.MonkeyPatch, level: int) -> None:
    scene = Scene(monkeypatch, level)
    scene.meanwhile = lambda words: scene.do("INCR", "b:x")
    assert scene.export().keys() == {b"x", b"y"} and scene.gets == 2


def test_a_value_that_keeps_moving_to_new_keys_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    scene, names = Scene(monkeypatch, 3), count()
    scene.do("SET", "b:moving0", 1)

    def move(words: tuple[Any, ...]) -> None:
        if words[0] == "KV.GET":
            scene.do("RENAME", f"b:moving{(number := next(names))}", f"b:moving{number + 1}")

    scene.meanwhile = move
    with pytest.raises(Unavailable, match="keeps changing"):
        scene.export()


def test_a_busy_node_is_asked_again_for_the_same_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    scene, actions = Scene(monkeypatch, 4), list[str]()

    def meanwhile(words: tuple[Any, ...]) -> None:
        actions.append(words[2])
        if len(actions) == 3:
            raise Overloaded("too many requests", 1)

    scene.meanwhile = meanwhile
    assert scene.export(patience_s=3_600) == {b"x": 100, b"y": 100} and actions.count("OPEN") == 1


def test_a_new_node_that_fails_does_not_leave_the_listing_to_old_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their listings have no deleted keys."""
    scene = Scene(monkeypatch, 3, ("2", "3"))
    scene.meanwhile = lambda words: scene.cluster.kill(1) if "KEYS" in words and scene.cluster.ports[1].alive else None
    with pytest.raises(Unavailable, match="no node answers"):
        scene.export()


@pytest.mark.parametrize("old", [("1", "2"), ("1", "2", "3")])
def test_it_warns_if_no_node_lists_deleted_keys(monkeypatch: pytest.MonkeyPatch, old: tuple[str, ...]) -> None:
    scene = Scene(monkeypatch, 3, old)
    assert scene.export() == {b"x": 100, b"y": 100} and len(scene.warnings) == (len(old) == 3)
