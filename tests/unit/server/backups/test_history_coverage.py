"""A history covers a second only if enough nodes have an unbroken route to it."""

import pytest
from msgspec.structs import replace

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import Stage, staged
from quorate.interface.backups.coverage import buckets_with, replication_of
from quorate.interface.backups.history import (
    EMPTY_STORE,
    Base,
    Description,
    Interval,
    NodeHistory,
    Position,
    Segment,
    Span,
    Standing,
    covered_seconds,
    intervals,
)
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.create import create_ring
from quorate.metadata.plans.plan import plan_join, plan_replace, start
from quorate.replica.history.net_changes import Step
from quorate.replica.history.roll_forward import replay
from tests.support.clusters.small_cluster import member
from tests.unit.server.backups.backup_nodes import make_metadata

STANDING = Standing(1, 1, replication_of(make_metadata(3)), [], False)


def segment(after_s, last_s, run=1, origin=None, standing=STANDING):
    return Segment(after_s, last_s, Description(run, origin, standing))


def seconds(history):
    return [(span.first_s, span.last_s) for span in history.spans()]


def span(number, first_s, last_s, **standing):
    return Span(first_s, last_s, number, replace(STANDING, number=number, **standing))


def replayed_marks(history, position):
    applied = []

    class Store:
        def apply(self, ranges, rows):
            applied.append(rows)

    def steps_of(one):
        return [Step(second, [], second) for second in range(min(one.after_s + 1, one.last_s), one.last_s + 1)]

    replay(Store(), history.route(position), position.second, steps_of)
    return applied


def test_a_route_crosses_a_restart_but_no_lost_segment():
    restarted = [segment(190, 190, 2, Position(1, 171)), segment(190, 220, 2), segment(280, 340, 2)]
    history = NodeHistory([segment(100, 160), segment(160, 171), *restarted], [Base(1, 100, 102)])
    assert seconds(history) == [(103, 171), (191, 220)]
    assert history.route(Position(2, 300)) is None and history.route(Position(1, 102)) is None
    assert seconds(NodeHistory([segment(100, 160), *restarted], [Base(1, 100, 102)])) == [(103, 160)]


def idle_opening(second, run, origin):
    return Segment(second, second, Description(run, origin, STANDING, is_idle=True))


def test_a_store_that_was_idle_until_its_next_run_stands_for_the_seconds_in_between():
    segments = [segment(100, 103), idle_opening(190, 2, Position(1, 103)), segment(190, 220, 2)]
    history = NodeHistory(segments, [Base(1, 100, 100)])
    assert seconds(history) == [(101, 190), (191, 220)]
    assert replayed_marks(history, Position(1, 150)) == [101, 102, 103]
    assert history.route(Position(1, 191)) is None


def test_a_store_that_was_set_back_to_its_stop_was_not_idle():
    restarted = [segment(110, 110, 2, Position(1, 103)), segment(110, 120, 2)]
    set_back = [idle_opening(190, 3, Position(1, 103)), segment(190, 200, 3)]
    history = NodeHistory([segment(100, 103), *restarted, *set_back], [Base(1, 100, 100)])
    assert seconds(history) == [(101, 103), (111, 120), (191, 200)]


@pytest.mark.parametrize("bucket", [b"carts", b""])
def test_a_bucket_that_accepts_writes_alone_needs_every_node_but_leaves_the_history_usable(bucket):
    metadata = make_metadata(3)
    metadata = replace(metadata, buckets=metadata.buckets.changed(bucket, {"when_alone": "accept"}))
    ends = {1: 30, 2: 20, 3: 10}
    spans = [span(number, 1, last_s, replication=replication_of(metadata)) for number, last_s in ends.items()]
    assert covered_seconds(spans) == [(1, 10)]
    assert covered_seconds(spans, Interval.is_usable) == [(1, 20)]
    spans[2] = span(3, 1, 20, replication=replication_of(metadata), unfilled=[3])
    assert covered_seconds(spans) == [(1, 20)], "a bootstrapping node has its own writes"


def test_a_lost_segment_is_a_hole_but_a_restart_or_a_repeated_segment_is_none():
    restarted = [segment(190, 190, 2, Position(1, 171)), segment(190, 220, 2), segment(280, 340, 2)]
    assert NodeHistory([segment(100, 160), segment(150, 171), *restarted], []).holes() == [(221, 280)]


def test_a_new_store_needs_no_base_and_the_latest_base_is_used():
    segments = [
        segment(10, 10, 1, EMPTY_STORE),
        segment(10, 20),
        segment(20, 20, 2, Position(1, 20)),
        segment(20, 30, 2),
    ]
    history = NodeHistory(segments, [Base(2, 20, 22)])
    assert seconds(history) == [(11, 20), (21, 30)]
    assert history.route(Position(2, 22)) == (None, segments)
    assert history.route(Position(2, 23)) == (Base(2, 20, 22), segments[3:])


