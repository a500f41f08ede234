"""`COPY` without `REPLACE`, and an edit in the dashboard, replace no write that they have not seen."""

from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any

import pytest

from quorate.api.http.handlers.entry_edits import (
    DeleteEdit,
    Edit,
    ExpireEdit,
    RemoveEdit,
    SaveEdit,
    SetEdit,
    _apply_edit,
)
from quorate.data.database import Database
from quorate.data.entries import checked_edits
from quorate.data.run_command import run_command
from quorate.data.session import Operation, Session
from quorate.values.elements.elements import HASH
from quorate.values.versions.context_tokens import encode_context
from tests.support.clusters.redis_cluster import (
    RedisCluster,
    on_numbered_key,
    race,
    tagged_cluster,
    write_on_both_sides,
)
from tests.support.scenarios.commands import code_or_value, each_always_writable_kind, each_bucket_kind
from tests.support.scenarios.links import two_regions

# --- COPY.


def with_slow_link(*properties: str) -> RedisCluster:
    """A cluster whose first replica gets the writes of the second late."""
    cluster = tagged_cluster(*properties)
    cluster.link_ms[cluster.second, cluster.first] = 6
    return cluster


def hset_command(count: int) -> str:
    return "HSET @a n 10" + "".join(f" f{number} x" for number in range(count - 1))


def copy_race_outcomes(cluster: RedisCluster, creation: str, other: str, read: str) -> set[tuple[Any, ...]]:
    """Race `COPY @a @` with `other` at many delays. Returns each distinct triple of their replies and a later
    `read`."""
    found = set()
    delays_ms = range(28 if cluster.link_ms else 16)
    for number, (delay_ms, node) in enumerate(product(delays_ms, (cluster.second, cluster.fallback))):
        cluster.call(cluster.first, on_numbered_key(number, creation))
        sent = (
            (4, cluster.first, on_numbered_key(number, "COPY @a @")),
            (delay_ms, node, on_numbered_key(number, other)),
        )
        replies = [*race(cluster, *sent), cluster.call(cluster.first, on_numbered_key(number, read))]
        found.add(tuple(map(code_or_value, replies)))
    return found


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize(
    ("creation", "read", "first", "second"),
    [
        ("HSET @a name ann; HSET @b card bob age 1", "HLEN @", 1, 2),
        ("SET @a ann; SET @b bob", "GET @", b"ann", b"bob"),
        ("SET @a ann; SADD @b bob", "TYPE @", b"string", b"set"),
        ("PFADD @a ann; PFADD @b bob eve", "PFCOUNT @", 1, 2),
        (hset_command(300) + "; HSET @b card bob", "HLEN @", 300, 1),
    ],
    ids=["hashes", "strings", "two types", "sketches", "long"],
)
def test_only_one_of_two_concurrent_copy_commands_to_the_same_key_succeeds(
    conflicts: str, creation: str, read: str, first: object, second: object
) -> None:
    assert copy_race_outcomes(tagged_cluster(f"conflicts={conflicts}"), creation, "COPY @b @", read) == {
        (1, 0, first),
        (0, 1, second),
    }


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 300])
def test_a_copy_command_keeps_a_concurrent_increment(count: int) -> None:
    assert copy_race_outcomes(tagged_cluster(), hset_command(count), "HINCRBY @ n 5", "HGET @ n") == {
        (1, 15, b"15"),
        (0, 5, b"5"),
    }


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize(
    "creation",
    ["SET @a x", "SET @a x EX 9; SET @ old; DEL @", hset_command(1), hset_command(300)],
    ids=["string", "after a delete", "hash", "long"],
)
def test_a_concurrent_put_at_another_replica_wins_over_a_copy_command(conflicts: str, creation: str) -> None:
    found = copy_race_outcomes(with_slow_link(f"conflicts={conflicts}"), creation, "SET @ mine", "GET @")
    assert found == {(1, b"OK", b"mine"), (0, b"OK", b"mine")}


