"""The export of a `conflicts=none` bucket, against a simulated cluster."""

from __future__ import annotations

import asyncio
import io
import json
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from itertools import count, cycle
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.adapters.metrics.facts import Facts
from quorate.adapters.metrics.registry import Metrics
from quorate.cli.common.retry import Patience
from quorate.cli.connections.link import reply_error
from quorate.cli.connections.new_options import NewOption
from quorate.cli.import_export import old_nodes, whole_export
from quorate.cli.import_export.export_format import read_line, read_value
from quorate.cli.import_export.exporter import Stored
from quorate.core.errors import CallerError, Forbidden, Overloaded, Unavailable
from quorate.core.measures import LatencyHistogram
from quorate.core.store import PutRequest
from quorate.core.transactions import COMMIT
from tests.unit.transaction_cluster import TransactionCluster

pytestmark = pytest.mark.sources


class Scene:
    """Stands for the cluster's access, its bucket and its links. `meanwhile(command)` runs before each command."""

    password = None

    def __init__(self, monkeypatch: pytest.MonkeyPatch, level: int, old: tuple[str, ...] = ()) -> None:
        self.cluster = TransactionCluster(level=level)
        self.meanwhile: Callable[[tuple[Any, ...]], object] = lambda words: None
        self.lifetimes = NewOption(b"LIFETIMES")
        self.gets = 0
        self.is_admin = True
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

        async def sleep(time_s: float) -> None:
            self.cluster.world.run(int(1_000 * time_s))

        monkeypatch.setattr(whole_export, "Link", Link)
        monkeypatch.setattr(old_nodes, "Link", lambda *_: nullcontext(self))
        monkeypatch.setattr(old_nodes, "http_get", self.metrics)
        monkeypatch.setattr(old_nodes, "asyncio", SimpleNamespace(sleep=sleep))
        monkeypatch.setattr(old_nodes, "time", SimpleNamespace(monotonic=lambda: self.cluster.world.now_ms / 1_000))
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

    def document(self, name: str) -> Any:
        if name == "KV.STATUS" and not self.is_admin:
            raise Forbidden("this user is no admin")
        return json.loads(self.call(3, name))

    def metrics(self, address: str, *_: object) -> bytes:
        (member,) = [one for one in self.cluster.nodes[3].ring().members if one.http_address == address]
        node, build = self.cluster.nodes[member.number], {"version": "", "engine": "", "node": member.name, "id": ""}
        facts = Facts(node.report(), node.measures, LatencyHistogram(), {}, 0, 3, build)
        return Metrics(lambda: facts).scrape()[1] if self.cluster.ports[member.number].alive else b""

    async def part(self, bucket: bytes, key: bytes, cursor: bytes) -> list[Any]:
        raise AssertionError("no value is that large")

    def addresses(self) -> list[str]:
        return ["1", "2", "3"]

    def source(self, name: bytes) -> Scene:
        return self

    async def keys_page(self, prefix: str, limit: int, cursor: str) -> tuple[list[str], str]:
        after, keys = self.call(3, "KV.KEYS", "b", "CURSOR", cursor)
        return [key.decode() for key in keys], after.decode()

    async def get(self, key: str) -> Stored:
        self.gets += 1
        context, rows = self.call(3, "KV.GET", f"b:{key}")
        return Stored(context, [read_value(row[0], row[1], row[3]) for row in rows])

    def export(self, patience_s: float = 0) -> dict[bytes, int]:
        out, access = io.BytesIO(), self
        whole = whole_export.WholeExport(access, b"b", out, Patience(patience_s), 1, lambda keys: None)  # type: ignore[arg-type]
        keys = asyncio.run(whole.run())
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


@pytest.mark.parametrize("old", [(), ("1", "2")])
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


def old_scene(monkeypatch: pytest.MonkeyPatch, is_admin: bool, level: int = 3) -> Scene:
    scene = Scene(monkeypatch, level, ("1", "2", "3"))
    scene.is_admin = is_admin
    scene.cluster.world.run(5_000)
    return scene


@pytest.mark.parametrize("is_admin", [True, False])
class TestWithOnlyOldNodes:
    def test_a_value_that_no_listing_shows_is_noticed(self, monkeypatch: pytest.MonkeyPatch, is_admin: bool) -> None:
        scene = old_scene(monkeypatch, is_admin)
        scene.do("SET", "c:moving", 1)  # It stands for the keys that a listing misses.
        moves = cycle([("c:moving", "c:moved"), ("c:moved", "c:moving")])
        scene.meanwhile = lambda words: scene.do("RENAME", *next(moves)) if words[0] == "KV.KEYS" else None
        with pytest.raises(Unavailable, match=r"transactions keep running.*--accept-partial-transactions"):
            scene.export()

    @pytest.mark.parametrize("command", [("PING",), ("MGET", "b:x", "b:y"), ("SET", "b:x", 100)])
    def test_other_requests_need_one_pass(self, monkeypatch: pytest.MonkeyPatch, is_admin: bool, command: Any) -> None:
        scene = old_scene(monkeypatch, is_admin)
        scene.meanwhile = lambda words: scene.do(*command)
        assert scene.export() == {b"x": 100, b"y": 100} and scene.gets == 2

    def test_level_1_has_no_transactions(self, monkeypatch: pytest.MonkeyPatch, is_admin: bool) -> None:
        scene = old_scene(monkeypatch, is_admin, 1)
        scene.meanwhile = lambda words: scene.transfer()
        assert scene.export().keys() == {b"x", b"y"} and scene.gets == 2

    @pytest.mark.parametrize("fault", ["none", "restart", "absent", "late reply"])
    def test_a_pass_with_a_transaction_is_repeated(
        self, monkeypatch: pytest.MonkeyPatch, is_admin: bool, fault: str
    ) -> None:
        """The faults hide the transaction from the counters of its node."""
        scene = old_scene(monkeypatch, is_admin)
        cluster = scene.cluster

        def transfer(words: tuple[Any, ...]) -> None:
            if words[0] != "KV.GET" or scene.gets != 2:
                return
            if fault == "absent":
                cluster.delay_ms[2] = 2  # Real response times always vary.
                cluster.join(2)
                cluster.world.run(3_000)
            if fault == "late reply":
                put = cluster.nodes[2].put
                cluster.send_steps_by(2, partial(with_late_commits, cluster, put))
            cluster.client(2).send_multi([("DECRBY", "b:x", 1), ("INCRBY", "b:y", 1)])
            cluster.world.run(100)
            scene.do("GET", "b:y")
            if fault in ("restart", "absent"):
                cluster.kill(2)
            if fault == "restart":
                cluster.join(2)
            cluster.world.run(3_000)

        if fault == "absent":
            cluster.kill(2)
            cluster.world.run(5_000)
        scene.meanwhile = transfer
        assert scene.export() == {b"x": 99, b"y": 101}


def with_late_commits(cluster: TransactionCluster, put: Any, request: PutRequest, reply: Any) -> None:
    is_late = request.step is not None and request.step.action == COMMIT
    put(request, (lambda answer: cluster.ports[2].call_later(4_000, lambda: reply(answer))) if is_late else reply)


def test_a_running_member_whose_counters_cannot_be_read_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = old_scene(monkeypatch, False)
    monkeypatch.setattr(old_nodes, "http_get", lambda address, *_: scene.metrics(address).replace(b'node="n2"', b""))
    with pytest.raises(Unavailable, match="the counters of n2 cannot be read"):
        scene.export()
