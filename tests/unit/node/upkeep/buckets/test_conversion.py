"""Changing `conflicts` of a bucket with data loses and revives nothing."""

import os
import random
from functools import reduce
from itertools import permutations
from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.dynamo.store.hint import unpack_hint
from quorate.dynamo.versions.record import decode_record
from quorate.interface.backups.merged_records import merged_records
from quorate.interface.membership import Join
from quorate.interface.store import Admin, ExpiryRequest, RestoredRecord
from quorate.values.requests import ChangeElements, PutRequest
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from tests.support.clusters.conversion_cluster import (
    add,
    begin_conversion,
    cluster_with_stalled_plan,
    conflicts_at,
    convert_bucket,
    converted_cluster,
    last_value,
    put_value_beside_tombstone,
    request_conversion,
    resume_conversions,
    stall_conversions,
)
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_machine import DictEngine
from tests.support.protocols.cluster_client import session_of

MODES = ("siblings", "lww", "none")
DIRECTIONS = list(permutations(MODES, 2))
SEEDS = int(os.environ.get("QUORATE_CONVERSION_SEEDS", "8"))


@pytest.mark.sample(2)
@pytest.mark.parametrize("bucket", [b"b", DEFAULTS])
@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_a_converted_key_keeps_its_latest_live_sibling_with_its_type_and_ttl(conflicts: str, bucket: bytes) -> None:
    cluster = MembershipCluster(3)
    put_value_beside_tombstone(cluster, b"k", content_type="text/plain", ttl_ms=600_000)
    before = cluster.get(1, b"k")
    seen = cluster.put(1, b"two", b"0").context  # type: ignore[union-attr]
    for value, ttl_ms in ((b"1", 0), (b"2", 0), (b"expired", 1)):
        cluster.put(1, b"two", value, seen, ttl_ms=ttl_ms)
    cluster.world.run(50)
    for mode in (conflicts, "siblings"):
        convert_bucket(cluster, mode, bucket)
        assert cluster.get(2, b"k").siblings == before.siblings  # type: ignore[union-attr]
        assert cluster.values(2, b"two") == [b"2"]


@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_a_restored_record_from_before_a_conversion_keeps_its_live_sibling(conflicts: str) -> None:
    source, cluster = MembershipCluster(3), converted_cluster(3, conflicts)
    put_value_beside_tombstone(source, b"k")
    record: RestoredRecord = (b"b", b"k", source.bodies(b"k")[0] or b"")
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.restore([record], reply)), Admin)
    assert cluster.values(2, b"k") == [b"new"]


@pytest.mark.extended
def test_a_backup_merges_a_hint_with_an_unconverted_record() -> None:
    cluster = converted_cluster(5, "none")
    replicas, fallbacks = cluster.preference_list(b"k")
    cluster.put(replicas[0], b"k", changes=add(1))
    convert_bucket(cluster, "siblings")
    cluster.isolate(*fallbacks)
    cluster.world.run(10)
    assert isinstance(cluster.put(fallbacks[0], b"k", changes=add(100)), PutResult)
    hints = cluster.nodes[fallbacks[0]].storage.hints
    bodies = [body for body in cluster.bodies(b"k") if body]
    bodies += [unpack_hint(*pair).body for member in hints.backlog_by_replica for pair in hints.page(member, b"", 9)]
    [(_, body)] = merged_records([[(b"k", body)] for body in bodies], is_consensus_key=lambda key: False)
    target = converted_cluster()
    assert isinstance(target.call(lambda reply: target.nodes[1].admin.restore([(b"b", b"k", body)], reply)), Admin)
    assert last_value(target, 2, b"k") == b"101"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["lww", "siblings"])
