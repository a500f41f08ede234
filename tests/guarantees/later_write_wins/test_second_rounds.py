"""The second round of a put never undoes a write that has read the put's value."""

import random
from functools import reduce
from itertools import permutations
from typing import Any

import pytest

from quorate.base.limits import ENDED_MAX, READ_OPERATIONS_MIN
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import Record, Sibling
from quorate.values.crdt.missed_writes import UncorrectedWrite, apply_requests
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import value_elements
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import live_siblings, resolve_last_write_wins, sync
from quorate.values.versions.attempts import latest_of
from quorate.values.versions.ended_entries import hash_of_operation
from quorate.values.versions.write_rules import WriteRules
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.commands import PUT_COMMANDS, each_always_writable_kind
from tests.support.scenarios.links import SlowLinks
from tests.support.scenarios.steps import configure_bucket, record_at

# --- All events of a put are one write: a context that covers one of them replaces the others.


def with_a_missed_put(ahead_ms: float) -> SmallCluster:
    """Return a cluster in which node 1, whose clock is fast, has put `old`, and node 3 has not received it yet."""
    cluster = SmallCluster()
    configure_bucket(cluster, strict="true", durability="fsync")
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"old"), PutResult)
    return cluster


@pytest.mark.parametrize("new", [None, b"new"])
def test_a_context_read_between_the_rounds_of_a_put_covers_both_rounds(new: bytes | None) -> None:
    cluster = with_a_missed_put(ahead_ms=50)
    cluster.delay_ms.update({1: 30, 3: 1})
    put: list[Any] = []
    cluster.engines[2].held_syncs = []  # Node 2 completes the write quorum, and its disk is slow.
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"value"), put.append)
    cluster.world.run(2)
    read = cluster.get(2, b"k")
    assert isinstance(read, GetResult) and b"value" in [sibling.value for sibling in read.siblings] and not put
    syncs, cluster.engines[2].held_syncs = cluster.engines[2].held_syncs, None
    for synced in syncs or []:
        synced(None)
    cluster.world.run(500)
    assert isinstance(put[0], PutResult) and cluster.counter("puts_in_two_rounds") >= 1
    second = cluster.call(
        lambda reply: cluster.nodes[2].put(
            PutRequest(b"b", b"k", new or b"", context=read.context, delete=new is None), reply
        )
    )
    assert isinstance(second, PutResult)
    cluster.world.run(500)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[new] if new else []] * 3


def test_a_client_that_read_two_simultaneous_puts_can_delete_both() -> None:
    cluster = SmallCluster()
    cluster.delay_ms[3] = 20
    answers: list[Any] = []
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"one"), answers.append)
    cluster.world.run(1)
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"other"), answers.append)
    cluster.world.run(5)
    read: list[Any] = []
    cluster.nodes[3].get(GetRequest(b"b", b"k"), read.append)
    cluster.world.run(200)
    assert [sibling.value for sibling in read[0].siblings] == [b"one", b"other"]
    assert isinstance(cluster.delete(3, b"k", read[0].context), PutResult)
    cluster.world.run(500)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[]] * 3


def test_two_simultaneous_puts_through_one_node_leave_one_value() -> None:
    """In their first round, both puts find the earlier value `old`, which their coordinator had missed."""
    cluster = with_a_missed_put(ahead_ms=50)
    answers: list[Any] = []
    for value in (b"first", b"second"):
        cluster.nodes[3].put(PutRequest(b"b", b"k", value), answers.append)
    cluster.world.run(1000)
    assert [type(answer) for answer in answers] == [PutResult] * 2
    assert cluster.values(1, b"k", r=3) in ([b"first"], [b"second"])
    assert isinstance(cluster.put(2, b"k", b"third"), PutResult)
    cluster.world.run(300)
    assert cluster.values(1, b"k", r=3) == [b"third"]


# --- A client reads the value of a put that has no reply yet, and changes it.


VALUES_AFTER_WRITE = {
    "APPEND b:{k} +": [b"v+"],
    "SETRANGE b:{k} 1 +": [b"v+"],
    "KV.PUT b:{k} new CTX @": [b"new"],
    "KV.DEL b:{k} CTX @": [],
}
READ_AND_REMOVE_COMMANDS = ["GETDEL b:{k}", "GETSET b:{k} new"]
SEEDS = 60