@pytest.mark.extended
@each_always_writable_kind
def test_a_concurrent_put_at_another_replica_wins_over_a_large_copy_command(conflicts: str) -> None:
    cluster, replies = with_slow_link(f"conflicts={conflicts}"), set()
    cluster.call(cluster.first, on_numbered_key(0, hset_command(1_100)))
    for number in range(56, 72):
        copy = (0, cluster.first, on_numbered_key(0, "COPY @a ") + on_numbered_key(number, "@"))
        replies.add(race(cluster, copy, (number, cluster.second, on_numbered_key(number, "SET @ mine")))[0])
        assert cluster.call(cluster.first, on_numbered_key(number, "GET @")) == b"mine"
    assert replies == {0, 1}


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("creation", ["SET @a x", hset_command(1), hset_command(300)], ids=["string", "hash", "long"])
def test_a_put_at_a_replica_with_a_slow_clock_wins_over_a_copy_command(conflicts: str, creation: str) -> None:
    cluster = with_slow_link(f"conflicts={conflicts}")
    cluster.ports[cluster.second].skew_ms = -3_000
    found = copy_race_outcomes(cluster, creation + "; wait 400", "SET @ mine", "GET @")
    assert found == {(1, b"OK", b"mine"), (0, b"OK", b"mine")}


@pytest.mark.slow
@each_always_writable_kind
def test_a_concurrent_put_wins_over_a_large_copy_from_a_fast_clock(conflicts: str) -> None:
    cluster, replies = with_slow_link(f"conflicts={conflicts}"), set()
    cluster.call(cluster.first, on_numbered_key(0, hset_command(1_100)))
    cluster.ports[cluster.first].skew_ms = 3_000
    for number in range(56, 80):
        copy = (0, cluster.first, on_numbered_key(0, "COPY @a ") + on_numbered_key(number, "@"))
        replies.add(race(cluster, copy, (number, cluster.second, on_numbered_key(number, "SET @ mine")))[0])
        assert cluster.call(cluster.first, on_numbered_key(number, "wait 300; GET @")) == b"mine"
    assert replies == {0, 1}


@pytest.mark.extended
@pytest.mark.parametrize(("count", "delays_ms"), [(1_100, range(4)), (2, range(14, 24))])
def test_concurrent_large_copies_at_two_coordinators_run_one_after_the_other(count: int, delays_ms: range) -> None:
    cluster, found = tagged_cluster(), set()
    cluster.call(
        cluster.first,
        on_numbered_key(0, hset_command(1_100) + "; " + hset_command(count).replace("@a", "@b").replace(" f", " g")),
    )
    cluster.world.run(500)
    cluster.cut(cluster.first, cluster.second)
    for number in delays_ms:
        target = on_numbered_key(number + 1, "@")
        copies = (
            (0, cluster.first, on_numbered_key(0, "COPY @a ") + target),
            (number, cluster.second, on_numbered_key(0, "COPY @b ") + target),
        )
        found.add((*race(cluster, *copies), cluster.call(cluster.fallback, f"HLEN {target}")))
    assert found <= {(1, 0, 1_100), (0, 1, count)}


@each_always_writable_kind
@pytest.mark.parametrize(
    "creation", ["SET @a x", hset_command(1), hset_command(1_100)], ids=["string", "hash", "large"]
)
def test_a_copied_key_survives_an_earlier_delete_from_a_fast_clock(conflicts: str, creation: str) -> None:
    cluster = with_slow_link(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, creation))
    for number, (node, delete) in enumerate(product(cluster.nodes, ("DEL", "KV.DEL")), 1):
        cluster.world.run(3_000)
        for one, ports in cluster.ports.items():
            ports.skew_ms = 3_000 * (one == node)
        cluster.call(node, on_numbered_key(number, f"SET @ old; {delete} @"))
        assert cluster.call(cluster.first, on_numbered_key(0, "COPY @a ") + on_numbered_key(number, "@")) == 1
        assert cluster.call(cluster.first, on_numbered_key(number, "wait 50; EXISTS @")) == 1


