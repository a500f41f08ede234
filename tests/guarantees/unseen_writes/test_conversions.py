"""Contexts and hints from before a change of `conflicts` remove nothing that their writers have not seen."""

from typing import Any

import pytest

from quorate.base.limits import CLOCK_SKEW_MAX_MS
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store.hint import split_hint_key, unpack_hint
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, tagged_cluster
from tests.support.scenarios.commands import (
    add_members_command,
    agreed_reply,
    convert_bucket_and_wait,
    each_always_writable_kind,
)
from tests.support.scenarios.links import strict_cluster
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket

# --- A context from before the change is exact, or it is refused.


# Each case: the writes before the context is read, the writes after that, and the command that reads the key.
REWRITES_BY_TYPE = {
    "large hash": (f"{add_members_command('HSET', 'f', 200)}; HINCRBY @ n 5", "HINCRBY @ n 3", "HGET @ n"),
    "hash without totals": (f"{add_members_command('HSET', 'f', 110)}; HINCRBY @ n 5", "HINCRBY @ n 3", "HGET @ n"),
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


def run_commands(cluster: RedisCluster, lines: str, node: int = 0, key: int = 0):
    return cluster.call(node or cluster.first, on_numbered_key(key, lines))


def context_after_commands(cluster: RedisCluster, lines: str, key: int = 0) -> str:
    assert not isinstance(run_commands(cluster, lines, key=key), Exception)
    return run_commands(cluster, "KV.GET @", key=key)[0].decode()


def context_before_conversion(cluster: RedisCluster, conflicts: str, before: str, after: str) -> str:
    """Return a context read after `before`. Then convert the bucket to `conflicts=none`, run `after`, and convert
    back."""
    context = context_after_commands(cluster, before)
    convert_bucket_and_wait(cluster, "none")
    run_commands(cluster, after)
    convert_bucket_and_wait(cluster, conflicts)
    return context


def at_lone_fallback(cluster: RedisCluster, write: str):
    cluster.part(cluster.fallback)
    cluster.world.run(3_000)
    reply = run_commands(cluster, write, cluster.fallback)
    cluster.heal()
    cluster.world.run(5_000)
    return reply


def contexts_of_all_kinds(cluster: RedisCluster) -> list[str]:
    """Create one key for each of `REWRITES_BY_TYPE`, and read it."""
    return [
        context_after_commands(cluster, before, key) for key, (before, _, _) in enumerate(REWRITES_BY_TYPE.values())
    ]


def rewrite_all_kinds(cluster: RedisCluster, only_last_command: bool = False) -> None:
    for key, (_, after, _) in enumerate(REWRITES_BY_TYPE.values()):
        run_commands(cluster, after.split("; ")[-1] if only_last_command else after, key=key)


def assert_all_refused(cluster: RedisCluster, write: str, contexts: list[str], but: str = "") -> None:
    for key, (kind, (_, _, read)) in enumerate(REWRITES_BY_TYPE.items()):
        before = agreed_reply(cluster, read, key)
        for node in cluster.nodes if kind != but else ():
            assert str(run_commands(cluster, write.format(contexts[key]), node, key)).startswith("ERR"), kind
        assert agreed_reply(cluster, read, key) == before, kind


@pytest.mark.extended
@each_always_writable_kind
def test_a_context_from_a_conflicts_none_bucket_is_refused_once_the_key_has_changed(conflicts: str) -> None:
    cluster = tagged_cluster("conflicts=none")
    contexts = contexts_of_all_kinds(cluster)
    rewrite_all_kinds(cluster)
    convert_bucket_and_wait(cluster, conflicts)
    for write in ("KV.DEL @ CTX {}", "KV.PUT @ 0 CTX {}"):
        assert_all_refused(cluster, write, contexts)
    for key, kind in enumerate(REWRITES_BY_TYPE):
        fresh = context_after_commands(cluster, "EXISTS @", key)
        assert run_commands(cluster, f"KV.DEL @ CTX {fresh}; EXISTS @", key=key) == 0, kind


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_context_that_stays_valid_after_a_conversion() -> None:
    with caught("a-context-outlives-its-register"):
        test_a_context_from_a_conflicts_none_bucket_is_refused_once_the_key_has_changed("lww")


@pytest.mark.extended
@each_always_writable_kind
def test_a_context_from_a_conflicts_none_bucket_still_applies_to_an_unchanged_key(conflicts: str) -> None:
    cluster = tagged_cluster("conflicts=none")
    contexts = contexts_of_all_kinds(cluster)
    convert_bucket_and_wait(cluster, conflicts)
    for key, kind in enumerate(REWRITES_BY_TYPE):
        run_commands(cluster, f"KV.DEL @ CTX {contexts[key]}", cluster.fallback, key)
        assert agreed_reply(cluster, "EXISTS @", key) == 0, kind


@each_always_writable_kind
def test_a_fallback_refuses_a_context_from_a_conflicts_none_bucket(conflicts: str) -> None:
    cluster = tagged_cluster("conflicts=none w=2")
    context = context_after_commands(cluster, "INCRBY @ 5")
    run_commands(cluster, "DEL @; INCRBY @ 3")
    convert_bucket_and_wait(cluster, conflicts)
    assert str(at_lone_fallback(cluster, f"KV.PUT @ 0 CTX {context} W 1")).startswith("ERR")
    assert agreed_reply(cluster, "GET @") == b"3"


@pytest.mark.extended
@each_always_writable_kind
def test_a_context_from_before_a_conversion_to_conflicts_none_is_refused(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    contexts = contexts_of_all_kinds(cluster)
    convert_bucket_and_wait(cluster, "none")
    rewrite_all_kinds(cluster)
    convert_bucket_and_wait(cluster, conflicts)
    # HyperLogLogs are the exception: the leader writes a separate sketch, so the one that was read can still be
    # removed.
    assert_all_refused(cluster, "KV.DEL @ CTX {}", contexts, but="sketch")
    rewrite_all_kinds(cluster, only_last_command=True)
    assert_all_refused(cluster, "KV.DEL @ CTX {}", contexts, but="sketch")


@each_always_writable_kind
@pytest.mark.parametrize("kind", ["counter", "sketch", "rounded score"])
@pytest.mark.parametrize("fault", ["", "kill", "wipe"])
def test_a_fallback_refuses_a_context_from_before_a_conversion_to_conflicts_none(
    conflicts: str, kind: str, fault: str
) -> None:
    (before, after, read), cluster = REWRITES_BY_TYPE[kind], tagged_cluster(f"conflicts={conflicts}")
    context = context_before_conversion(cluster, conflicts, before, after)
    value = agreed_reply(cluster, read)
    if fault:
        getattr(cluster, fault)(cluster.fallback)
        cluster.come_back(cluster.fallback)
        cluster.world.run(15_000)
    assert str(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1")).startswith("UNAVAILABLE")
    assert agreed_reply(cluster, read) == value


@pytest.mark.extended
@each_always_writable_kind
def test_a_replica_with_a_new_disk_refuses_a_context_from_before_a_conversion(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    context = context_before_conversion(cluster, conflicts, "INCRBY @ 5", "INCRBY @ 3")
    cluster.wipe(cluster.second)
    cluster.come_back(cluster.second)
    cluster.run_until(lambda: cluster.nodes[cluster.second].view.serves, "it serves", step_ms=1)
    assert cluster.bodies(b"{k}0")[cluster.second - 1] is None
    assert isinstance(run_commands(cluster, f"KV.PUT @ 5 CTX {context}", cluster.second), Exception)
    cluster.world.run(20_000)
    assert agreed_reply(cluster, "GET @") == b"8"


def test_a_fallback_still_accepts_contexts_after_another_bucket_is_converted() -> None:
    cluster = tagged_cluster()
    context = context_after_commands(cluster, "INCRBY @ 5")
    run_commands(cluster, "KV.BUCKET locks conflicts=none; wait 1000; INCRBY @ 3")
    assert not isinstance(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1"), Exception)
    assert agreed_reply(cluster, "GET @") == b"3"


@pytest.mark.extended
@each_always_writable_kind
def test_a_fallback_accepts_a_context_that_was_read_long_after_a_bucket_conversion(conflicts: str) -> None:
    cluster = tagged_cluster("conflicts=none")
    run_commands(cluster, "INCRBY @ 5")
    convert_bucket_and_wait(cluster, conflicts)
    cluster.world.run(CLOCK_SKEW_MAX_MS + 1_000)
    context = context_after_commands(cluster, "DEL @; INCRBY @ 20")
    run_commands(cluster, "INCRBY @ 3")
    assert not isinstance(at_lone_fallback(cluster, f"KV.DEL @ CTX {context} W 1"), Exception)
    assert agreed_reply(cluster, "GET @") == b"3"


@each_always_writable_kind
@pytest.mark.parametrize(("add", "read"), [("INCRBY @ {}", "GET @"), ("ZINCRBY @ {} m", "ZSCORE @ m")])
def test_a_counter_reset_is_exact_after_the_bucket_was_converted_to_conflicts_none(
    conflicts: str, add: str, read: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    context = context_after_commands(cluster, add.format(1))
    run_commands(cluster, f"{add.format(20)}; KV.DEL @ CTX {context}; {add.format(300)}")
    convert_bucket_and_wait(cluster, "none")
    run_commands(cluster, f"{add.format(4_000)}; {add.format(50_000)}")
    convert_bucket_and_wait(cluster, conflicts)
    assert agreed_reply(cluster, read) == b"54320"
    context = context_after_commands(cluster, "EXISTS @")
    run_commands(cluster, f"{add.format(600_000)}; KV.DEL @ CTX {context}")
    assert agreed_reply(cluster, read) == b"600000"


@each_always_writable_kind
@pytest.mark.parametrize("members", [0, 200])
@pytest.mark.parametrize("repeats_reset", [False, True])
def test_a_counter_keeps_unseen_increments_through_a_bucket_conversion(
    conflicts: str, members: int, repeats_reset: bool
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    first = context_after_commands(cluster, "HINCRBY @ n 1000")
    run_commands(cluster, f"HINCRBY @ n 20; KV.DEL @ CTX {first}")
    second = context_after_commands(cluster, "EXISTS @")
    run_commands(cluster, add_members_command("HSET", "f", members + 1))
    convert_bucket_and_wait(cluster, "none")
    run_commands(cluster, "HSET @ other 1")
    convert_bucket_and_wait(cluster, conflicts)
    if repeats_reset:
        run_commands(cluster, f"KV.DEL @ CTX {first}")
    else:
        assert not isinstance(run_commands(cluster, f"HINCRBY @ n 3; KV.DEL @ CTX {second}"), Exception)
    assert agreed_reply(cluster, "HGET @ n") == (b"20" if repeats_reset else b"3")


@pytest.mark.extended
@each_always_writable_kind
def test_a_context_from_before_a_conversion_does_not_cover_later_increments(conflicts: str) -> None:
    cluster = tagged_cluster("conflicts=none")
    context = context_after_commands(cluster, "INCRBY @ 5")
    convert_bucket_and_wait(cluster, conflicts)
    run_commands(cluster, f"INCRBY @ 3; KV.DEL @ CTX {context}")
    assert agreed_reply(cluster, "GET @") == b"3"


@each_always_writable_kind
def test_an_old_context_does_not_delete_a_hyperloglog_that_was_copied_onto_its_key(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    context = context_after_commands(cluster, "PFADD @ a b")
    assert not isinstance(run_commands(cluster, f"PFADD @x c; COPY @x @ REPLACE; KV.DEL @ CTX {context}"), Exception)
    assert agreed_reply(cluster, "PFCOUNT @") == 1


def test_a_conditional_write_forwarded_during_a_conversion_gets_a_retryable_error() -> None:
    cluster, answers = tagged_cluster(), []
    request = PutRequest(b"b", b"{k}0", delete=True, context=EMPTY_CONTEXT, condition=IF_UNCHANGED)
    for remaining_ms in (500, 0):
        cluster.coordinate(cluster.first, request, answers.append, remaining_ms)
    assert [answer.kind for answer in answers] == ["unavailable"] * 2


# --- Nodes merge by the bucket's present setting.


def set_conflicts(cluster: MembershipCluster, conflicts: str) -> None:
    configure_bucket(cluster, conflicts=conflicts, drop_siblings="true")


def put_sibling(cluster: MembershipCluster, node: int, value: bytes, **more: Any) -> None:
    """Put a value with the empty context, which replaces nothing."""
    assert isinstance(cluster.put(node, b"k", value, context=EMPTY_CONTEXT, **more), PutResult)


@pytest.mark.parametrize("here", [False, True])
def test_a_hint_from_before_the_conversion_drops_no_sibling(here: bool) -> None:
    """With `here`, the hint's holder has become a replica, and merges the hint into its own record."""
    cluster = strict_cluster(5, strict=False)
    set_conflicts(cluster, "lww")
    write_replicas, fallbacks = cluster.preference_list(b"k")
    home, holder = write_replicas[2], fallbacks[0]
    cluster.cut(home, holder)
    cluster.kill(home)
    put_sibling(cluster, write_replicas[0], b"first", w=3)
    assert cluster.hints() == {holder: {home: 1}}
    [(stored_key, stored)] = cluster.nodes[holder].storage.hints.page(home, b"", 1)
    cluster.come_back(home)
    cluster.heal(introduced=True)
    set_conflicts(cluster, "siblings")
    # A conversion now delivers all hints first, but one by an earlier release may have left this hint behind.
    cluster.cut(home, holder)
    hint = unpack_hint(stored_key, stored)
    cluster.nodes[holder].storage.hints.keep(home, split_hint_key(stored_key)[1], hint.body, hint.flags, 0)
    put_sibling(cluster, write_replicas[0], b"second", w=3)
    if here:
        changes = {"n": "5", "r": "3", "w": "3"}
        configure_bucket(cluster, **changes)
        cluster.world.run(3_000)
    cluster.heal(introduced=True)
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    for number in cluster.running():
        assert cluster.values(number, b"k", r=3) == [b"first", b"second"]
    assert len({body for body in cluster.bodies(b"k") if body is not None}) == 1


@pytest.mark.sources
def test_the_tests_catch_a_hint_that_is_merged_by_the_old_conflicts_setting() -> None:
    with caught("hints-go-by-what-the-bucket-was"):
        test_a_hint_from_before_the_conversion_drops_no_sibling(False)


def test_a_value_that_lost_by_last_write_wins_does_not_return_after_a_conversion() -> None:
    """The bucket kept siblings, then only the last write, and then siblings again."""
    cluster = strict_cluster(3)
    put_sibling(cluster, 1, b"first")
    put_sibling(cluster, 2, b"second")
    assert cluster.values(3, b"k") == [b"first", b"second"]
    set_conflicts(cluster, "lww")
    cluster.world.run(3_000)
    assert cluster.values(3, b"k") == [b"second"]
    set_conflicts(cluster, "siblings")
    assert cluster.values(3, b"k", r=3) == [b"second"]