@pytest.mark.parametrize("during", [False, True])
def test_an_unchosen_proposal_does_not_return_after_a_conversion(conflicts: str, during: bool) -> None:
    cluster = converted_cluster(3, "none")
    first, second, third = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", changes=add(1000))
    cluster.put(first, b"other", b"v")
    if during:
        stall_conversions(cluster)
        begin_conversion(cluster, second, conflicts)
        cluster.world.run(100)
        cluster.put(first, b"k", changes=add(1000))
    cluster.muted = {second, third}
    cluster.nodes[first].put(ChangeElements(b"b", b"k", add(1)), lambda result: None)
    cluster.world.run(5)
    cluster.kill(first)
    cluster.muted = set()
    cluster.world.run(2_000)
    assert isinstance(cluster.delete(second, b"k", None), Failure if during else PutResult)
    if during:
        cluster.until_steady()
        assert isinstance(cluster.delete(second, b"k", None), PutResult), "the change was taken back"
    assert request_conversion(cluster, second, conflicts).missing == [f"n{first}"]
    resume_conversions(cluster)
    cluster.come_back(first)
    cluster.world.run(100)
    convert_bucket(cluster, conflicts)
    assert [cluster.get(node, b"k", r=3).found for node in cluster.nodes] == [False] * 3  # type: ignore[union-attr]


def test_writes_that_only_hints_hold_are_converted() -> None:
    cluster = converted_cluster(5)
    replicas, fallbacks = cluster.preference_list(b"k")
    cluster.isolate(*fallbacks)
    cluster.world.run(10)
    assert isinstance(cluster.put(fallbacks[0], b"k", changes=add(100)), PutResult)
    assert request_conversion(cluster, replicas[0], "none").kind == "unavailable"
    for node in cluster.nodes.values():
        node.upkeep.handoff.wake = lambda home: None  # type: ignore[method-assign]
    cluster.heal(introduced=True)
    convert_bucket(cluster, "none")
    assert cluster.put(replicas[0], b"k", changes=add(1)).outcomes == (101,)  # type: ignore[union-attr]
    assert not cluster.hints()


def test_a_losing_write_does_not_reappear_after_a_conversion_to_siblings() -> None:
    cluster = converted_cluster(3, "lww")
    cluster.isolate(1)
    cluster.put(1, b"k", b"lost", w=1)
    cluster.world.run(10)
    cluster.delete(2, b"k", None)
    cluster.heal(introduced=True)
    convert_bucket(cluster, "siblings")
    cluster.world.run(1_000)
    assert cluster.values(1, b"k", r=3) == []


def test_a_delete_during_a_conversion_removes_only_what_it_has_seen() -> None:
    cluster = converted_cluster()
    cluster.put(1, b"other", b"v")
    stall_conversions(cluster)
    begin_conversion(cluster, 1, "lww")
    cluster.world.run(100)
    put_value_beside_tombstone(cluster, b"k")
    resume_conversions(cluster)
    cluster.until_steady()
    assert (conflicts_at(cluster, 2), cluster.values(2, b"k")) == ("lww", [b"new"])


@pytest.mark.every_case
@pytest.mark.parametrize(("suspects", "is_aborted"), [((2, 3, 2, 3), False), ((2, 2, 2, 2), True)])
def test_only_a_member_that_stays_away_aborts_a_conversion(suspects, is_aborted, monkeypatch) -> None:
    """In a large, busy cluster, some member or other is nearly always suspected."""
    cluster = cluster_with_stalled_plan(3)
    for suspect in suspects:
        monkeypatch.setattr(cluster.nodes[1].peers, "unusable", lambda suspect=suspect: [suspect])
        cluster.world.run(2_000)
    assert (cluster.nodes[1].view.converting is None) == is_aborted