@pytest.mark.extended
def test_a_copied_key_survives_a_delayed_earlier_delete() -> None:
    cluster = two_regions(delay_ms=60)
    cluster.call(1, "KV.BUCKET b conflicts=lww; wait 2000")
    cluster.call(1, on_numbered_key(0, "SET @a x; wait 500; SET @ old; DEL @"))
    assert cluster.call(2, on_numbered_key(0, "COPY @a @")) == 1
    assert [cluster.call(node, on_numbered_key(0, "wait 500; GET @")) for node in (1, 2)] == [b"x", b"x"]


def test_a_copy_command_succeeds_while_one_replica_does_not_answer() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, "SET @a x"))
    cluster.muted = {cluster.second}
    assert cluster.call(cluster.first, on_numbered_key(0, "COPY @a @")) == 1


@each_always_writable_kind
@pytest.mark.parametrize(
    "old", ["SET @ old PX 30", "SADD @ old; PEXPIRE @ 30", "INCR @; PEXPIRE @ 30", "INCR @; DEL @"]
)
@pytest.mark.parametrize(("creation", "read"), [("SET @a 7", "GET @"), ("HSET @a f 7", "HGET @ f")])
def test_a_copy_command_can_reuse_a_target_key_that_has_just_expired(
    conflicts: str, old: str, creation: str, read: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts} ttl=300")
    for number, (lifetime, ttl_s) in enumerate([("EXISTS @a", 300), ("EXPIRE @a 100", 100), ("PERSIST @a", -1)]):
        cluster.call(cluster.first, on_numbered_key(number, f"{creation}; {lifetime}; {old}; wait 40"))
        lines = ("COPY @a @", read, "TTL @")
        assert [cluster.call(cluster.second, on_numbered_key(number, line)) for line in lines] == [1, b"7", ttl_s]


def test_only_one_of_two_concurrent_console_saves_creates_a_new_string() -> None:
    cluster, saved = tagged_cluster("conflicts=lww"), dict[str, object]()
    for number, content_type in ((cluster.first, "text/csv"), (cluster.second, "text/plain")):
        ports = cluster.ports[number]
        session = Session(Database(cluster.nodes[number], ports, ports, lambda: 0.5))
        saving = checked_edits.save_string(session, (b"b", b"{k}"), b"x", content_type, None)
        run_command(session, saving, partial(saved.__setitem__, content_type))
    cluster.world.run(100)
    assert saved == {"text/csv": True, "text/plain": False}
    assert [one.content_type for one in cluster.get(cluster.first, b"{k}").siblings] == ["text/csv"]


def test_a_copy_command_keeps_the_writes_of_the_other_side_of_a_partition() -> None:
    cluster = tagged_cluster()
    write_on_both_sides(
        cluster, [("HSET @a n 10", "HINCRBY @ n 5", "COPY @a @"), ("SET @a x EX 100", "SET @ mine", "COPY @a @")]
    )
    assert cluster.call(cluster.first, on_numbered_key(0, "HGET @ n")) == b"15"
    assert {row[0] for row in cluster.call(cluster.first, on_numbered_key(1, "KV.GET @"))[1]} == {b"x", b"mine"}


@pytest.mark.extended
def test_a_copy_command_keeps_a_concurrent_string_from_another_region() -> None:
    cluster = two_regions(delay_ms=60)
    cluster.call(1, on_numbered_key(0, "SET @a x; wait 500"))
    cluster.part(2, 4, 6)
    cluster.call(1, on_numbered_key(0, "SET @ mine; wait 1000"))
    assert cluster.call(2, on_numbered_key(0, "EXPIRE @a 20; COPY @a @")) == 1
    cluster.heal()
    cluster.world.run(25_000)
    assert [cluster.call(node, on_numbered_key(0, "GET @")) for node in (1, 2)] == [b"mine", b"mine"]


