"""`restore --merge` combined records with versions from a time when their bucket had other `conflicts`.

A lost proposal, or a value that a shortened clock no longer covered, returned although the key had been replaced.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.cli.recovery.merged_buckets import Sources
from quorate.cli.recovery.write_hold import buckets_to_hold
from quorate.core.causality.actor import make_actor
from quorate.core.cells import COUNTER
from quorate.core.changes import IF_ABSENT
from quorate.core.errors import CallerError
from quorate.core.merged_backups import Source
from quorate.core.merged_records import merged_records
from quorate.core.record import Record, Sibling, encode_record
from quorate.core.record_types import Cell
from quorate.core.registers import CLOCK_ENTRIES_MAX
from quorate.core.store import Admin, Failure, LifetimeRequest, PutRequest, PutResult
from quorate.server.backups.parts import Backup, Part
from quorate_testing.sim.mutants.registry import planted
from tests.unit.node.ring.test_conversion import Cluster, add, started

ROUTES = [("lww",), ("siblings",), ("lww", "none"), ("siblings", "none", "lww")]


def backed_up(cluster: Cluster) -> bytes:
    [(_, body)] = merged_records([[(b"k", body)] for body in cluster.bodies(b"k") if body])
    return body


def merge(cluster: Cluster, body: bytes, source: Source, node: int = 1) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].restore([(b"b", b"k", body)], reply, source))


def shown(cluster: Cluster) -> list[bytes]:
    cluster.world.run(100)
    first, *others = [cluster.values(node, b"k") for node in cluster.running()]
    assert all(other == first for other in others)
    return first


def with_lost_proposal(later: PutRequest) -> tuple[Cluster, bytes]:
    """The counter was 1000. The backup has an increment on one replica, and the others have decided `later`."""
    cluster = started(3, "none")
    first, second, third = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", changes=add(1000))
    cluster.muted = {second, third}
    cluster.nodes[first].put(PutRequest(b"b", b"k", changes=add(1)), lambda result: None)
    cluster.world.run(5)
    backup = backed_up(cluster)
    cluster.kill(first)
    cluster.muted = set()
    cluster.world.run(2_000)
    assert isinstance(cluster.call(partial(cluster.nodes[second].put, later)), PutResult)
    cluster.come_back(first)
    cluster.world.run(100)
    return cluster, backup


def after_a_delete(route: tuple[str, ...], source: Source) -> list[bytes]:
    cluster, backup = with_lost_proposal(PutRequest(b"b", b"k", delete=True))
    for conflicts in route:
        cluster.convert(conflicts)
    assert isinstance(merge(cluster, backup, source), Admin)
    return shown(cluster)


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("source", [Source.OWN_REGISTERS, Source.REGISTERS])
def test_a_lost_proposal_does_not_outlive_a_delete(route: tuple[str, ...], source: Source) -> None:
    assert after_a_delete(route, source) == []


@pytest.mark.sources
@pytest.mark.parametrize("route", ROUTES)
def test_the_planted_bug_revives_it(route: tuple[str, ...]) -> None:
    with planted("a-merge-revives-a-lost-proposal"):
        assert after_a_delete(route, Source.OWN_REGISTERS) == [b"1001"]


def test_a_lost_proposal_does_not_change_a_converted_key() -> None:
    cluster, backup = with_lost_proposal(PutRequest(b"b", b"k", condition=IF_ABSENT, operation=5, repeated=True))
    cluster.convert("lww")
    assert isinstance(merge(cluster, backup, Source.OWN_REGISTERS), Admin)
    assert shown(cluster) == [b"1000"]


@pytest.mark.parametrize("conflicts", ["lww", "siblings", "none"])
def test_a_later_backup_of_another_cluster_replaces_an_earlier_one(conflicts: str) -> None:
    old, backup = with_lost_proposal(PutRequest(b"b", b"k", changes=add(20)))
    decided = backed_up(old)
    old.put(1, b"k", changes=add(300))
    new = started(3, conflicts)
    for body, value in ((decided, b"1020"), (backup, b"1020"), (backed_up(old), b"1320"), (decided, b"1320")):
        assert isinstance(merge(new, body, Source.REGISTERS), Admin)
        assert shown(new) == [value]


def test_a_value_that_a_shortened_clock_does_not_cover_stays_deleted() -> None:
    cluster = started(3, "lww")
    actors = [make_actor(1, epoch) for epoch in range(1, CLOCK_ENTRIES_MAX + 2)]
    backup = encode_record(Record(dict.fromkeys(actors, 1), [], (Cell(COUNTER, actors[0], 1, 1 << 16, 7),)))
    merge(cluster, backup, Source.WRITABLE)
    assert shown(cluster) == [b"7"]
    cluster.convert("none")
    cluster.delete(1, b"k", None)
    cluster.convert("lww")
    assert merge(cluster, backup, Source.WRITABLE) == Admin({"restored": 0, "deleted_since": 1})
    assert shown(cluster) == []


def test_a_long_clock_still_merges_with_a_new_write() -> None:
    cluster = started(3, "siblings")
    actors = [make_actor(1 + epoch % 3, epoch) for epoch in range(1, CLOCK_ENTRIES_MAX)]
    backup = encode_record(Record(dict.fromkeys(actors, 1), [], (Cell(COUNTER, actors[0], 1, 1 << 16, 7),)))
    cluster.put(1, b"k", changes=add(10))
    merge(cluster, backup, Source.WRITABLE)
    assert shown(cluster) == [b"17"]


@pytest.mark.parametrize("conflicts", ["lww", "none"])
@pytest.mark.parametrize("operation", [0, 7])
def test_a_sibling_whose_lifetime_was_removed_after_the_backup_stays(conflicts: str, operation: int) -> None:
    """The backup's copy has expired, so the restore would keep the other sibling, which the conversion dropped."""
    cluster = started()
    seen = cluster.put(1, b"k", b"0").context  # type: ignore[union-attr]
    cluster.put(1, b"k", b"earlier", seen, operation=operation)
    cluster.put(1, b"k", b"later", seen, ttl_ms=5_000)
    cluster.world.run(10)
    backup = backed_up(cluster)
    cluster.call(partial(cluster.nodes[1].change_lifetime, LifetimeRequest(b"b", b"k")))
    cluster.convert(conflicts)
    cluster.world.run(6_000)
    assert isinstance(merge(cluster, backup, Source.WRITABLE), Admin)
    assert shown(cluster) == [b"later"]