def test_an_aborted_conversion_keeps_the_conflicts_setting_and_all_siblings() -> None:
    cluster = converted_cluster()
    seen = cluster.put(1, b"k", b"0").context  # type: ignore[union-attr]
    for value in (b"1", b"2"):
        cluster.put(1, b"k", value, seen)
    cluster.delete(1, b"k", seen)
    stall_conversions(cluster)
    replies = begin_conversion(cluster, 1, "none")
    cluster.until_stage(Stage.READ_OLD)
    assert isinstance(request_conversion(cluster, 2, "none", b"empty"), Admin), "other buckets do not wait"
    assert isinstance(cluster.abort(2), Admin)
    cluster.world.run(1_000)
    assert [reply.kind for reply in replies] == ["unknown"]
    assert (conflicts_at(cluster, 3), cluster.values(3, b"k")) == ("siblings", [b"1", b"2"])
    assert cluster.nodes[3].view.bucket(b"empty").uses_consensus


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("before", "after"), DIRECTIONS)
def test_a_conversion_includes_writes_that_another_region_has_not_received_yet(before: str, after: str) -> None:
    cluster = converted_cluster(6, before, regions=("eu", "us"))
    cluster.put(1, b"k", changes=add(1))
    cluster.isolate(2, 4, 6)
    cluster.world.run(10)
    done = [isinstance(cluster.put(node, b"k", changes=add(1)), PutResult) for node in (1, 2)]
    cluster.heal(introduced=True)
    convert_bucket(cluster, after)
    assert {last_value(cluster, node, b"k") for node in cluster.nodes} == {b"%d" % (1 + sum(done))}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["lww", "siblings"])
@pytest.mark.parametrize("rewritten", [False, True])
def test_a_member_that_was_forced_out_does_not_revive_an_unchosen_proposal(conflicts: str, rewritten: bool) -> None:
    cluster = converted_cluster(5, "none")
    first, second, third = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", changes=add(1000))
    cluster.put(first, b"other", b"v")
    cluster.muted = {second, third}
    cluster.nodes[first].put(ChangeElements(b"b", b"k", add(1)), lambda result: None)
    cluster.world.run(5)
    cluster.kill(first)
    cluster.muted = set()
    cluster.world.run(2_000)
    assert isinstance(cluster.delete(second, b"k", None), PutResult)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[second].admin.plans.force([f"n{first}"], reply)), Admin)
    cluster.until_steady()
    convert_bucket(cluster, conflicts)
    if rewritten:
        cluster.put(second, b"k", changes=add(5))
    cluster.come_back(first)
    cluster.run_until(lambda: first in cluster.ended, "it hands over what it holds")
    assert last_value(cluster, second, b"k") == (b"5" if rewritten else None)


@pytest.mark.slow
@pytest.mark.parametrize("conflicts", ["lww", "siblings"])
def test_another_region_gets_the_writes_that_were_decided_during_a_conversion(conflicts: str) -> None:
    cluster = converted_cluster(6, "none", regions=("eu", "us"), anti_entropy=True)
    cluster.put(1, b"other", b"v")
    cluster.put(1, b"k", b"v")
    stall_conversions(cluster)
    begin_conversion(cluster, 1, conflicts)
    cluster.world.run(100)
    resume_conversions(cluster)
    possible = {b"v"}  # The last acknowledged write, and later ones whose outcome is unknown.
    while conflicts_at(cluster, 1) == "none":
        written = b"%d" % cluster.world.now_ms
        possible = {written} if isinstance(cluster.put(1, b"k", written), PutResult) else possible | {written}
    cluster.world.run(100)

    def shown():
        return {last_value(cluster, node, b"k") for node in cluster.nodes}

    assert shown() <= possible
    cluster.run_until(lambda: len(shown()) == 1, "the regions agree", step_ms=1_000)
    assert shown() <= possible