# --- The dashboard's editor.


def start_edit(
    cluster: RedisCluster, node: int, delay_ms: int, edit: Callable[[Session], Operation[bool]]
) -> list[Any]:
    """Start `edit` at `node` after `delay_ms`. Returns a list that will receive its result."""
    ports, results = cluster.ports[node], list[Any]()
    session = Session(Database(cluster.nodes[node], ports, ports, lambda: 0.5))
    cluster.world.at(delay_ms, lambda: run_command(session, edit(session), results.append))
    return results


def save_operation(cluster: RedisCluster, number: int, value: bytes) -> Callable[[Session], Operation[bool]]:
    """Return the console's operation that saves `value`, with a context that is read now."""
    key = b"{k}%d" % number
    seen = cluster.get(cluster.first, key).context
    return partial(checked_edits.save_string, key=(b"b", key), value=value, content_type="text/csv", seen=seen)


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("skew_ms", [0, -3_000])
@pytest.mark.parametrize("creation", ["SET @ 1", "INCR @"])
@pytest.mark.parametrize(
    ("write", "saved", "refused"),
    [("SET @ 2", b"2", b"2"), ("KV.DEL @", None, None), ("APPEND @ 2", b"72", b"12"), ("INCR @", b"8", b"2")],
)
def test_a_console_save_is_ordered_before_a_racing_write_or_is_refused(
    conflicts: str, creation: str, write: str, saved: bytes | None, refused: bytes | None, skew_ms: int
) -> None:
    cluster, found = with_slow_link(f"conflicts={conflicts}"), set()
    cluster.ports[cluster.second].skew_ms = skew_ms
    for number in range(32):
        cluster.call(cluster.first, on_numbered_key(number, creation + "; wait 50"))
        result = start_edit(cluster, cluster.first, 10, save_operation(cluster, number, b"7"))
        race(cluster, (number, cluster.second, on_numbered_key(number, write)))
        found.add((*result, cluster.call(cluster.first, on_numbered_key(number, "GET @"))))
    if conflicts == "siblings" and saved is None:
        found.discard((True, b"7"))  # There, a delete spares every concurrent value.
    assert found == {(True, saved), (False, refused)}


@each_always_writable_kind
def test_one_of_two_concurrent_dashboard_saves_wins_and_the_key_keeps_its_ttl(conflicts: str) -> None:
    cluster, found = tagged_cluster(f"conflicts={conflicts}"), set()
    for number in range(10):
        cluster.call(cluster.first, on_numbered_key(number, "SET @ old EX 500"))
        edits = save_operation(cluster, number, b"a"), save_operation(cluster, number, b"b")
        cluster.call(cluster.first, on_numbered_key(number, "EXPIRE @ 100"))
        one, other = (
            start_edit(cluster, cluster.first, 5, edits[0]),
            start_edit(cluster, cluster.second, number, edits[1]),
        )
        cluster.world.run(100)
        (stored,) = cluster.get(cluster.first, b"{k}%d" % number).siblings
        found.add((*one, *other, stored.value, stored.content_type, cluster.call(1, on_numbered_key(number, "TTL @"))))
    assert found == {(True, False, b"a", "text/csv", 100), (False, True, b"b", "text/csv", 100)}


def test_a_merge_of_siblings_keeps_the_ttl_and_leaves_one_value_if_it_is_repeated() -> None:
    cluster = tagged_cluster()
    write_on_both_sides(cluster, [("SET @ old", "SET @ a EX 900", "SET @ b EX 900")])
    assert len(cluster.get(cluster.first, b"{k}0").siblings) == 2
    merge = SaveEdit("a and b", context=read_context(cluster, 0))
    assert [run_edit(cluster, 0, merge) for _ in range(2)] == [True, False]
    assert [one.value for one in cluster.get(cluster.first, b"{k}0").siblings] == [b"a and b"]
    assert cluster.call(cluster.first, on_numbered_key(0, "TTL @")) > 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("is_alone", [False, True])