@pytest.mark.parametrize("write", VALUES_AFTER_WRITE)
def test_an_edit_survives_overtaking_the_put_that_it_read(write: str) -> None:
    cluster = SlowLinks("lww")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.held = {(setter, other): [], (editor, setter): []}
    cluster.begin(setter, "SET b:{k} v")
    context, values = cluster.read(editor)
    assert values == [b"v"] and not isinstance(cluster.call(editor, write.replace("@", context)), Exception)
    cluster.deliver(setter, other)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    assert [cluster.read(node)[1] for node in cluster.nodes] == [VALUES_AFTER_WRITE[write]] * 4


@pytest.mark.parametrize("line", PUT_COMMANDS)
@pytest.mark.parametrize("write", VALUES_AFTER_WRITE)
def test_an_edited_put_does_not_reappear_in_its_second_round(write: str, line: str) -> None:
    cluster = SlowLinks("siblings")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.held = {link: [] for node in (editor, other) for link in ((setter, node), (node, setter))}
    put = cluster.begin(setter, line)
    assert cluster.call(other, "SET b:{k} u") == b"OK"
    cluster.deliver(setter, editor)
    cluster.deliver(setter, other)
    context, values = cluster.read(editor)
    assert values == [b"v", b"u"] and not isinstance(cluster.call(editor, write.replace("@", context)), Exception)
    cluster.deliver(other, setter)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    expected = [value.replace(b"v", b"u") for value in VALUES_AFTER_WRITE[write]]
    assert not isinstance(put.replies()[0], Exception)
    assert [cluster.read(node)[1] for node in cluster.nodes] == [expected] * 4


def test_a_delayed_put_with_an_operation_id_does_not_overwrite_a_later_append() -> None:
    cluster = SlowLinks("lww")
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.held = {(setter, other): [], (editor, setter): []}
    put = cluster.begin(setter, "KV.PUT b:{k} v OP 7")
    assert cluster.call(editor, "APPEND b:{k} +") == 2
    cluster.deliver(setter, other)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    assert "UNKNOWN" in str(put.replies()[0]) and cluster.read(setter)[1] == [b"v+"]


def race_with_append(cluster: SlowLinks) -> int:
    """Let the second round of the put with id 7 race with an APPEND. Returns the put's coordinator."""
    (editor, other, setter), _ = cluster.preference_list(b"{k}")
    cluster.held = {link: [] for node in (editor, other) for link in ((setter, node), (node, setter))}
    cluster.begin(setter, "KV.PUT b:{k} v OP 7")
    cluster.call(other, "SET b:{k} u")
    cluster.deliver(setter, editor)
    cluster.deliver(setter, other)
    assert cluster.call(editor, "APPEND b:{k} +") == 2
    cluster.deliver(other, setter)
    cluster.deliver(editor, setter)
    cluster.world.run(3_000)
    return setter


def stored_siblings(cluster: SlowLinks, node: int) -> list[Sibling]:
    return record_at(cluster, node, b"{k}").siblings


def test_a_retried_put_does_not_undo_a_racing_append() -> None:
    cluster = SlowLinks("siblings")
    setter = race_with_append(cluster)
    cluster.call(setter, "KV.PUT b:{k} v OP 7")
    assert cluster.read(setter)[1] == [b"u+"]


class Race:
    """Races a put of `v`, a put of `uu` and a read-modify-write, and delivers their messages in a random order."""

    def __init__(self, cluster: SlowLinks, seed: int) -> None:
        self.cluster, self.rng, self.key = cluster, random.Random(seed), f"b:{{k}}{seed}"
        self.editor_node, self.rival_node, self.setter_node = replicas = cluster.preference_list(b"{k}")[0]
        self.speed_by_link = {link: self.rng.choice((1, 5, 25)) for link in permutations(replicas, 2)}

    def begin(self, node: int, line: str) -> Session:
        session = self.cluster.begin(node, line.replace("b:{k}", self.key))
        for _ in range(self.rng.randrange(3)):
            self.step()
        return session

    def step(self) -> None:
        if links := [link for link, messages in self.cluster.held.items() if messages]:
            self.deliver_next_message(self.rng.choices(links, [self.speed_by_link[one] for one in links])[0])
        else:
            self.cluster.world.run(2)

    def deliver_next_message(self, link: tuple[int, int]) -> None:
        RedisCluster.transmit(self.cluster, *link, self.cluster.held[link].pop(0))
        self.cluster.world.run(2)

    def reply(self, session: Session) -> Any:
        while not (replies := session.replies()):
            self.step()
        return replies[0]

    def run(self, put: str, write: str, rival: str = "SET b:{k} uu") -> bool:
        """True if `write` has replaced `v` after reading it."""
        cluster = self.cluster
        cluster.held = {link: [] for link in self.speed_by_link}
        sessions = [self.begin(self.setter_node, put), self.begin(self.rival_node, rival)]
        for _ in range(len(cluster.held[self.setter_node, self.editor_node])):
            self.deliver_next_message((self.setter_node, self.editor_node))
        context, rows = self.reply(self.begin(self.editor_node, "KV.GET b:{k} R 1")) or (b"", [])
        reply = self.reply(self.begin(self.editor_node, write.replace("@", context.decode()))) if rows else None
        for session in sessions:
            self.reply(session)
        for link in self.speed_by_link:
            cluster.deliver(*link)
        if reply is None or isinstance(reply, Exception):
            return False
        if "CTX" in write:
            return b"v" in [row[0] for row in rows]
        return reply in (2, b"v") or cluster.call(self.editor_node, f"GET {self.key}-moved") == b"v"

    def values(self) -> list[bytes]:
        return [row[0] for row in (self.cluster.call(self.setter_node, f"KV.GET {self.key} R 3") or (b"", []))[1]]


