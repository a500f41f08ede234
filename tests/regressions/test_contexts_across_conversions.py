"""A write with a context from before a change of `conflicts` left increments that its reader had counted."""

from __future__ import annotations

import pytest

from quorate.core.changes import IF_UNCHANGED
from quorate.core.limits import CLOCK_SKEW_MAX_MS
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import PutRequest
from tests.regressions.test_conversion_revives_expired_cells import adding, convert, shown
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

MODES = pytest.mark.parametrize("conflicts", ["siblings", "lww"])
WRITES = pytest.mark.parametrize("write", ["KV.DEL @ CTX {}", "KV.PUT @ 0 CTX {}"])

# Before the read, after it, and the command that shows the key.
REWRITES = {
    "large hash": (f"{adding('HSET', 'f', 200)}; HINCRBY @ n 5", "HINCRBY @ n 3", "HGET @ n"),
    "hash without totals": (f"{adding('HSET', 'f', 110)}; HINCRBY @ n 5", "HINCRBY @ n 3", "HGET @ n"),
    "sketch": ("PFADD @ a b", "PFADD @ c", "PFCOUNT @"),
    "counter that begins again": ("INCRBY @ 5", "DEL @; INCRBY @ 3", "GET @"),
    "rounded score": ("ZADD @ 100 n; ZINCRBY @ 0.1 n", "ZINCRBY @ 0.1 n", "ZSCORE @ n"),
    "long token": (
        "; ".join([f"ZINCRBY @ 1 {number:01000}" for number in range(20)]) + "; ZADD @ 100 n; ZINCRBY @ 0.1 n",
        "ZINCRBY @ 0.1 n",
        "ZSCORE @ n",
    ),
    "counter": ("INCRBY @ 5", "INCRBY @ 3", "GET @"),
}


def call(cluster: Cluster, lines: str, node: int = 0):
    return cluster.call(node or cluster.first, on_key(0, lines))


def context_after(cluster: Cluster, lines: str) -> str:
    assert not isinstance(call(cluster, lines), Exception)
    return call(cluster, "KV.GET @")[0].decode()


def context_before_register(cluster: Cluster, conflicts: str, before: str, after: str) -> str:
    """The key gets `after` as a register, and its bucket then has `conflicts` again."""
    context = context_after(cluster, before)
    convert(cluster, "none")
    call(cluster, after)
    convert(cluster, conflicts)
    return context


def at_lone_fallback(cluster: Cluster, write: str):
    cluster.part(cluster.fallback)
    cluster.world.run(3_000)
    reply = call(cluster, write, cluster.fallback)
    cluster.heal()
    cluster.world.run(5_000)
    return reply


def assert_refused(cluster: Cluster, write: str, read: str) -> None:
    before = shown(cluster, read)
    for node in cluster.nodes:
        assert str(call(cluster, write, node)).startswith("ERR")
    assert shown(cluster, read) == before


@MODES
@WRITES
@pytest.mark.parametrize("kind", REWRITES)
def test_a_registers_context_is_refused_once_the_key_has_changed(conflicts: str, write: str, kind: str) -> None:
    (before, after, read), cluster = REWRITES[kind], Cluster("conflicts=none")
    context = context_after(cluster, before)
    call(cluster, after)
    convert(cluster, conflicts)
    assert_refused(cluster, write.format(context), read)
    assert call(cluster, f"KV.DEL @ CTX {context_after(cluster, 'EXISTS @')}; EXISTS @") == 0


@MODES
@pytest.mark.parametrize("kind", REWRITES)
def test_it_still_fits_an_unchanged_key(conflicts: str, kind: str) -> None:
    cluster = Cluster("conflicts=none")
    context = context_after(cluster, REWRITES[kind][0])
    convert(cluster, conflicts)
    call(cluster, f"KV.DEL @ CTX {context}", cluster.fallback)
    assert shown(cluster, "EXISTS @") == 0


@MODES
def test_a_fallback_refuses_it(conflicts: str) -> None:
    cluster = Cluster("conflicts=none w=2")
    context = context_after(cluster, "INCRBY @ 5")
    call(cluster, "DEL @; INCRBY @ 3")
    convert(cluster, conflicts)
    assert str(at_lone_fallback(cluster, f"KV.PUT @ 0 CTX {context} W 1")).startswith("ERR")
    assert shown(cluster, "GET @") == b"3"


@MODES
@pytest.mark.parametrize("kind", REWRITES)
@pytest.mark.parametrize("goes_on", [False, True])
def test_so_is_a_context_from_before_the_key_was_a_register(conflicts: str, kind: str, goes_on: bool) -> None:
    (before, after, read), cluster = REWRITES[kind], Cluster(f"conflicts={conflicts}")
    context = context_before_register(cluster, conflicts, before, after)
    if goes_on:
        call(cluster, after.split("; ")[-1])
    assert_refused(cluster, f"KV.DEL @ CTX {context}", read)