def test_a_save_without_a_majority_keeps_the_ttl_and_the_value_of_the_other_side(is_alone: bool) -> None:
    cluster = tagged_cluster("when_alone=accept") if is_alone else tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, "SET @ old EX 500"))
    save = save_operation(cluster, 0, b"mine")
    cluster.part(cluster.first, *([] if is_alone else [cluster.fallback]))
    cluster.call(cluster.second, on_numbered_key(0, "wait 12000; SET @ theirs KEEPTTL"))
    for expected in (True, False):  # The repeat adds no sibling.
        result = start_edit(cluster, cluster.first, 0, save)
        cluster.run_until(partial(bool, result))
        assert result == [expected]
    assert cluster.call(cluster.first, on_numbered_key(0, "TTL @")) > 0
    cluster.heal()
    cluster.world.run(5_000)
    assert {one.value for one in cluster.get(cluster.second, b"{k}0").siblings} == {b"mine", b"theirs"}


@pytest.mark.sample(2)
@pytest.mark.parametrize(("conflicts", "creation"), [("lww", "SET @ old"), ("siblings", "INCR @")])
def test_a_save_that_could_lose_a_write_needs_a_majority(conflicts: str, creation: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, creation))
    edit = save_operation(cluster, 0, b"new")
    cluster.part(cluster.first, cluster.fallback)
    result = start_edit(cluster, cluster.first, 0, edit)
    cluster.world.run(2_000)
    assert result[0].kind == "unavailable"


@pytest.mark.extended
@pytest.mark.parametrize("more", [0, 300])
@pytest.mark.parametrize(
    ("write", "saved", "refused"),
    [("HSET @ f 2", b"2", b"2"), ("HDEL @ f", None, None), ("HINCRBY @ f 1", b"8", b"2")],
)
def test_a_console_field_edit_is_ordered_before_a_racing_write_or_is_refused(
    write: str, saved: bytes | None, refused: bytes | None, more: int
) -> None:
    cluster, found = tagged_cluster(), set()
    for number in range(16):
        cluster.call(cluster.first, on_numbered_key(number, "HSET @ f 1" + "".join(f" {one} x" for one in range(more))))
        key = (b"b", b"{k}%d" % number)
        edit = partial(checked_edits.set_member, key=key, kind=HASH, name=b"f", value=b"7", seen=b"1")
        result = start_edit(cluster, cluster.second, 5, edit)
        race(cluster, (number, cluster.first, on_numbered_key(number, write)))
        found.add((*result, cluster.call(cluster.first, on_numbered_key(number, "HGET @ f"))))
    assert found == {(True, saved), (False, refused)}


ADD_COMMAND_BY_TYPE = {
    "hash": "HSET @ old 1",
    "set": "SADD @ old",
    "sorted-set": "ZADD @ 1 old",
    "hyperloglog": "PFADD @ old",
}
SIZE_COMMAND_BY_TYPE = {"hash": "HLEN @", "set": "SCARD @", "sorted-set": "ZCARD @", "hyperloglog": "PFCOUNT @"}


def add_member_operation(number: int, kind: Any, name: str, exists: bool) -> Callable[[Session], Operation[bool]]:
    return partial(_apply_edit, key=(b"b", b"{k}%d" % number), edit=SetEdit(kind, name, "1", exists=exists))