def test_overlapping_segments_are_applied_once_and_only_up_to_the_second():
    history = NodeHistory([segment(10, 15), segment(10, 12), segment(12, 18)], [Base(1, 10, 10)])
    assert replayed_marks(history, Position(1, 14)) == [11, 12, 13, 14]
    assert replayed_marks(history, Position(1, 17)) == [11, 12, 13, 14, 15, 16, 17]


def test_a_store_that_was_set_back_leaves_out_the_seconds_that_it_lost():
    stale = segment(50, 51, 2, standing=replace(STANDING, is_stale=True))
    history = NodeHistory(
        [segment(10, 40), segment(50, 50, 2, Position(1, 12)), stale, segment(51, 52, 2)], [Base(1, 10, 10)]
    )
    assert seconds(history) == [(11, 40), (52, 52)]
    assert replayed_marks(history, Position(2, 52)) == [11, 12, 50, 51, 52]


def test_one_node_may_be_missing_or_bootstrapping_but_not_two():
    spans = [span(1, 1, 50), span(2, 1, 20), span(2, 31, 40, unfilled=[3]), span(2, 41, 60), span(3, 1, 25)]
    assert covered_seconds(spans) == [(1, 25), (41, 50)]


def test_a_removed_node_and_an_earlier_history_do_not_count():
    (interval,) = intervals([span(1, 1, 9, history=2), span(2, 1, 9), span(4, 1, 9, history=2)])
    assert [one.standing.number for one in interval.spans] == [1] and not interval.is_covered()


def workers(*numbers):
    return [replace(member(number), host=f"h{(number + 1) // 2}") for number in numbers]


@pytest.mark.parametrize(
    ("old_workers", "stage", "missing", "is_covered"),
    [
        (6, Stage.CONNECT, {5, 6, 7, 8}, True),
        (6, Stage.READ_OLD, {5, 6}, True),
        (6, Stage.READ_NEW, {5, 6}, True),
        (6, Stage.READ_OLD, {5, 6, 7}, False),
        (4, Stage.READ_OLD, {3, 4}, False),
    ],
)
def test_one_host_may_be_missing_while_another_joins(old_workers, stage, missing, is_covered):
    ring = staged(create_ring("c" * 32, workers(*range(1, old_workers + 1)), 64))
    ring = start(ring, plan_join(ring, workers(old_workers + 1, old_workers + 2), [Quorum(3, 2, 2)]), staged=True)
    ring = replace(ring, transition=replace(ring.transition, stage=stage))
    replication = replication_of(ClusterMetadata(ring, BucketTable(3)).at_level(FEATURE_LEVEL_MAX))
    spans = [span(one.number, 1, 1, replication=replication) for one in ring.members if one.number not in missing]
    assert bool(covered_seconds(spans)) == is_covered


@pytest.mark.parametrize(
    ("is_stopped", "missing", "bootstrapping", "is_covered"),
    [
        (True, {5, 6}, {7, 8}, True),
        (True, {5, 6, 7}, {8}, False),
        (True, {5, 6}, {1, 7, 8}, False),
        (False, {5, 6}, {7, 8}, False),
    ],
)
def test_the_successor_of_a_dead_host_counts_while_it_bootstraps(is_stopped, missing, bootstrapping, is_covered):
    ring = staged(create_ring("c" * 32, workers(*range(1, 7)), 64))
    ring = start(ring, plan_replace(ring, [5, 6], workers(7, 8), [Quorum(3, 2, 2)], is_stopped), staged=True)
    ring = replace(ring, transition=replace(ring.transition, stage=Stage.READ_OLD))
    replication = replication_of(ClusterMetadata(ring, BucketTable(3)).at_level(FEATURE_LEVEL_MAX))
    spans = [
        span(number, 1, 1, replication=replication, unfilled=list(range(64)) if number in bootstrapping else [])
        for number in {one.number for one in ring.members} - missing
    ]
    assert bool(covered_seconds(spans)) == is_covered


@pytest.mark.parametrize(
    "fragile", [{"r": "1", "w": "1"}, {"n": "1", "r": "1", "w": "1"}, {"n": "2", "r": "1", "w": "2"}]
)
def test_a_bucket_that_tolerates_no_lost_host_ends_only_its_own_history(fragile):
    metadata = make_metadata(3, BucketTable(3).changed(b"carts", fragile))
    spans = [
        span(number, 1, last_s, replication=replication_of(metadata)) for number, last_s in enumerate((30, 20, 10), 1)
    ]
    assert (covered_seconds(spans), covered_seconds(spans, Interval.is_usable)) == ([(1, 10)], [(1, 20)])
    assert [buckets_with(one.uncovered_rules(), metadata) for one in intervals(spans)] == [
        [],
        ["carts"],
        ["*", "carts"],
    ]


def test_a_second_that_covers_no_bucket_is_never_usable():
    replication = replication_of(make_metadata(3, BucketTable(3).changed(b"", {"r": "1", "w": "1"})))
    assert not covered_seconds([span(number, 1, 9, replication=replication) for number in (1, 2)], Interval.is_usable)