@pytest.mark.slow
@each_always_writable_kind
@pytest.mark.parametrize(
    "write", ["APPEND b:{k} +", "KV.PUT b:{k} new CTX @", "KV.DEL b:{k} CTX @", *READ_AND_REMOVE_COMMANDS]
)
def test_a_replaced_put_with_an_operation_id_never_returns_in_any_message_order(conflicts: str, write: str) -> None:
    cluster = SlowLinks(conflicts)
    races = [Race(cluster, seed) for seed in range(SEEDS)]
    read = [race for race in races if race.run("KV.PUT b:{k} v OP 7", write)]
    assert read and [race.key for race in read if b"v" in race.values()] == []


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("mark", ["", " MARKED"])
@pytest.mark.parametrize(
    "write", ["APPEND b:{k} +", "KV.PUT b:{k} new CTX @", "KV.DEL b:{k} CTX @", *READ_AND_REMOVE_COMMANDS]
)
def test_retrying_a_put_that_was_overwritten_never_brings_its_value_back(conflicts: str, mark: str, write: str) -> None:
    cluster = SlowLinks(conflicts)
    races = [Race(cluster, seed) for seed in range(SEEDS)]
    read = [race for race in races if race.run(PUT_COMMANDS[1], write, PUT_COMMANDS[1] + mark)]
    assert read and [race.key for race in read if b"v" in race.values()] == []


@each_always_writable_kind
@pytest.mark.parametrize(
    ("first", "write", "value"),
    [
        ("KV.PUT b:{k} v OP 7", "APPEND b:{k} +", b"v+"),
        ("KV.PUT b:{k} v OP 7", "KV.PUT b:{k} new CTX @", b"new"),
        ("KV.DEL b:{k} OP 7", "APPEND b:{k} +", b"+"),
        ("KV.DEL b:{k} OP 7", "GETSET b:{k} new", b"new"),
        ("KV.DEL b:{k} OP 7", "INCR b:{k}", b"1"),
        ("KV.PUT b:{k} 100 OP 7", "INCR b:{k}", b"101"),
    ],
)
def test_a_retry_across_a_partition_does_not_undo_a_later_write(
    conflicts: str, first: str, write: str, value: bytes
) -> None:
    cluster = SlowLinks(conflicts)
    cluster.call(cluster.first, "SET b:{k} old")
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.second, first)
    context, _ = cluster.read(cluster.second)
    assert not isinstance(cluster.call(cluster.second, write.replace("@", context)), Exception)
    retry = cluster.begin(cluster.first, f"{first} MARKED")
    cluster.world.run(1_000)
    assert not isinstance(retry.replies()[0], Exception)
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.read(cluster.second)[1] == [value]


@each_always_writable_kind
def test_a_context_covers_a_put_that_is_later_retried_at_another_node(conflicts: str) -> None:
    cluster = SlowLinks(conflicts)
    editor, other, setter = cluster.preference_list(b"{k}")[0]
    cluster.held = {link: [] for link in permutations(cluster.nodes, 2)}
    cluster.begin(setter, "KV.PUT b:{k} v OP 7")
    context = cluster.call(setter, "KV.GET b:{k} R 1")[0].decode()
    cluster.call(editor, f"KV.PUT b:{{k}} new CTX {context} W 1")
    cluster.call(other, "KV.PUT b:{k} v OP 7 W 1")
    for link in list(cluster.held):
        cluster.deliver(*link)
    cluster.world.run(3_000)
    assert [cluster.read(node)[1] for node in cluster.nodes] == [[b"new"]] * 4