@pytest.mark.slow
@each_bucket_kind
@pytest.mark.parametrize("removal", ["DEL @", "PEXPIRE @ 1"])
@pytest.mark.parametrize(("kind", "more"), [*[(kind, 0) for kind in ADD_COMMAND_BY_TYPE], ("set", 300)])
def test_adding_a_member_in_the_console_does_not_revive_a_deleted_key(
    conflicts: str, removal: str, kind: str, more: int
) -> None:
    cluster, found = tagged_cluster(f"conflicts={conflicts}"), set()
    for number in range(24):
        cluster.call(
            cluster.first,
            on_numbered_key(number, ADD_COMMAND_BY_TYPE[kind] + "".join(f" {one}" for one in range(more))),
        )
        result = start_edit(cluster, cluster.second, 10, add_member_operation(number, kind, "new", exists=True))
        race(cluster, (number, cluster.first, on_numbered_key(number, removal)))
        found.add((*result, cluster.call(cluster.first, on_numbered_key(number, "EXISTS @"))))
    assert found == {(True, 0), (False, 0)}


@each_bucket_kind
@pytest.mark.parametrize("kind", ADD_COMMAND_BY_TYPE)
def test_only_one_of_two_console_users_can_create_the_same_key(conflicts: str, kind: str) -> None:
    cluster, found = tagged_cluster(f"conflicts={conflicts}"), set()
    for number in range(12):
        one = start_edit(cluster, cluster.first, 6, add_member_operation(number, kind, "a", exists=False))
        other = start_edit(cluster, cluster.second, number, add_member_operation(number, kind, "b", exists=False))
        cluster.world.run(300)
        found.add((*one, *other, cluster.call(cluster.first, on_numbered_key(number, SIZE_COMMAND_BY_TYPE[kind]))))
    assert found == {(True, False, 1), (False, True, 1)}


def edit_operation(number: int, edit: Edit) -> Callable[[Session], Operation[bool]]:
    return partial(_apply_edit, key=(b"b", b"{k}%d" % number), edit=edit)


def run_edit(cluster: RedisCluster, number: int, edit: Edit) -> Any:
    results = start_edit(cluster, cluster.second, 0, edit_operation(number, edit))
    cluster.world.run(500)
    return results[0]


def read_context(cluster: RedisCluster, number: int) -> str:
    return encode_context(cluster.get(cluster.first, b"{k}%d" % number).context)


def many_fields(count: int) -> str:
    return "".join(f" {one} x" for one in range(count))


CREATIONS_AND_WRITES = [
    ("SET @ a", "SET @ b"),
    ("INCR @", "INCR @"),
    ("HSET @ f 1", "HSET @ g 1"),
    ("SADD @ a", "SADD @ b"),
    ("ZADD @ 1 a", "ZINCRBY @ 1 a"),
    ("PFADD @ a", "PFADD @ b"),
    ("SET @ a", "DEL @; SADD @ a"),
    ("SET @ a", "KV.DROP b; SET @ a"),
    ("HSET @" + many_fields(1_100), "HSET @ 5 y"),
]


