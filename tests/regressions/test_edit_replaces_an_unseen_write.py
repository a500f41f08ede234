"""An edit in the dashboard must not replace a value that the page has not shown."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.api.http.entries import SetEdit, _apply
from quorate.core.cells import HASH
from quorate.data import entries
from quorate.data.database import Database
from quorate.data.session import Operation, Session
from tests.regressions.test_copy_replaces_an_unseen_write import SlowLink
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key, race


def begin(cluster: Cluster, node: int, delay_ms: int, edit: Callable[[Session], Operation[bool]]) -> list[Any]:
    """The list gets the result of the edit."""
    ports, results = cluster.ports[node], list[Any]()
    session = Session(Database(cluster.nodes[node], ports, ports, lambda: 0.5))
    cluster.world.at(delay_ms, lambda: session.run(edit(session), results.append))
    return results


def saving(cluster: Cluster, number: int, value: bytes) -> Callable[[Session], Operation[bool]]:
    """Reads the key now."""
    key = b"{k}%d" % number
    seen = cluster.get(cluster.first, key).context
    return partial(entries.save_string, key=(b"b", key), value=value, content_type="text/csv", seen=seen)


@pytest.mark.parametrize("skew_ms", [0, -3_000])
@pytest.mark.parametrize("creation", ["SET @ 1", "INCR @"])
@pytest.mark.parametrize(
    ("write", "saved", "refused"),
    [("SET @ 2", b"2", b"2"), ("KV.DEL @", None, None), ("APPEND @ 2", b"72", b"12"), ("INCR @", b"8", b"2")],
)
def test_a_saved_string_comes_before_a_racing_write_or_is_refused(
    creation: str, write: str, saved: bytes | None, refused: bytes | None, skew_ms: int
) -> None:
    cluster, found = SlowLink("conflicts=lww"), set()
    cluster.ports[cluster.second].skew_ms = skew_ms
    for number in range(32):
        cluster.call(cluster.first, on_key(number, creation + "; wait 50"))
        result = begin(cluster, cluster.first, 10, saving(cluster, number, b"7"))
        race(cluster, (number, cluster.second, on_key(number, write)))
        found.add((*result, cluster.call(cluster.first, on_key(number, "GET @"))))
    assert found == {(True, saved), (False, refused)}


def test_one_of_two_saved_strings_is_written_with_its_type_and_the_lifetime() -> None:
    cluster, found = Cluster("conflicts=lww"), set()
    for number in range(10):
        cluster.call(cluster.first, on_key(number, "SET @ old EX 500"))
        edits = saving(cluster, number, b"a"), saving(cluster, number, b"b")
        cluster.call(cluster.first, on_key(number, "EXPIRE @ 100"))
        one, other = begin(cluster, cluster.first, 5, edits[0]), begin(cluster, cluster.second, number, edits[1])
        cluster.world.run(100)
        (stored,) = cluster.get(cluster.first, b"{k}%d" % number).siblings
        found.add((*one, *other, stored.value, stored.content_type, cluster.call(1, on_key(number, "TTL @"))))
    assert found == {(True, False, b"a", "text/csv", 100), (False, True, b"b", "text/csv", 100)}


def test_a_string_is_not_saved_without_a_majority() -> None:
    cluster = Cluster("conflicts=lww")
    cluster.call(cluster.first, on_key(0, "SET @ old"))
    edit = saving(cluster, 0, b"new")
    cluster.part(cluster.first, cluster.fallback)
    result = begin(cluster, cluster.first, 0, edit)
    cluster.world.run(2_000)
    assert result[0].kind == "unavailable"


@pytest.mark.parametrize("more", [0, 300])
@pytest.mark.parametrize(
    ("write", "saved", "refused"),
    [("HSET @ f 2", b"2", b"2"), ("HDEL @ f", None, None), ("HINCRBY @ f 1", b"8", b"2")],
)
def test_a_changed_field_comes_before_a_racing_write_or_is_refused(
    write: str, saved: bytes | None, refused: bytes | None, more: int
) -> None:
    cluster, found = Cluster(), set()
    for number in range(16):
        cluster.call(cluster.first, on_key(number, "HSET @ f 1" + "".join(f" {one} x" for one in range(more))))
        key = (b"b", b"{k}%d" % number)
        edit = partial(entries.set_member, key=key, kind=HASH, name=b"f", value=b"7", seen=b"1")
        result = begin(cluster, cluster.second, 5, edit)
        race(cluster, (number, cluster.first, on_key(number, write)))
        found.add((*result, cluster.call(cluster.first, on_key(number, "HGET @ f"))))
    assert found == {(True, saved), (False, refused)}


ADDITIONS = {"hash": "HSET @ old 1", "set": "SADD @ old", "sorted-set": "ZADD @ 1 old", "hyperloglog": "PFADD @ old"}
SIZES = {"hash": "HLEN @", "set": "SCARD @", "sorted-set": "ZCARD @", "hyperloglog": "PFCOUNT @"}


def adding(number: int, kind: Any, name: str, exists: bool) -> Callable[[Session], Operation[bool]]:
    return partial(_apply, key=(b"b", b"{k}%d" % number), edit=SetEdit(kind, name, "1", exists=exists))


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("removal", ["DEL @", "PEXPIRE @ 1"])
@pytest.mark.parametrize(("kind", "more"), [*[(kind, 0) for kind in ADDITIONS], ("set", 300)])
def test_an_added_member_does_not_bring_back_a_key(conflicts: str, removal: str, kind: str, more: int) -> None:
    cluster, found = Cluster(f"conflicts={conflicts}"), set()
    for number in range(24):
        cluster.call(cluster.first, on_key(number, ADDITIONS[kind] + "".join(f" {one}" for one in range(more))))
        result = begin(cluster, cluster.second, 10, adding(number, kind, "new", exists=True))
        race(cluster, (number, cluster.first, on_key(number, removal)))
        found.add((*result, cluster.call(cluster.first, on_key(number, "EXISTS @"))))
    assert found == {(True, 0), (False, 0)}


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("kind", ADDITIONS)
def test_one_of_two_editors_creates_a_key(conflicts: str, kind: str) -> None:
    cluster, found = Cluster(f"conflicts={conflicts}"), set()
    for number in range(12):
        one = begin(cluster, cluster.first, 6, adding(number, kind, "a", exists=False))
        other = begin(cluster, cluster.second, number, adding(number, kind, "b", exists=False))
        cluster.world.run(300)
        found.add((*one, *other, cluster.call(cluster.first, on_key(number, SIZES[kind]))))
    assert found == {(True, False, 1), (False, True, 1)}