def cluster_with_held_links(conflicts: str) -> tuple[SlowLinks, list[int]]:
    """Return a cluster that holds back all messages between the key's replicas, and those replicas."""
    cluster = SlowLinks(conflicts)
    replicas = list(cluster.preference_list(b"{k}")[0])
    cluster.held = {link: [] for link in permutations(replicas, 2)}
    return cluster, replicas


def deliver_held(cluster: SlowLinks, *links: tuple[int, int]) -> None:
    """Deliver the messages that are held on these links. Later messages are held again."""
    for link in links:
        cluster.deliver(*link)
        cluster.held[link] = []


def final_values(cluster: SlowLinks) -> list[bytes]:
    for link in list(cluster.held):
        cluster.deliver(*link)
    cluster.world.run(3_000)
    values, *others = [cluster.read(node)[1] for node in cluster.nodes]
    assert others == [values] * 3
    return values


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("write", ["APPEND b:{k} new", "GETSET b:{k} new", "KV.PUT b:{k} new CTX @"])
def test_a_retried_delete_does_not_undo_a_later_write(conflicts: str, write: str) -> None:
    cluster, (editor, other, deleter) = cluster_with_held_links(conflicts)
    cluster.begin(deleter, "KV.DEL b:{k} OP 7")
    cluster.begin(other, "KV.DEL b:{k} OP 7")
    deliver_held(cluster, (deleter, editor))
    context = cluster.call(deleter, "KV.GET b:{k} R 1")[0].decode()
    written = cluster.begin(editor, write.replace("@", context))
    deliver_held(cluster, *[(editor, deleter), (deleter, editor)] * 3)
    assert not isinstance(written.replies()[0], Exception)
    cluster.held[editor, other].clear()
    deliver_held(cluster, (other, editor), (editor, other))
    assert final_values(cluster) == [b"new"]


@each_always_writable_kind
def test_the_slow_first_attempt_of_a_put_keeps_an_increment_made_after_the_retry(conflicts: str) -> None:
    cluster, (editor, other, setter) = cluster_with_held_links(conflicts)
    first = cluster.begin(setter, "KV.PUT b:{k} 100 OP 7")
    retry = cluster.begin(other, "KV.PUT b:{k} 100 OP 7 MARKED")
    deliver_held(cluster, *[(other, editor), (editor, other)] * 3)
    increment = cluster.begin(editor, "INCR b:{k}")
    deliver_held(cluster, *[(editor, other), (other, editor)] * 6)
    assert not isinstance(retry.replies()[0], Exception) and increment.replies() == [101]
    cluster.held[editor, setter].clear()
    deliver_held(cluster, (setter, editor), (editor, setter))
    assert final_values(cluster) == [b"101"]
    assert "UNKNOWN" in str(first.replies()[0])


@pytest.mark.parametrize("order", [1, -1])
def test_an_increment_survives_racing_with_both_attempts_of_a_put(order: int) -> None:
    cluster, (editor, *others) = cluster_with_held_links("siblings")
    first, second = others[::order]
    retry = cluster.begin(second, "KV.PUT b:{k} 100 OP 7 MARKED")
    deliver_held(cluster, (second, editor), (second, first))  # The retry finds no earlier attempt.
    cluster.begin(first, "KV.PUT b:{k} 100 OP 7")
    cluster.held[first, second].pop()
    deliver_held(cluster, (editor, second), (first, second), (first, editor), (second, editor))
    increment = cluster.begin(editor, "INCR b:{k}")
    deliver_held(cluster, *[(editor, first), (first, editor)] * 4, (editor, second))
    assert final_values(cluster) == [b"101"]
    assert increment.replies() == [101] and not isinstance(retry.replies()[0], Exception)


def test_the_first_attempt_of_a_retried_put_does_not_remove_a_later_write() -> None:
    cluster, (editor, other, setter) = cluster_with_held_links("siblings")
    cluster.begin(setter, "KV.PUT b:{k} v OP 7")
    context = cluster.call(setter, "KV.GET b:{k} R 1")[0].decode()
    cluster.begin(editor, f"KV.PUT b:{{k}} new CTX {context}")
    cluster.begin(other, "SET b:{k} u")
    cluster.held[editor, other].clear()
    deliver_held(cluster, (other, editor))
    cluster.begin(other, "KV.PUT b:{k} v OP 7 W 1")
    deliver_held(cluster, (editor, other))
    assert final_values(cluster) == [b"u"]