@MODES
@pytest.mark.parametrize("kind", ["counter", "sketch", "rounded score"])
@pytest.mark.parametrize("fault", ["", "kill", "wipe"])
def test_a_fallback_refuses_that_too(conflicts: str, kind: str, fault: str) -> None:
    (before, after, read), cluster = REWRITES[kind], Cluster(f"conflicts={conflicts}")
    context = context_before_register(cluster, conflicts, before, after)
    value = shown(cluster, read)
    if fault:
        getattr(cluster, fault)(cluster.fallback)
        cluster.come_back(cluster.fallback)
        cluster.world.run(15_000)
    assert str(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1")).startswith("UNAVAILABLE")
    assert shown(cluster, read) == value


@MODES
def test_so_does_a_replica_with_a_new_disk(conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    context = context_before_register(cluster, conflicts, "INCRBY @ 5", "INCRBY @ 3")
    cluster.wipe(cluster.second)
    cluster.come_back(cluster.second)
    cluster.run_until(lambda: cluster.nodes[cluster.second].view.serves, "it serves", step_ms=1)
    assert cluster.bodies(b"{k}0")[cluster.second - 1] is None
    assert isinstance(call(cluster, f"KV.PUT @ 5 CTX {context}", cluster.second), Exception)
    cluster.world.run(20_000)
    assert shown(cluster, "GET @") == b"8"


def test_a_new_bucket_of_registers_changes_nothing_for_a_fallback() -> None:
    cluster = Cluster()
    context = context_after(cluster, "INCRBY @ 5")
    call(cluster, "KV.BUCKET locks conflicts=none; wait 1000; INCRBY @ 3")
    assert not isinstance(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1"), Exception)
    assert shown(cluster, "GET @") == b"3"


@MODES
def test_a_fallback_takes_a_context_from_well_after_the_change(conflicts: str) -> None:
    cluster = Cluster("conflicts=none")
    call(cluster, "INCRBY @ 5")
    convert(cluster, conflicts)
    cluster.world.run(CLOCK_SKEW_MAX_MS + 1_000)
    context = context_after(cluster, "DEL @; INCRBY @ 20")
    call(cluster, "INCRBY @ 3")
    assert not isinstance(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1"), Exception)
    assert shown(cluster, "GET @") == b"3"


@MODES
@pytest.mark.parametrize(("add", "read"), [("INCRBY @ {}", "GET @"), ("ZINCRBY @ {} m", "ZSCORE @ m")])
def test_a_reset_is_exact_after_a_register_has_continued_two_runs(conflicts: str, add: str, read: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    context = context_after(cluster, add.format(1))
    call(cluster, f"{add.format(20)}; KV.DEL @ CTX {context}; {add.format(300)}")
    convert(cluster, "none")
    call(cluster, f"{add.format(4_000)}; {add.format(50_000)}")
    convert(cluster, conflicts)
    assert shown(cluster, read) == b"54320"
    context = context_after(cluster, "EXISTS @")
    call(cluster, f"{add.format(600_000)}; KV.DEL @ CTX {context}")
    assert shown(cluster, read) == b"600000"


@MODES
@pytest.mark.parametrize("members", [0, 200])
@pytest.mark.parametrize("repeats_reset", [False, True])
def test_a_register_keeps_the_rest_of_a_run_from_earlier_contexts(
    conflicts: str, members: int, repeats_reset: bool
) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    first = context_after(cluster, "HINCRBY @ n 1000")
    call(cluster, f"HINCRBY @ n 20; KV.DEL @ CTX {first}")
    second = context_after(cluster, "EXISTS @")
    call(cluster, adding("HSET", "f", members + 1))
    convert(cluster, "none")
    call(cluster, "HSET @ other 1")
    convert(cluster, conflicts)
    if repeats_reset:
        call(cluster, f"KV.DEL @ CTX {first}")
    else:
        assert not isinstance(call(cluster, f"HINCRBY @ n 3; KV.DEL @ CTX {second}"), Exception)
    assert shown(cluster, "HGET @ n") == (b"20" if repeats_reset else b"3")


@MODES
def test_increments_after_the_change_stay(conflicts: str) -> None:
    cluster = Cluster("conflicts=none")
    context = context_after(cluster, "INCRBY @ 5")
    convert(cluster, conflicts)
    call(cluster, f"INCRBY @ 3; KV.DEL @ CTX {context}")
    assert shown(cluster, "GET @") == b"3"


@MODES
def test_a_copied_sketch_is_not_taken_for_a_registers(conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    context = context_after(cluster, "PFADD @ a b")
    assert not isinstance(call(cluster, f"PFADD @x c; RENAME @x @; KV.DEL @ CTX {context}"), Exception)
    assert shown(cluster, "PFCOUNT @") == 1


def test_a_condition_that_was_forwarded_across_the_change_can_be_tried_again() -> None:
    cluster, answers = Cluster(), []
    request = PutRequest(b"b", b"{k}0", delete=True, context=EMPTY_CONTEXT, condition=IF_UNCHANGED)
    for remaining_ms in (500, 0):
        cluster.nodes[cluster.first].coordinator.put(request, answers.append, remaining_ms)
    assert [answer.kind for answer in answers] == ["unavailable", "caller"]