def test_a_merge_waits_for_the_replicas_that_may_have_a_later_write() -> None:
    cluster = started(3, "lww")
    assert isinstance(cluster.call(partial(cluster.nodes[1].set_bucket, b"b", {"w": "1"})), Admin)
    cluster.until_steady()
    cluster.kill(3)
    refused = merge(cluster, encode_record(Record({1: 1}, [Sibling(1, 1, 1 << 16, b"v")])), Source.REGISTERS)
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert not any(cluster.bodies(b"k"))


def test_the_command_names_the_source_of_each_bucket() -> None:
    metadata = started(3, "none").nodes[1].view.metadata
    part = Part("id", "", "n1", 1, "", "", ["n1"], msgspec.msgpack.encode(metadata).hex(), [], False, 0, [])
    backup = Backup("id", Path(), {"n1": part}, {})
    state = {"cluster_id": metadata.ring.cluster_id, "compares": True}
    own, foreign = Sources(backup, [state]), Sources(backup, [{**state, "cluster_id": "another"}])
    assert own.of(b"b", b"b") is Source.OWN_REGISTERS
    assert own.of(b"b", b"copy") is foreign.of(b"b", b"b") is Source.REGISTERS
    assert own.of(b"other", b"b") is Source.WRITABLE
    assert buckets_to_hold({b"b": "lww", b"c": "lww", b"d": "none"}, own.had_registers) == [b"b", b"d"]
    own.check(b"b", b"b", "lww")

    with_older_node = Sources(backup, [state, {"empty": False}])
    assert with_older_node.of(b"b", b"b") is None
    with_older_node.check(b"b", b"b", "none")
    with pytest.raises(CallerError, match="Upgrade all nodes"):
        with_older_node.check(b"b", b"b", "lww")