def test_a_retried_edit_wins_over_the_put_that_it_replaced_in_every_merge_order() -> None:
    ended = (hash_of_operation(7),)
    edit, its_retry = [Sibling(actor, 1, time, b"new", operation=8, ended=ended) for actor, time in ((2, 5), (1, 6))]
    records = [Record({one.actor: 1}, [one]) for one in (edit, its_retry, Sibling(3, 1, 7, b"v", operation=7))]

    def merge(left: Record, right: Record) -> Record:
        return resolve_last_write_wins(sync(left, right))

    replicas = [reduce(merge, order) for order in permutations(records)]
    assert [one.value for one in live_siblings(reduce(merge, replicas), 0)] == [b"new"]


def test_a_full_list_of_replaced_operation_ids_drops_the_oldest() -> None:
    cluster = SlowLinks("siblings")
    context, names = cluster.call(cluster.first, "KV.PUT b:{k} v OP first").decode(), []
    for number in range(2 * ENDED_MAX):
        names.append(hash_of_operation(stored_siblings(cluster, cluster.first)[0].operation))
        context = cluster.call(cluster.first, f"KV.PUT b:{{k}} v CTX {context} OP {number + 1}").decode()
    assert list(stored_siblings(cluster, cluster.first)[0].ended) == names[-ENDED_MAX:]


def test_the_list_of_replaced_operation_ids_reserves_room_for_values_that_were_read() -> None:
    retries, read = tuple(range(1, ENDED_MAX + 1)), tuple(map(hash_of_operation, range(100, 140)))
    assert latest_of(retries + read) == retries + read[-READ_OPERATIONS_MIN:]
    assert latest_of(read) == read[-ENDED_MAX:]


def test_the_second_round_of_a_put_keeps_a_later_increment() -> None:
    cluster, (editor, other, setter) = cluster_with_held_links("siblings")
    cluster.shorten_retry_interval(editor)
    cluster.begin(other, "SET b:{k} 7")
    put = cluster.begin(setter, "SET b:{k} 100")
    deliver_held(cluster, (other, editor), (setter, editor))
    increment = cluster.begin(editor, "INCR b:{k}")
    deliver_held(cluster, *[(editor, other), (other, editor)] * 8)
    cluster.held[editor, setter].clear()
    cluster.held[other, setter].clear()
    deliver_held(cluster, (setter, other), (other, setter))
    assert increment.replies() == [101] and final_values(cluster)[-1] == b"101"
    assert "UNKNOWN" in str(put.replies()[0])


def test_a_put_stored_on_both_sides_of_a_partition_stays_replaced_after_healing() -> None:
    cluster = SlowLinks("siblings")
    cluster.part(cluster.first, cluster.fallback)
    for node in (cluster.first, cluster.second):
        cluster.call(node, "KV.PUT b:{k} v OP 7")
    for ports in cluster.ports.values():
        ports.skew_ms += 3_600_000
    cluster.call(cluster.second, f"KV.PUT b:{{k}} new CTX {cluster.read(cluster.second)[0]}")
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.read(cluster.first)[1] == [b"new"]


# --- The second round of a write to a collection keeps later assignments.


def apply_element_write(record: Record, actor: int, time: int, *changes: Change) -> tuple[ElementWrite, list, Record]:
    write = ElementWrite(record, actor, time, 0)
    replies = apply_requests(write, [changes])
    return write, replies, write.result()


def test_the_second_round_of_a_collection_write_rewrites_only_the_surviving_members() -> None:
    *_, base = apply_element_write(Record({}, []), 1, 1, Change(ASSIGN, b"hc", b"0"))
    *_, missed = apply_element_write(base, 3, 2, Change(ASSIGN, b"hb", b"missed"))
    changes = (Change(ASSIGN, b"ha", b"first"), Change(ASSIGN, b"hb", b"first"))
    write, replies, sent = apply_element_write(base, 1, 3, *changes)
    *_, later = apply_element_write(sent, 2, 4, Change(ASSIGN, b"ha", b"later"))
    second = ElementWrite(sync(later, missed), 1, 5, 0)
    UncorrectedWrite(write, base, sent, replies).complete(second, [changes], [later, missed], WriteRules())
    assert [element.value for element in value_elements(second.result().elements)] == [b"later", b"first", b"0"]
