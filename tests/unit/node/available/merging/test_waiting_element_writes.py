"""Writes of one typed value that wait for each other."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, IF_ABSENT, REMOVE, Change
from quorate.values.elements.elements import HASH, SET
from quorate.values.requests import ChangeElements
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import (
    TIMEOUT_MS,
    add_member,
    change_elements,
    increment,
    read_value,
    set_field,
    write_while_cut_off,
)


def test_a_queued_write_is_answered_within_its_own_time_limit() -> None:
    cluster = SmallCluster()
    change_elements(cluster, 1, increment(0), key=b"c")  # The next increments need no read.
    cluster.muted |= {2, 3}
    answers: dict[int, Any] = {}
    for timeout_ms in (300, 2_000, 600, 100):
        request = ChangeElements(b"b", b"c", (increment(),), timeout_ms=timeout_ms)
        cluster.coordinate(
            1, request, lambda result, timeout_ms=timeout_ms: answers.update({timeout_ms: result}), timeout_ms
        )
    cluster.world.run(130)
    assert {timeout_ms: answer.kind for timeout_ms, answer in answers.items()} == {100: "unavailable"}, "never begun"
    cluster.world.run(500)
    assert {timeout_ms: answer.kind for timeout_ms, answer in answers.items() if timeout_ms > 100} == {
        300: "unknown",
        600: "unknown",
    }
    cluster.muted.clear()
    cluster.world.run(1_500)
    assert change_elements(cluster, 1, increment(), key=b"c") == [4], "the write that was not begun does not count"
    assert len(answers) == 4


def test_a_queued_write_is_not_started_after_a_stall_has_used_up_its_time_limit() -> None:
    cluster = SmallCluster()
    change_elements(cluster, 1, increment(0), key=b"c")
    answers: list[Any] = []
    for _ in range(2):
        cluster.coordinate(1, ChangeElements(b"b", b"c", (increment(),)), answers.append, 1_000)
    clock = cluster.nodes[1].ports.clock
    running = clock.monotonic_ms
    clock.monotonic_ms = lambda: running() + 10_000  # No timer has fired meanwhile.
    cluster.world.run(20)
    assert answers[1].kind == "unavailable"
    assert change_elements(cluster, 1, increment(), key=b"c") == [2]


@pytest.mark.parametrize("gap_ms", range(1, 5))
def test_a_queued_write_sees_earlier_writes_even_while_others_keep_writing(gap_ms: int) -> None:
    """Node 1 has missed that the lock was taken and the job done. While it writes, another node writes too."""
    cluster = SmallCluster()
    change_elements(cluster, 1, set_field(b"job", b"open"))
    write_while_cut_off(cluster, 1, set_field(b"lock", b"theirs"), Change(REMOVE, HASH + b"job"))
    cluster.delay_ms = {1: 5}
    results: list[Any] = []
    wanted = (
        Change(ASSIGN, HASH + b"lock", b"mine", IF_ABSENT),
        Change(REMOVE, HASH + b"job"),
        set_field(b"lock", b"x"),
    )
    cluster.coordinate(1, ChangeElements(b"b", b"k", wanted[:1]), results.append, TIMEOUT_MS)
    cluster.world.run(gap_ms)
    cluster.coordinate(2, ChangeElements(b"b", b"k", (set_field(b"other", b""),)), results.append, TIMEOUT_MS)
    cluster.world.run(100)
    assert [result.outcomes for result in results] == [(ADDED,), (None,)]
    assert read_value(cluster) == {b"lock": b"theirs", b"other": b""}


def test_a_write_that_raises_an_exception_does_not_block_the_others() -> None:
    """The exceptions come from a reply callback, and from a change that no client would send."""
    cluster = SmallCluster()

    def bug(result: Any) -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        cluster.coordinate(1, ChangeElements(b"b", b"k", (set_field(b"a", b"1"),)), bug, TIMEOUT_MS)
        cluster.world.run(100)
    assert change_elements(cluster, 1, set_field(b"b", b"2")) == [ADDED]
    with pytest.raises(AssertionError):
        cluster.coordinate(1, ChangeElements(b"b", b"k", (Change(ADD, HASH + b"a", b"text"),)), print, TIMEOUT_MS)
    assert change_elements(cluster, 1, set_field(b"c", b"3")) == [ADDED]


@pytest.mark.parametrize("w", [1, 2, 3])
def test_a_write_that_changes_nothing_is_acknowledged_only_once_w_nodes_hold_the_value(w: int) -> None:
    """The first addition was stored on only one node, and its client retries. The reply must be durable."""
    cluster = SmallCluster()
    change_elements(cluster, 1, add_member(b"n"))
    cluster.world.run(10)
    cluster.muted |= {2, 3}
    answer = change_elements(cluster, 1, add_member(b"m"), timeout_ms=300, w=3)
    assert isinstance(answer, Failure) and answer.kind == "unknown"
    cluster.muted.clear()
    assert change_elements(cluster, 1, Change(ASSIGN, SET + b"m", None, IF_ABSENT), w=w) == [None]
    bodies = cluster.bodies(b"k")
    assert bodies.count(bodies[0]) >= w


def test_if_absent_fails_on_an_existing_field_despite_clock_skew() -> None:
    cluster = SmallCluster()
    change_elements(cluster, 1, set_field(b"other", b""))
    cluster.ports[2].skew_ms = 500
    write_while_cut_off(cluster, 1, set_field(b"lock", b"theirs"))
    assert change_elements(cluster, 1, Change(ASSIGN, HASH + b"lock", b"mine", IF_ABSENT)) == [None]
    assert read_value(cluster) == {b"lock": b"theirs", b"other": b""}