@pytest.mark.extended
@each_bucket_kind
def test_a_console_delete_or_ttl_applies_only_to_the_version_that_was_read(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for number, (creation, write) in enumerate(CREATIONS_AND_WRITES):
        call = partial(call_on_key, cluster, number)
        call(creation + "; wait 200")
        outdated = read_context(cluster, number)
        call(write + "; wait 200")
        assert run_edit(cluster, number, DeleteEdit(outdated)) is False, write
        assert run_edit(cluster, number, ExpireEdit(100, outdated)) is False, write
        assert call("TTL @") == -1
        for ttl_s, expected in ((100, (99, 100)), (0, (-1,))):
            assert run_edit(cluster, number, ExpireEdit(ttl_s, read_context(cluster, number))) is True, write
            assert call("TTL @") in expected
        assert run_edit(cluster, number, DeleteEdit(read_context(cluster, number))) is True, write
        assert call("EXISTS @") == 0


def call_on_key(cluster: RedisCluster, number: int, line: str) -> Any:
    return cluster.call(cluster.first, on_numbered_key(number, line))


@each_bucket_kind
def test_a_console_ttl_is_refused_for_a_key_that_has_expired(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    call_on_key(cluster, 0, "SET @ a PX 300")
    seen = read_context(cluster, 0)
    cluster.world.run(400)
    assert [run_edit(cluster, 0, ExpireEdit(ttl_s, seen)) for ttl_s in (100, 0)] == [False, False]
    assert call_on_key(cluster, 0, "EXISTS @") == 0


@pytest.mark.extended
@each_bucket_kind
@pytest.mark.parametrize(
    ("creation", "write", "read", "edit"),
    [
        ("SET @ 1", "SET @ 2", "GET @", DeleteEdit),
        ("HSET @ f 1", "HSET @ f 2", "HGET @ f", DeleteEdit),
        ("HSET @ f 1 g 1", "HSET @ f 2", "HGET @ f", lambda _: RemoveEdit("hash", "f", "1")),
        ("ZADD @ 1 f 1 g", "ZADD @ 2 f", "ZSCORE @ f", lambda _: RemoveEdit("sorted-set", "f", "1")),
        ("HSET @ g 1", "HSET @ f 2", "HGET @ f", lambda _: SetEdit("hash", "f", "7", exists=True, new=True)),
    ],
    ids=["string", "hash", "field", "score", "new field"],
)
def test_a_write_that_races_with_a_console_edit_survives(
    conflicts: str, creation: str, write: str, read: str, edit: Callable[[str], Edit]
) -> None:
    cluster, found = tagged_cluster(f"conflicts={conflicts}"), set()
    for number in range(20):
        call_on_key(cluster, number, creation + "; wait 50")
        result = start_edit(cluster, cluster.second, 5, edit_operation(number, edit(read_context(cluster, number))))
        race(cluster, (number, cluster.first, on_numbered_key(number, write)))
        found.add((*result, float(call_on_key(cluster, number, read) or 0)))
    assert found == {(True, 2), (False, 2)}


@pytest.mark.extended
@each_bucket_kind
def test_the_console_adds_and_removes_fields_of_a_large_hash_only_as_seen(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    call_on_key(cluster, 0, "HSET @" + many_fields(1_100))
    edits = [SetEdit("hash", "f", value, exists=True, new=True) for value in "12"]
    removals = [RemoveEdit("hash", "5", seen) for seen in "yxx"]
    assert [run_edit(cluster, 0, one) for one in (*edits, *removals)] == [True, False, False, True, False]
    assert call_on_key(cluster, 0, "HMGET @ f 5") == [b"1", None]


def test_a_console_edit_of_a_field_keeps_the_fields_ttl() -> None:
    cluster = tagged_cluster("conflicts=none")
    expiry = call_on_key(cluster, 0, "HSET @ f 1 g 1; HEXPIRE @ 100 FIELDS 1 f; HPEXPIRETIME @ FIELDS 2 f g")
    assert run_edit(cluster, 0, SetEdit("hash", "f", "2", seen="1")) is True
    assert call_on_key(cluster, 0, "HGET @ f") == b"2"
    assert call_on_key(cluster, 0, "HPEXPIRETIME @ FIELDS 2 f g") == expiry


def test_the_console_removes_a_stream_entry_only_if_it_has_the_fields_that_were_seen() -> None:
    cluster = tagged_cluster("conflicts=none")
    call_on_key(cluster, 0, "XADD @ 1-0 f new")
    results = [run_edit(cluster, 0, RemoveEdit("stream", "1-0", ["f", seen])) for seen in ("old", "new", "new")]
    assert (results, call_on_key(cluster, 0, "XLEN @")) == ([False, True, False], 0)


def test_a_bucket_is_not_deleted_if_it_has_another_epoch_than_was_seen() -> None:
    cluster = tagged_cluster()
    call_on_key(cluster, 0, "SET @ old; KV.DROP b EPOCH 0")
    assert call_on_key(cluster, 0, "EXISTS @") == 0
    call_on_key(cluster, 0, "SET @ new")
    assert "meantime" in str(cluster.call(cluster.first, "KV.DROP b EPOCH 0"))
    assert call_on_key(cluster, 0, "GET @") == b"new"