class Writer:
    """A client that writes one key again and again, and knows what the key may hold."""

    def __init__(self, cluster: MembershipCluster, rng: random.Random, key: bytes, counts: bool) -> None:
        self.cluster, self.rng, self.key, self.counts = cluster, rng, key, counts
        self.writes = self.acknowledged = self.unknown = 0
        self.possible: set[bytes | None] = {None}
        self.siblings: set[bytes | None] = set()
        """Values that may be hidden by the latest one, and become visible when it is deleted."""
        self.stopped = False

    def write(self) -> None:
        if self.stopped:
            return
        self.writes += 1
        node = self.rng.choice(self.cluster.running())
        value = None if self.rng.random() < 0.3 else b"%d" % self.writes
        put = PutRequest(b"b", self.key, value or b"", delete=value is None)
        request = ChangeElements(b"b", self.key, add(1)) if self.counts else put
        mode, replies = conflicts_at(self.cluster, node), []

        def done(result: PutResult | Failure) -> None:
            replies.append(result)
            if len(replies) == 1:
                self._note(result, value, "siblings" in (mode, conflicts_at(self.cluster, node)))
                self.cluster.world.at(self.rng.choice([1, 3, 10, 40, 400]), self.write)

        self.cluster.nodes[node].put(request, done)
        self.cluster.world.at(3_000, lambda: done(Failure("unknown", "its node was killed")))

    def _note(self, result: PutResult | Failure, value: bytes | None, keeps_siblings: bool) -> None:
        if isinstance(result, Failure):
            if result.kind == "unknown":
                self.unknown += 1
                self.possible.add(value)
            return
        self.acknowledged += 1
        self.siblings = self.siblings | self.possible if keeps_siblings else set()
        self.possible = {value} if value is not None else {None, *self.siblings}

    def check(self, shown: bytes | None) -> None:
        if self.counts:
            assert self.acknowledged <= int(shown or 0) <= self.acknowledged + self.unknown, self.key
        else:
            assert shown in self.possible, self.key


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_repeated_conversions_lose_no_data_under_writes_and_faults(seed: int) -> None:
    rng = random.Random(seed)
    size, regions = rng.choice([(3, ("",)), (5, ("",)), (6, ("eu", "us"))])
    options = NodeOptions(small_range_records_max=0) if seed % 2 else None
    cluster = MembershipCluster(size, partitions=8, anti_entropy=rng.random() < 0.5, regions=regions, options=options)
    cluster.world.run(3_000)
    bucket = rng.choice([b"b", DEFAULTS])
    put_value_beside_tombstone(cluster, b"quiet")
    writers: list[Writer] = []
    for turn in range(10):
        # Stop about half of the writers, so that later writes do not hide what a fault did to their keys.
        for writer in writers:
            writer.stopped |= rng.random() < 0.5
        for counts in (False, False, True):
            writers.append(Writer(cluster, rng, b"k%d" % len(writers), counts))
            writers[-1].write()
        cluster.world.run(rng.randrange(200))
        fault, victims = rng.choice(["none", "cut", "kill", "mute"]), rng.sample(list(cluster.nodes), 2)
        victims = victims[: len(cluster.nodes) // 2]
        early = rng.random() < 0.4
        if early:
            begin_conversion(cluster, rng.choice(cluster.running()), rng.choice(MODES), bucket)
            cluster.world.run(rng.randrange(40))
        if fault == "cut":
            cluster.isolate(*victims)
        elif fault == "mute":
            cluster.muted = set(victims)
        elif fault == "kill":
            cluster.kill(victims[0])
        cluster.world.run(rng.choice([20, 300, 1_500]))
        for writer in writers:
            writer.stopped |= rng.random() < 0.3
        if turn % 4 == 3:
            cluster.nodes[rng.choice(cluster.running())].admin.plans.abort(lambda result: None)
        cluster.muted = set()
        cluster.heal()
        if fault == "kill":
            cluster.come_back(victims[0])
        cluster.world.run(rng.choice([5, 50]))
        if not early:
            request_conversion(cluster, rng.choice(cluster.running()), rng.choice(MODES), bucket)
    check_in_every_mode(cluster, rng, bucket, writers)


def check_in_every_mode(cluster: MembershipCluster, rng: random.Random, bucket: bytes, writers: list[Writer]) -> None:
    for writer in writers:
        writer.stopped = True
    cluster.world.run(4_000)
    cluster.until_steady()
    for mode in rng.sample(MODES, 3) * 2:
        changes = mode != conflicts_at(cluster, 1)
        assert isinstance(request_conversion(cluster, 1, mode, bucket), Admin)
        cluster.until_steady()
        assert conflicts_at(cluster, 1) == mode
        for writer in writers if changes else ():
            shown = last_value(cluster, rng.choice(cluster.running()), writer.key)
            writer.check(shown)
            writer.possible = {shown}
        assert last_value(cluster, 1, b"quiet") == b"new"


def test_a_bucket_is_not_mistaken_for_empty_while_a_member_is_away() -> None:
    cluster = converted_cluster()
    alone = cluster.preference_list(b"k")[0][2]
    other = alone % 3 + 1
    cluster.isolate(alone)
    cluster.world.run(10)
    assert isinstance(cluster.put(alone, b"k", changes=add(100), w=1), PutResult)
    assert isinstance(request_conversion(cluster, other, "none"), Failure)
    cluster.heal(introduced=True)
    cluster.world.run(2_000)
    assert cluster.put(other, b"k", changes=add(1)).outcomes == (101,)  # type: ignore[union-attr]


@pytest.mark.sample(2)
@pytest.mark.parametrize("after_ms", range(0, 16, 2))
def test_the_first_write_to_an_empty_bucket_survives_a_concurrent_conversion(after_ms: int) -> None:
    cluster = converted_cluster(5)
    replicas, fallbacks = cluster.preference_list(b"k")
    replies = begin_conversion(cluster, replicas[0], "none")
    cluster.world.run(after_ms)
    cluster.isolate(*fallbacks)
    written = cluster.put(fallbacks[0], b"k", changes=add(100))
    cluster.run_until(lambda: bool(replies), "the change is answered")
    assert isinstance(cluster.put(replicas[0], b"k", changes=add(1)), PutResult)
    cluster.heal(introduced=True)
    cluster.until_steady()
    cluster.world.run(3_000)
    assert last_value(cluster, replicas[0], b"k") == b"101" or isinstance(written, Failure)


@pytest.mark.sample(2)
@pytest.mark.parametrize("by_fallbacks", [False, True])
@pytest.mark.parametrize("after_ms", [3, 5, 7, 9, 12, 15])
def test_the_first_write_to_an_empty_bucket_survives_a_conversion_during_another_plan(
    after_ms: int, by_fallbacks: bool
) -> None:
    cluster = cluster_with_stalled_plan()
    replicas, fallbacks = cluster.preference_list(b"k")
    side = fallbacks if by_fallbacks else replicas[2:]
    replies = begin_conversion(cluster, replicas[0], "none")
    cluster.world.run(after_ms)
    cluster.isolate(*side)
    written = cluster.put(side[0], b"k", changes=add(100), w=len(side))
    cluster.world.run(300)
    assert isinstance(cluster.put(replicas[0], b"k", changes=add(1)), PutResult)
    cluster.heal(introduced=True)
    cluster.run_until(lambda: bool(replies), "the change is answered")
    cluster.world.run(1_000)
    assert last_value(cluster, replicas[0], b"k") == b"101" or isinstance(written, Failure)
    assert not cluster.nodes[replicas[0]].view.metadata.switching


@pytest.mark.sample(1)
@pytest.mark.parametrize(("before", "after"), DIRECTIONS)
def test_an_empty_bucket_can_be_converted_during_a_join(before: str, after: str) -> None:
    cluster = converted_cluster(3, before)
    cluster.reports_plan_progress = False
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(Stage.READ_OLD)
    cluster.world.run(20)
    replies = begin_conversion(cluster, 2, after)
    cluster.run_until(
        lambda: {conflicts_at(cluster, node) for node in cluster.nodes} == {after}, "it changes", step_ms=1
    )
    assert cluster.stage(1) is not None
    cluster.run_until(lambda: bool(replies), "the change is answered")
    assert isinstance(replies[0], Admin) and isinstance(cluster.put(3, b"k", b"v"), PutResult)
    cluster.until_steady()
    assert cluster.values(4, b"k") == [b"v"]


@pytest.mark.extended
def test_many_empty_buckets_can_be_converted_at_once() -> None:
    cluster = cluster_with_stalled_plan(3)
    replies = [begin_conversion(cluster, 1 + index % 3, "none", b"new%d" % index) for index in range(12)]
    cluster.run_until(lambda: all(replies), "all are answered")
    assert [reply for [reply] in replies if not isinstance(reply, Admin)] == []


def test_other_nodes_finish_a_conversion_whose_coordinator_dies() -> None:
    cluster = cluster_with_stalled_plan(3)
    begin_conversion(cluster, 3, "none")
    cluster.run_until(lambda: bool(cluster.nodes[1].view.metadata.switching), "the switch begins", step_ms=0.5)
    cluster.kill(3)
    cluster.run_until(lambda: not cluster.nodes[1].view.metadata.switching, "it ends", step_ms=500)
    cluster.isolate(1)
    assert conflicts_at(cluster, 1) == "siblings" and isinstance(cluster.put(1, b"k", b"v", w=1), PutResult)


@pytest.mark.slow
@pytest.mark.parametrize("regions", [{}, {"regions": "eu,us"}, {"regions": "us"}])
@pytest.mark.parametrize("before", ["siblings", "lww"])
def test_a_conversion_to_conflicts_none_keeps_the_writes_of_every_region(before: str, regions: dict[str, str]) -> None:
    cluster = converted_cluster(9, before, regions=("eu", "us", "ap"), partitions=4)
    cluster.isolate(3, 6, 9)
    cluster.world.run(10)
    assert isinstance(cluster.put(3, b"early", b"v"), PutResult)
    cluster.heal(introduced=True)
    begin_conversion(cluster, 1, "none", **regions)
    written = [b"early"]
    while conflicts_at(cluster, 3) != "none":
        key = b"k%d" % cluster.world.now_ms
        if isinstance(cluster.put(3, key, b"v"), PutResult):
            written.append(key)
    for number in (3, 6, 9):
        cluster.kill(number)
    cluster.world.run(1_000)
    assert {last_value(cluster, 1, key) for key in written} == {b"v"}


@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_a_conversion_does_not_revive_a_value_that_was_retried_and_then_deleted(conflicts: str) -> None:
    cluster = converted_cluster()
    cluster.put(1, b"other", b"v")
    cluster.isolate(3)
    cluster.world.run(10)
    empty = cluster.get(1, b"k").context  # type: ignore[union-attr]
    cluster.put(1, b"k", b"kept", empty)
    cluster.world.run(10)
    cluster.put(3, b"k", b"deleted", empty, w=1, operation=7)
    cluster.world.run(10)
    repeat = cluster.put(2, b"k", b"deleted", empty, operation=7, repeated=True)
    cluster.delete(2, b"k", repeat.context)  # type: ignore[union-attr]
    for node in cluster.nodes.values():
        node.upkeep.handoff.wake = lambda home: None  # type: ignore[method-assign]
    cluster.heal(introduced=True)
    cluster.nodes[3].router.bootstrap.held_back[-1] = True  # This node's conversion scan comes last.
    begin_conversion(cluster, 1, conflicts)
    cluster.world.run(300)
    cluster.nodes[3].router.bootstrap.held_back.clear()
    cluster.until_steady()
    assert (conflicts_at(cluster, 1), cluster.values(1, b"k")) == (conflicts, [b"kept"])


def test_a_conversion_keeps_a_sibling_whose_ttl_was_removed_elsewhere() -> None:
    cluster = converted_cluster()
    empty = cluster.get(1, b"k").context  # type: ignore[union-attr]
    cluster.put(1, b"k", b"earlier", empty)
    cluster.world.run(10)
    cluster.put(1, b"k", b"later", empty, ttl_ms=500)
    cluster.world.run(10)
    cluster.isolate(1)
    cluster.world.run(10)
    cluster.call(lambda reply: cluster.nodes[2].change_expiry(ExpiryRequest(b"b", b"k"), reply))
    cluster.world.run(1_000)
    assert last_value(cluster, 2, b"k") == b"later"
    for node in cluster.nodes.values():
        node.upkeep.handoff.wake = lambda home: None  # type: ignore[method-assign]
    cluster.heal(introduced=True)
    for number in (2, 3):
        cluster.nodes[number].router.bootstrap.held_back[-1] = True  # These nodes' conversion scans come last.
    begin_conversion(cluster, 1, "lww")
    cluster.world.run(300)
    for number in (2, 3):
        cluster.nodes[number].router.bootstrap.held_back.clear()
    cluster.until_steady()
    assert (conflicts_at(cluster, 1), cluster.values(1, b"k")) == ("lww", [b"later"])


@pytest.mark.sample(1)
@pytest.mark.parametrize("away_ms", [1_000, 10_000])
def test_a_conversion_to_conflicts_none_is_reported_as_done_only_when_every_member_uses_it(away_ms: int) -> None:
    cluster = converted_cluster(5)
    cluster.put(1, b"k", b"v")
    replies = begin_conversion(cluster, 1, "none")
    cluster.run_until(lambda: conflicts_at(cluster, 1) == "none", "the mode switches", step_ms=0.05)
    cluster.isolate(5)
    cluster.world.run(away_ms)
    assert conflicts_at(cluster, 5) == "siblings"
    if away_ms > 5_000:
        assert (replies[0].kind, replies[0].missing) == ("unknown", ["n5"])
        return
    assert not replies
    cluster.heal()
    cluster.run_until(lambda: bool(replies), "the change is answered", step_ms=1)
    assert isinstance(replies[0], Admin) and conflicts_at(cluster, 5) == "none"


@pytest.mark.sample(1)
@pytest.mark.parametrize("lines", [["MULTI", "INCR b:x", "INCR b:y", "EXEC"], ["MSET b:x 2 b:y 2"], ["RENAME b:x b:y"]])
def test_a_node_refuses_non_atomic_multi_key_writes_while_a_conversion_is_in_progress(lines: list[str]) -> None:
    cluster = converted_cluster()
    cluster.put(1, b"x", b"1")
    stall_conversions(cluster)
    request_conversion(cluster, 1, "none")

    def last_reply() -> Any:
        session = session_of(cluster, 2)
        session.send(*lines)
        cluster.world.run(200)
        return session.replies()[-1]

    assert str(last_reply()).startswith("UNAVAILABLE")
    assert (last_value(cluster, 3, b"x"), last_value(cluster, 3, b"y")) == (b"1", None)
    resume_conversions(cluster)
    cluster.run_until(lambda: cluster.nodes[2].view.ring.transition is None, "the plan ends")
    assert not isinstance(last_reply(), Exception)


@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_a_delete_during_a_conversion_does_not_remove_a_concurrent_value(conflicts: str) -> None:
    cluster = converted_cluster()
    seen = cluster.put(1, b"k", b"old", w=3).context  # type: ignore[union-attr]
    stall_conversions(cluster)
    begin_conversion(cluster, 1, conflicts)
    cluster.world.run(100)
    cluster.cut(1, 2)
    assert isinstance(cluster.put(2, b"k", b"new", seen), PutResult)
    assert isinstance(cluster.delete(1, b"k", seen), PutResult)
    # However the conversion scans interleave with these writes, the copies must show the value in the new mode.
    copies = [decode_record(body) for body in cluster.bodies(b"k") if body]
    assert [one.value for one in resolve_last_write_wins(reduce(sync, copies)).siblings] == [b"new"]
    cluster.heal()
    resume_conversions(cluster)
    cluster.run_until(lambda: {conflicts_at(cluster, node) for node in cluster.nodes} == {conflicts}, "the change ends")
    assert last_value(cluster, 3, b"k") == b"new"


@pytest.mark.sample(1)
@pytest.mark.parametrize("rewritten", [False, True])
@pytest.mark.parametrize(
    ("kinds", "durability"),
    [(["lww"], "os"), (["siblings"], "fsync"), (["lww", "none"], "os"), (["siblings", "none"], "fsync")],
)
def test_a_disk_from_before_the_conversion_does_not_revive_an_unchosen_proposal(
    kinds: list[str], durability: Any, rewritten: bool
) -> None:
    """The snapshot is of a running node that never restarts, so its peers cannot tell it from a power failure."""
    cluster = converted_cluster(3, "none", anti_entropy=True, defaults=BucketProperties(durability=durability))
    first, second, _ = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", changes=add(1000))
    cluster.put(first, b"other", b"v")
    cluster.muted = cluster.nodes.keys() - {first}
    cluster.nodes[first].put(ChangeElements(b"b", b"k", add(1), timeout_ms=20), lambda result: None)
    cluster.world.run(50)
    disk = dict(cluster.engines[first].data)
    cluster.isolate(first)
    cluster.muted = set()
    assert isinstance(cluster.delete(second, b"k", None), PutResult)
    cluster.heal(introduced=True)
    for conflicts in kinds:
        convert_bucket(cluster, conflicts)
        if rewritten and conflicts != "none":
            cluster.put(second, b"k", changes=add(5), w=3)
    cluster.world.run(100)
    cluster.kill(first)
    cluster.set_back(first, disk, machine_restarts=True)
    cluster.come_back(first)
    cluster.run_until(lambda: cluster.nodes[first].view.version >= cluster.nodes[second].view.version, "it catches up")
    cluster.run_until(lambda: not cluster.nodes[first].bootstrap.partitions, "it is filled")
    cluster.world.run(500)
    assert cluster.values(first, b"k", r=3) == ([b"5"] if rewritten else [])
    assert cluster.values(first, b"other", r=3) == [b"v"]


def test_a_conversion_continues_when_a_disk_becomes_readable_again(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = converted_cluster()
    cluster.put(1, b"k", b"v", w=3)
    scans = []

    def failing_scan(*arguments: Any) -> None:
        scans.append(arguments)
        raise StorageError("EIO: input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(cluster.engines[2], "scan", failing_scan)
        begin_conversion(cluster, 1, "lww")
        cluster.run_until(lambda: bool(scans) and cluster.nodes[2].view.converting is not None, "the disk fails")
        cluster.world.run(100)
    cluster.run_until(
        lambda: {conflicts_at(cluster, number) for number in cluster.running()} == {"lww"}, "the change ends"
    )
    assert last_value(cluster, 2, b"k") == b"v"


def test_a_conversion_seeks_only_where_the_bucket_has_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """A seek reads the neighbouring value, which may have megabytes, and every new table is a conversion."""
    cluster = MembershipCluster(3)
    cluster.world.run(3_000)
    put_value_beside_tombstone(cluster, b"k")
    for number in range(50):
        cluster.put(1, b"%d" % number, b"v", bucket=b"other")
    sought: set[bytes] = set()
    scan = DictEngine.scan

    def recording_scan(engine: DictEngine, space: Space, start: bytes, *more: Any, **named: Any) -> Any:
        if space == Space.DATA and start[2:4] == b"\x01b":
            sought.add(start[:2])
        return scan(engine, space, start, *more, **named)

    monkeypatch.setattr(DictEngine, "scan", recording_scan)
    convert_bucket(cluster, "none")
    assert len(sought) == 1
    assert cluster.values(2, b"k") == [b"new"]
