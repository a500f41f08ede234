"""A command that stores its result in one of its sources keeps the writes that race with it."""

from functools import partial
from typing import Any, cast

import pytest

from quorate.api.resp.server import RespServer
from quorate.data.database import Database
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.types import in_place
from quorate.node.available.leases import move_locks
from quorate.values.elements import rescoring
from quorate.values.elements.changes import IF_GREATER, RESCORE, Change, are_well_formed
from quorate.values.pages.adoption import is_builder
from quorate.values.requests import WriteRequest
from tests.support.clusters.redis_cluster import (
    RedisCluster,
    on_numbered_key,
    race,
    tagged_cluster,
    write_on_both_sides,
)
from tests.support.protocols import resp_session
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.links import two_regions

CREATE_SETS = "SADD @ a b c; SADD @d b e"
CREATE_SORTED_SETS = "ZADD @ 10 m 20 k; ZADD @d 1 m 2 n"
UNION_WITH_HALVED_SCORES = "ZUNIONSTORE @ 2 @ @d WEIGHTS 0.5 1"
MERGING_CASES = [
    (CREATE_SETS, "SUNIONSTORE @ @ @d", "SADD @ x", ["a b c e x"]),
    (CREATE_SETS, "SUNIONSTORE @ @d @", "SREM @ a", ["b c e"]),
    (CREATE_SETS, "SUNIONSTORE @ @ @d", "DEL @", ["", "b e"]),
    (CREATE_SETS, "SINTERSTORE @ @ @d", "SREM @ b", [""]),
    (CREATE_SETS, "SINTERSTORE @ @ @d", "SADD @ e", ["b e"]),
    (CREATE_SETS, "SDIFFSTORE @ @ @d", "SREM @ a", ["c"]),
    (CREATE_SETS, "SDIFFSTORE @ @ @d", "SADD @ x", ["a c x"]),
    (CREATE_SETS, "SDIFFSTORE @ @d @", "SADD @ x", ["e", "e x"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d", "ZINCRBY @ 100 m", ["k=20 m=111 n=2"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @d @", "ZINCRBY @ 100 n", ["k=20 m=11 n=102"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d", "ZREM @ k", ["m=11 n=2"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d", "ZADD @ 5 m", ["k=20 m=5 n=2", "k=20 m=6 n=2"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d", "ZUNIONSTORE @ 2 @ @d WEIGHTS 1 3", ["k=20 m=14 n=8"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d AGGREGATE MAX", "ZINCRBY @ 100 m", ["k=20 m=110 n=2"]),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 2 @ @d AGGREGATE MIN", "ZINCRBY @ 100 k", ["k=120 m=1 n=2"]),
    (CREATE_SORTED_SETS, "ZINTERSTORE @ 2 @ @d", "ZINCRBY @ 100 m", ["m=111"]),
    (CREATE_SORTED_SETS, "ZDIFFSTORE @ 2 @ @d", "ZINCRBY @ 100 k", ["k=120"]),
    (CREATE_SORTED_SETS, "ZRANGESTORE @ @ -1 -1", "ZINCRBY @ 100 k", ["k=120"]),
    (CREATE_SORTED_SETS, "ZRANGESTORE @ @ 10 +inf BYSCORE", "ZREM @ k", ["m=10"]),
    (CREATE_SORTED_SETS, UNION_WITH_HALVED_SCORES, "ZINCRBY @ 100 m", ["k=10 m=56 n=2", "k=10 m=106 n=2"]),
    ("ZINCRBY @ 10 m; ZADD @d 1 m", UNION_WITH_HALVED_SCORES, "ZINCRBY @ 100 m", ["m=56", "m=106"]),
    ("ZINCRBY @ 10 m; ZADD @d 1 m", "ZUNIONSTORE @ 2 @ @d", "ZINCRBY @ 100 m", ["m=111"]),
]
"""Each case: the initial keys, a store command, a concurrent write, and the allowed results, even across a
partition."""
ORDERED_CASES = [
    (CREATE_SORTED_SETS, "ZINTERSTORE @ 2 @ @d", "ZREM @ m", [""]),
    (CREATE_SORTED_SETS, UNION_WITH_HALVED_SCORES, "ZREM @ k", ["m=6 n=2"]),
    (CREATE_SORTED_SETS, UNION_WITH_HALVED_SCORES, "ZADD @ 8 k", ["k=4 m=6 n=2", "k=8 m=6 n=2"]),
    (CREATE_SORTED_SETS, UNION_WITH_HALVED_SCORES, UNION_WITH_HALVED_SCORES, ["k=5 m=4 n=3"]),
    (CREATE_SETS, "ZUNIONSTORE @ 2 @ @d", "SREM @ a", ["b=2 c=1 e=1", "a=1 b=2 c=1 e=1"]),
]
"""Cases like `MERGING_CASES`, but their two writes conflict unless one coordinator orders them."""


def short_members(cluster: Any, node: int, number: int) -> str:
    """Return the members whose names have one letter, as text. This omits those that `with_extra_members` adds."""
    if isinstance(cluster.call(node, on_numbered_key(number, "ZCARD @")), Exception):
        names = cluster.call(node, on_numbered_key(number, "SMEMBERS @"))
        return " ".join(sorted(name.decode() for name in names if len(name) == 1))
    words = [word.decode() for word in cluster.call(node, on_numbered_key(number, "ZRANGE @ 0 -1 WITHSCORES"))]
    pairs = zip(words[::2], words[1::2], strict=True)
    return " ".join(sorted(f"{name}={score}" for name, score in pairs if len(name) == 1))


def with_extra_members(creation: str, count: int) -> str:
    """Extend the commands `creation` to add `count` more members, with score 0, to both keys."""
    score = "0 " if creation.startswith("Z") else ""
    members = " ".join(f"{score}x{number}" for number in range(count))
    return creation + "".join(f"; {'ZADD' if score else 'SADD'} {key} {members}" for key in ("@", "@d") if count)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conflicts", "more"),
    [("siblings", 0), ("lww", 0), ("siblings", 300)],
)
def test_a_store_command_keeps_the_writes_that_race_with_it(conflicts: str, more: int) -> None:
    cluster, number, wrong = tagged_cluster(f"conflicts={conflicts}"), 0, []
    for creation, store, write, right in MERGING_CASES + ORDERED_CASES:
        for delay_ms in (4, 6) if more else range(1, 9):
            number += 1
            cluster.call(cluster.first, on_numbered_key(number, with_extra_members(creation, more)))
            sent = (
                (3, cluster.second, on_numbered_key(number, store)),
                (delay_ms, cluster.first, on_numbered_key(number, write)),
            )
            assert isinstance(race(cluster, *sent)[0], int)
            if (found := short_members(cluster, cluster.first, number)) not in right:
                wrong.append((store, write, delay_ms, found))
    assert not wrong


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize(
    ("one", "other", "right"),
    [
        ("ZDIFFSTORE @ 2 @ @d", "ZUNIONSTORE @ 1 @ WEIGHTS 0.5", {(1, 1, "k=10"), (1, 2, "k=10")}),
        ("ZRANGESTORE @ @ -1 -1", "ZUNIONSTORE @ 1 @ WEIGHTS 0.5", {(1, 1, "k=10"), (1, 2, "k=10")}),
        ("ZDIFFSTORE @ 2 @ @d", "ZUNIONSTORE @ 2 @ @d", {(1, 3, "k=20 m=1 n=2"), (1, 3, "k=20")}),
        ("ZRANGESTORE @ @ 1 -1", "ZRANGESTORE @ @ 1 -1", {(1, 0, ""), (0, 1, "")}),
        (UNION_WITH_HALVED_SCORES, "ZUNIONSTORE @ 1 @ WEIGHTS 3", {(3, 3, "k=30 m=18 n=6"), (3, 2, "k=30 m=16 n=2")}),
    ],
)
def test_store_commands_on_one_key_run_one_after_the_other(
    conflicts: str, one: str, other: str, right: set[Any]
) -> None:
    cluster, found = tagged_cluster(f"conflicts={conflicts}"), set()
    for number in range(16):
        cluster.call(cluster.first, on_numbered_key(number, CREATE_SORTED_SETS))
        sent = (
            (8, cluster.second, on_numbered_key(number, one)),
            (number, cluster.fallback, on_numbered_key(number, other)),
        )
        found.add((*race(cluster, *sent), short_members(cluster, cluster.first, number)))
    assert found == right


class StalledStoreCommand:
    """Begin a store command at the node `second`. Its first write waits until `resume`."""

    def __init__(self, cluster: RedisCluster, line: str) -> None:
        self._cluster, self._node, self._held_writes = cluster, cluster.nodes[cluster.second], list[Any]()
        ports, store = cluster.ports[cluster.second], cast(Any, self)
        self._session = resp_session.Session(server=RespServer(store, ports, ports))
        self._session.send(on_numbered_key(0, line))
        cluster.run_until(lambda: bool(self._held_writes), "the store writes")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def put(self, request: WriteRequest, reply: Any, gave_up=None) -> None:
        if self._held_writes or move_locks.is_lock_request(request):
            self._node.put(request, reply)
        else:
            self._held_writes += [request, reply]

    def resume(self) -> None:
        self._node.put(*self._held_writes)

    def reply(self) -> Any:
        return self._session.replies()[0]

    def finish(self) -> Any:
        self.resume()
        self._cluster.world.run(3_000)
        return self.reply()


@each_always_writable_kind
@pytest.mark.parametrize(
    ("slow", "other", "right"),
    [
        ("ZDIFFSTORE @ 2 @ @d", "ZUNIONSTORE @ 1 @ WEIGHTS 0.5", (2, 1, "k=10")),
        ("ZRANGESTORE @ @ 1 -1", "ZRANGESTORE @ @ 1 -1", (1, 0, "")),
        ("ZUNIONSTORE @ 2 @ @d", "ZRANGESTORE @ @ 0 0", (1, 2, "m=11 n=2")),
    ],
)
def test_a_store_command_runs_again_from_the_start_if_it_loses_its_key_lock(
    conflicts: str, slow: str, other: str, right: object
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    store = StalledStoreCommand(cluster, slow)
    reply = cluster.call(cluster.fallback, on_numbered_key(0, other))
    assert (reply, store.finish(), short_members(cluster, cluster.first, 0)) == right


def test_a_delayed_store_command_waits_for_the_one_that_holds_the_keys_lock() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    replacement = StalledStoreCommand(cluster, "ZUNIONSTORE @ 2 @ @")
    removal = StalledStoreCommand(cluster, "ZDIFFSTORE @ 2 @ @d")
    cluster.world.at(50, removal.resume)
    assert (replacement.finish(), removal.reply(), short_members(cluster, cluster.first, 0)) == (1, 1, "k=40")


def test_a_store_command_keeps_its_lock_during_its_write() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    store = StalledStoreCommand(cluster, "ZDIFFSTORE @ 2 @ @d")
    cluster.world.run(move_locks.LOCK_HOLD_MS)
    cluster.world.at(1, store.resume)
    (other,) = race(cluster, (3, cluster.first, on_numbered_key(0, "ZUNIONSTORE @ 1 @ WEIGHTS 0.5")))
    assert (store.reply(), other, short_members(cluster, cluster.first, 0)) == (1, 1, "k=10")


def test_a_slow_store_command_finishes_despite_other_writes() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    store = StalledStoreCommand(cluster, "ZDIFFSTORE @ 2 @ @d")
    assert cluster.call(cluster.fallback, on_numbered_key(0, "wait 1500; ZINCRBY @ 1 k; ZREM @ x; EXPIRE @ 100")) == 1
    assert (store.finish(), short_members(cluster, cluster.first, 0)) == (1, "k=21")


def test_a_stalled_store_command_has_an_unknown_outcome_if_its_key_was_rewritten() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    store = StalledStoreCommand(cluster, "ZDIFFSTORE @ 2 @ @d")
    cluster.part(cluster.first)
    assert cluster.call(cluster.fallback, on_numbered_key(0, "ZUNIONSTORE @ 1 @ WEIGHTS 0.5")) == 2
    cluster.heal()
    cluster.world.run(2_000)
    assert str(store.finish()).startswith("UNKNOWN")


@pytest.mark.slow
def test_many_concurrent_store_commands_on_one_key_all_finish() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    servers = [RespServer(node, cluster.ports[number], cluster.ports[number]) for number, node in cluster.nodes.items()]
    clients = [resp_session.Session(server=server) for server in servers for _ in range(40)]
    for client in clients:
        client.send(on_numbered_key(0, "ZUNIONSTORE @ 2 @ @d"))
    cluster.world.run(5_000)
    assert [client.replies() for client in clients] == [[3]] * 160
    assert short_members(cluster, cluster.first, 0) == "k=20 m=170 n=320"


@pytest.mark.extended
@pytest.mark.parametrize("ttl_s", [0, 300])
@pytest.mark.parametrize("creation", ["ZADD @d 0 m", "ZADD @d 0 m; ZADD @ 1 m; EXPIRE @ 100"])
def test_an_empty_zdiffstore_does_not_remove_the_ttl_of_a_concurrent_write(ttl_s: int, creation: str) -> None:
    cluster, found = tagged_cluster(f"ttl={ttl_s}"), set()
    for number in range(16):
        cluster.call(cluster.first, on_numbered_key(number, creation))
        storer = session_of(cluster, 1)
        store = resp_session.command(*on_numbered_key(number, "ZDIFFSTORE @ 2 @ @d").split())
        cluster.world.at(8, partial(storer.connection.data_received, store))
        cluster.world.run(number)
        cluster.call(cluster.first, on_numbered_key(number, "ZINCRBY @ 5 a; EXPIRE @ 700; wait 100"))
        found.add((storer.replies()[0], cluster.call(cluster.first, on_numbered_key(number, "TTL @"))))
    assert (0, 700) in found and found <= {(0, 700), (1, 700), (1, ttl_s or -1)}


@pytest.mark.parametrize("ttl_s", [0, 300])
def test_sunionstore_on_a_missing_key_does_not_remove_the_ttl_of_a_concurrent_set(ttl_s: int) -> None:
    cluster = tagged_cluster(f"ttl={ttl_s}")
    for number in range(16):
        store, put = on_numbered_key(number, "SUNIONSTORE @ @ @d"), on_numbered_key(number, "SET @ a EX 700")
        race(cluster, (3, cluster.second, store), (number, cluster.first, put))
        assert cluster.call(cluster.first, on_numbered_key(number, "TTL @")) == 700


@pytest.mark.slow
@pytest.mark.parametrize("more", [0, 300])
def test_a_store_command_keeps_the_writes_of_the_other_side_of_a_partition(more: int) -> None:
    cluster = tagged_cluster()
    write_on_both_sides(
        cluster, [(with_extra_members(creation, more), write, store) for creation, store, write, _ in MERGING_CASES]
    )
    found = [(short_members(cluster, cluster.first, number), case) for number, case in enumerate(MERGING_CASES)]
    assert [(result, case) for result, case in found if result not in case[3]] == []


@pytest.mark.extended
def test_a_store_command_keeps_the_writes_of_another_region() -> None:
    cluster = two_regions(delay_ms=60)
    for number, (creation, store, write, right) in enumerate(MERGING_CASES):
        cluster.call(1, on_numbered_key(number, creation + "; wait 200"))
        race(cluster, (0, 1, on_numbered_key(number, write)), (20, 2, on_numbered_key(number, store)))
        cluster.world.run(600)
        assert short_members(cluster, 1, number) == short_members(cluster, 2, number), (store, write)
        assert short_members(cluster, 1, number) in right, (store, write)


@pytest.mark.extended
def test_a_store_command_succeeds_while_the_other_region_is_unreachable() -> None:
    cluster = two_regions(delay_ms=60)
    for number, (creation, _, _, _) in enumerate(MERGING_CASES):
        cluster.call(1, on_numbered_key(number, creation))
    cluster.world.run(500)
    cluster.part(2, 4, 6)
    for number, (_, store, _, _) in enumerate(MERGING_CASES):
        assert isinstance(cluster.call(2, on_numbered_key(number, store)), int), store


STORE_COMMAND_CASES = [
    *dict.fromkeys((creation, store) for creation, store, _, _ in MERGING_CASES + ORDERED_CASES),
    *[
        (CREATE_SETS, f"{name}STORE @ {keys}")
        for name in ("SUNION", "SINTER", "SDIFF")
        for keys in ("@", "@ @", "@ @e")
    ],
    *[
        (CREATE_SORTED_SETS, f"{name}STORE @ {keys}")
        for name in ("ZUNION", "ZINTER", "ZDIFF")
        for keys in ("2 @ @", "2 @d @")
    ],
    (CREATE_SORTED_SETS, "ZINTERSTORE @ 2 @ @d WEIGHTS 3 40 AGGREGATE MAX"),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 3 @ @d @ WEIGHTS 3 40 2 AGGREGATE MIN"),
    (CREATE_SORTED_SETS, "ZUNIONSTORE @ 1 @ WEIGHTS 0"),
    (CREATE_SORTED_SETS, "ZRANGESTORE @ @ 5 9"),
    (CREATE_SORTED_SETS, "SUNIONSTORE @ @ @d"),
    (CREATE_SETS, "ZINTERSTORE @ 2 @ @e"),
    ("SADD @d a", "SUNIONSTORE @ @ @d"),
    ("SADD @d a", "SINTERSTORE @ @ @d"),
    ("SET @ a", "ZUNIONSTORE @ 1 @"),
    ("ZADD @ inf m 1 k; ZADD @d -inf m inf k", "ZUNIONSTORE @ 2 @ @d"),
    ("ZADD @ 1e17 m; ZINCRBY @ -1e17 m; ZADD @d 1 m", "ZUNIONSTORE @ 2 @ @d"),
]


@pytest.mark.slow
@pytest.mark.parametrize("ttl_s", [0, 300])
@pytest.mark.parametrize("lifetime", ["", "; EXPIRE @ 100", "; PERSIST @"])
def test_a_store_command_gives_the_same_result_whether_or_not_its_target_is_also_a_source(
    ttl_s: int, lifetime: str
) -> None:
    cluster = tagged_cluster(f"ttl={ttl_s}")
    for number, (creation, _) in enumerate(STORE_COMMAND_CASES):
        cluster.call(cluster.first, on_numbered_key(number, creation + lifetime))
    cluster.world.run(10_000)
    for number, (_, store) in enumerate(STORE_COMMAND_CASES):
        results = []
        for target in (1_000 + number, number):
            reply = cluster.call(
                cluster.second, on_numbered_key(number, store.replace("@", on_numbered_key(target, "@"), 1))
            )
            ttl = cluster.call(cluster.first, on_numbered_key(target, "TTL @"))
            results.append(
                (str(reply), None if isinstance(reply, Exception) else (short_members(cluster, 1, target), ttl))
            )
        assert results[0] == results[1], store


@pytest.mark.extended
def test_sunionstore_stays_correct_if_its_target_expires_meanwhile() -> None:
    cluster, found = tagged_cluster(), set()
    for number in range(1, 20):
        cluster.call(cluster.first, on_numbered_key(number, f"{CREATE_SETS}; PEXPIRE @ {number}"))
        reply = cluster.call(cluster.second, on_numbered_key(number, "SUNIONSTORE @ @ @d; wait 50"))
        found.add((reply, short_members(cluster, cluster.first, number)))
    assert found == {(2, "b e"), (4, "a b c e")}


@pytest.mark.extended
def test_pfmerge_does_not_undo_a_concurrent_delete_of_its_target() -> None:
    cluster = tagged_cluster()
    for number in range(1, 9):
        cluster.call(cluster.first, on_numbered_key(number, "PFADD @ a b c; PFADD @d e"))
        race(
            cluster,
            (3, 1, on_numbered_key(number, "PFMERGE @ @ @d")),
            (number, cluster.first, on_numbered_key(number, "DEL @")),
        )
        assert cluster.call(cluster.first, on_numbered_key(number, "PFCOUNT @")) <= 1


@pytest.mark.extended
@pytest.mark.sources
@pytest.mark.parametrize(("store", "kept"), [("ZUNIONSTORE @ 2 @ @d", "k=20 m=111 n=2"), ("ZDIFFSTORE @ 2 @ @", "")])
def test_a_store_command_too_large_for_one_edit_keeps_a_concurrent_increment(
    store: str, kept: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(in_place, "ELEMENTS_MAX", 1)
    cluster = tagged_cluster()
    for number in range(3, 6):
        cluster.call(cluster.first, on_numbered_key(number, with_extra_members(CREATE_SORTED_SETS, 200)))
        sent = (
            (3, cluster.second, on_numbered_key(number, store)),
            (number, cluster.first, on_numbered_key(number, "ZINCRBY @ 100 m")),
        )
        assert race(cluster, *sent)[1] == b"110"
        assert short_members(cluster, cluster.first, number) == kept


@pytest.mark.extended
def test_a_restarted_store_command_does_not_grow_the_version_vector() -> None:
    cluster = tagged_cluster()
    store = on_numbered_key(0, "ZUNIONSTORE @ 1 @")  # Changes the key's type, and so replaces the key.
    for delay_ms in range(1, 9):
        cluster.call(cluster.first, on_numbered_key(0, "DEL @; SADD @ a b"))
        race(cluster, (3, cluster.second, store), (delay_ms, cluster.first, on_numbered_key(0, "SADD @ m")))
    results: list[Any] = []
    session = Session(Database(cluster.nodes[1], cluster.ports[1], cluster.ports[1], lambda: 0.5))
    run_command(session, session.get((b"b", b"{k}0")), results.append)
    cluster.world.run(50)
    assert sum(map(is_builder, results[0].context.clock)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 2_000])
@pytest.mark.parametrize(
    ("creation", "store", "write", "read", "right"),
    [
        ("ZADD @ 10 m; ZADD day:k 1 m", "ZUNIONSTORE @ 2 @ day:k", "ZINCRBY @ 100 m", "ZSCORE @ m", b"111"),
        ("SADD @ a; SADD day:k b", "SUNIONSTORE @ day:k @", "SADD @ x", "SMISMEMBER @ a b x", [1, 1, 1]),
        ("SADD @ a b c; SADD day:k b", "SDIFFSTORE @ @ day:k", "SREM @ a", "SMISMEMBER @ a b c", [0, 0, 1]),
    ],
)
def test_a_store_command_can_combine_a_conflicts_none_key_with_an_always_writable_key(
    members: int, creation: str, store: str, write: str, read: str, right: object
) -> None:
    cluster = tagged_cluster("conflicts=none")
    is_sorted = creation.startswith("Z")
    bootstrap = " ".join(f"0 {number}" if is_sorted else str(number) for number in range(members))
    cluster.call(cluster.first, f"{creation[:4]} day:k {bootstrap}")
    for delay_ms in range(1, 10):
        cluster.call(cluster.first, on_numbered_key(delay_ms, creation))
        sent = (
            (3, cluster.second, on_numbered_key(delay_ms, store)),
            (delay_ms, cluster.first, on_numbered_key(delay_ms, write)),
        )
        assert not any(isinstance(reply, Exception) for reply in race(cluster, *sent))
        assert cluster.call(cluster.first, on_numbered_key(delay_ms, read)) == right


def test_zunionstore_with_a_weight_completes_on_a_key_that_is_written_continuously() -> None:
    cluster, count = tagged_cluster(), 0
    cluster.call(cluster.first, on_numbered_key(0, CREATE_SORTED_SETS))
    writer, storer = [session_of(cluster, node) for node in (cluster.first, cluster.second)]
    storer.send(on_numbered_key(0, "ZUNIONSTORE @ 1 @ WEIGHTS 0.5"))
    while not (replies := storer.replies()):
        writer.send(on_numbered_key(0, "ZINCRBY @ 1 m"))
        count += 1
        cluster.world.run(2)
    cluster.world.run(1_000)
    orders = [f"k=10 m={(10 + before) / 2 + count - before:g}" for before in range(count)]
    assert replies == [2] and short_members(cluster, 1, 0) in orders


def test_a_node_refuses_a_malformed_score_change_from_a_peer() -> None:
    good = rescoring.encode(0.5, max, 1.0)
    assert are_well_formed((Change(RESCORE, b"zm", good),))
    bad = [None, 1, good[1:], good[:8] + b"\x04" + good[9:], rescoring.encode(float("nan"))]
    changes = [Change(RESCORE, b"zm", value) for value in bad]
    changes += [Change(RESCORE, b"hm", good), Change(RESCORE, b"zm", good, IF_GREATER)]
    assert not any(are_well_formed((change,)) for change in changes)


@pytest.mark.extended
@pytest.mark.parametrize("more", [0, 300])
@pytest.mark.parametrize("store", ["ZUNIONSTORE @ 2 @ @d", "ZRANGESTORE @ @ -2 -1", UNION_WITH_HALVED_SCORES])
def test_a_store_command_renews_the_bucket_ttl_of_its_target(store: str, more: int) -> None:
    cluster = tagged_cluster("ttl=300")
    write_on_both_sides(
        cluster, [(with_extra_members(CREATE_SORTED_SETS, more) + "; EXPIRE @ 20", store, "ZINCRBY @ 100 k")]
    )
    cluster.world.run(20_000)
    assert cluster.call(cluster.first, on_numbered_key(0, "ZSCORE @ k")) == (
        b"110" if store == UNION_WITH_HALVED_SCORES else b"120"
    )
    assert 200 < cluster.call(cluster.first, on_numbered_key(0, "TTL @")) < 290
    assert cluster.call(cluster.first, on_numbered_key(0, "ZADD @ 1 x; TTL @")) == 300
