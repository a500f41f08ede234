"""A put that races with a write to a counter or collection comes wholly before or after it."""

from collections import Counter

import pytest
from msgspec.structs import replace

from quorate.base.admission.limit import PEER, Limit
from quorate.base.failure import Failure
from quorate.base.limits import ENDED_MAX
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.requests import PutResult
from quorate.values.crdt.messages import ReadAfterPuts
from quorate.values.elements.changes import ADD, REMOVE, Change
from quorate.values.elements.elements import HASH
from quorate.values.requests import ChangeElements, PutRequest
from tests.support.clusters.redis_cluster import on_numbered_key, tagged_cluster
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.scenarios.commands import add_members_command, agreed_reply, each_always_writable_kind
from tests.support.scenarios.links import SlowLinks
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.races import RandomRaces
from tests.support.scenarios.steps import third_replica_of

pytestmark = pytest.mark.cheap_cases

# --- The replies and the final value fit one serial order.


def begin_command(cluster: SlowLinks, node: int, line: str, wait_ms: float = 5) -> ClusterClient:
    client = ClusterClient(cluster, server_of(cluster, node))
    client.send(on_numbered_key(0, line))
    cluster.world.run(wait_ms)
    return client


@pytest.mark.slow
@each_always_writable_kind
@pytest.mark.parametrize("seed", range(1, 5))
def test_random_races_of_puts_and_increments_are_serializable(conflicts: str, seed: int) -> None:
    races, verdicts = RandomRaces(conflicts, seed), Counter[str]()
    for _ in range(250):
        verdict, calls, final = races.random_race()
        assert verdict != "wrong", (calls, final)
        verdicts[verdict] += 1
    assert verdicts["unknown"] <= 4


@each_always_writable_kind
@pytest.mark.parametrize(("put", "left"), [("KV.PUT @ 100 OP 7", b"100"), ("KV.DEL @ OP 7", None)])
@pytest.mark.parametrize(
    ("before", "write", "reply"),
    [
        ("INCRBY @ 8", "INCR @", 9),
        ("ZINCRBY @ 8 n", "ZINCRBY @ 1 n", 9),
        ("SADD @ a", "SADD @ a", 0),
        pytest.param(f"{add_members_command('HSET', 'f', 200)}; HINCRBY @ n 8", "HINCRBY @ n 1", 9, id="large"),
    ],
)
def test_a_put_and_an_increment_that_each_see_the_other_are_serialized(
    conflicts: str, put: str, left: bytes | None, before: str, write: str, reply: int
) -> None:
    cluster = SlowLinks(conflicts)
    first, third = cluster.first, third_replica_of(cluster)
    cluster.call(first, on_numbered_key(0, f"{before}; wait 20"))
    cluster.held = {(third, first): []}
    putter, writer = begin_command(cluster, third, put), begin_command(cluster, first, write)
    cluster.release(third, first)
    assert int(writer.reply()) == reply and not isinstance(putter.reply(), Exception)
    assert agreed_reply(cluster, "GET @") == left


@each_always_writable_kind
def test_an_increment_builds_on_a_put_that_completes_while_it_runs(conflicts: str) -> None:
    cluster = SlowLinks(conflicts)
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    writer = begin_command(cluster, first, "INCR @", 1.5)
    cluster.held = {(first, second): [], (first, third): [], (third, first): []}
    assert not isinstance(begin_command(cluster, third, "SET @ 100").reply(), Exception)
    for link in list(cluster.held):
        cluster.release(*link)
    assert (writer.reply(), agreed_reply(cluster, "GET @")) == (101, b"101")


@each_always_writable_kind
@pytest.mark.parametrize("puts", [1, 20])
def test_an_increment_builds_on_a_put_that_is_between_its_rounds(conflicts: str, puts: int) -> None:
    cluster = SlowLinks(conflicts)
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): [], (second, third): []}
    cluster.call(first, on_numbered_key(0, "INCRBY @ 5; wait 3"))
    for number in reversed(range(puts)):
        cluster.nodes[third].put(PutRequest(b"b", b"{k}%d" % number, b"100"), lambda result: None)
    cluster.world.run(3)
    assert puts == 1 or cluster.count_sent(PeerWriteBatch)
    del cluster.held[first, third]
    writer = begin_command(cluster, first, "INCR @")
    cluster.release(second, third)
    assert (writer.reply(), agreed_reply(cluster, "GET @")) == (101, b"101")


@each_always_writable_kind
@pytest.mark.parametrize("is_silent", [False, True])
def test_an_increment_builds_on_a_put_that_its_coordinator_has_missed(conflicts: str, is_silent: bool) -> None:
    cluster = SlowLinks(conflicts)
    first, third = cluster.first, third_replica_of(cluster)
    cluster.call(first, on_numbered_key(0, "INCRBY @ 8; wait 3"))
    cluster.held = {(third, first): [], (cluster.fallback, first): []}
    assert not isinstance(begin_command(cluster, third, "KV.PUT @ 100 OP 7").reply(), Exception)
    if not is_silent:
        del cluster.held[third, first]
    assert begin_command(cluster, first, "INCR @").reply() == 101


@each_always_writable_kind
def test_puts_and_increments_that_do_not_race_do_not_wait(conflicts: str) -> None:
    cluster = SlowLinks(conflicts)
    for number, node in enumerate(cluster.nodes, 1):
        for put in ("SET @ 1", f"KV.PUT @ 1 OP {number}", "DEL @"):
            cluster.call(node, on_numbered_key(0, f"{put}; INCR @; INCR @; wait 3"))
    assert not cluster.count_sent(ReadAfterPuts)


# --- A write that a put has reset replies as if it had come first.


def reply_to_reset_write(conflicts: str, before: str, write: str, values: list[bytes]):
    """Return the reply to `write` when puts of `values` replace it, and overtake it on the way to the second
    replica."""
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): []}
    cluster.call(first, on_numbered_key(0, before))
    cluster.held |= {(first, second): [], (third, second): [], (second, third): []}
    client = ClusterClient(cluster, server_of(cluster, first))
    client.send(on_numbered_key(0, write))
    cluster.world.run(1)
    for value in values:
        cluster.nodes[third].put(PutRequest(b"b", b"{k}0", value), answers.append)
        cluster.world.run(3)
        if (first, third) in cluster.held:
            cluster.held[first, third] = [one for one in cluster.held[first, third] if isinstance(one, Conflict)]
            cluster.release(first, third)
        cluster.world.run(5)
    cluster.release(third, second)
    cluster.world.run(3)
    cluster.release(first, second)
    cluster.release(second, third)
    reply = client.reply()
    cluster.world.run(5_000)
    assert [type(answer) for answer in answers] == [PutResult] * len(values)
    assert agreed_reply(cluster, "GET @") == values[-1]
    return reply


@each_always_writable_kind
@pytest.mark.parametrize(
    ("before", "write", "value", "reply"),
    [
        ("INCRBY @ 8", "INCR @", b"100", 9),
        ("INCRBY @ 8", "INCR @", b"text", 9),
        ("HINCRBY @ n 8", "HINCRBY @ n 1", b"100", 9),
        ("HSET @ f 1", "HSET @ f 2", b"100", 0),
    ],
)
def test_an_overwritten_write_replies_as_if_it_ran_before_the_concurrent_put(
    conflicts: str, before: str, write: str, value: bytes, reply: int
) -> None:
    assert reply_to_reset_write(conflicts, before, write, [value]) == reply


@each_always_writable_kind
def test_a_write_replaced_by_two_concurrent_puts_has_an_unknown_outcome(conflicts: str) -> None:
    reply = reply_to_reset_write(conflicts, "INCRBY @ 8", "INCR @", [b"100", b"200"])
    assert str(reply).startswith("UNKNOWN")


@pytest.mark.parametrize("fields", [3, 200])
@pytest.mark.parametrize(
    ("missed", "write"), [(Change(ADD, HASH + b"n", 5), "HINCRBY @ n 1"), (Change(REMOVE, HASH + b"n"), "HSET @ n 1")]
)
def test_a_hash_write_that_races_with_a_field_removal_can_have_an_unknown_outcome(
    fields: int, missed: Change, write: str
) -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)

    def at_third(change: Change) -> None:
        """Simulate a failure to forward to the first replica."""
        coordinator, request = cluster.nodes[third].router, ChangeElements(b"b", b"{k}0", (change,))
        bucket = coordinator.view.bucket(b"b")
        coordinator._merging_path.coordinate_put(
            Put(bucket, request, answers.append, Limit(coordinator.ports.clock, PEER, 1_000))
        )

    cluster.call(first, on_numbered_key(0, f"{add_members_command('HSET', 'f', fields)}; HINCRBY @ n 8; wait 5"))
    cluster.held = {(second, first): [], (third, first): []}
    at_third(missed)
    cluster.run_until(lambda: answers, "the missed write is acknowledged", step_ms=1)
    cluster.held = {(second, first): [], (third, first): [], (first, second): []}
    client = ClusterClient(cluster, server_of(cluster, first))
    client.send(on_numbered_key(0, write))
    cluster.world.run(3)
    at_third(Change(REMOVE, HASH + b"n"))
    cluster.world.run(12)
    cluster.release(first, second)
    cluster.release(second, first)
    assert str(client.reply()).startswith("UNKNOWN")


# --- A put that reaches a replica through repair first still replaces older increments, and keeps later ones.


FORGETS = [False, pytest.param(True, marks=pytest.mark.sources)]
"""Whether the replica forgets its recent arrivals. The test calls `__init__` again, which compiled classes ignore."""


def overtaken_put(conflicts: str, missed: str, meanwhile: str, delete=False, skew_ms=0, forgets=False):
    """Run a put whose coordinator has missed the write `missed`. The second replica receives the put's value from the
    first replica before it receives the put itself."""
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): [], (second, third): [], (third, second): []}
    cluster.ports[first].skew_ms = skew_ms
    cluster.shorten_retry_interval(first)
    cluster.call(first, on_numbered_key(0, f"{missed}; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"" if delete else b"100", delete=delete), answers.append)
    cluster.world.run(3)
    cluster.call(first, on_numbered_key(0, f"{meanwhile}; wait 3"))
    if forgets:
        node = cluster.nodes[second]
        node.storage.arrivals.__init__(node.bootstrap.may_lack_writes)
    cluster.held[second, third].clear()
    cluster.release(second, third)
    cluster.release(third, second)
    cluster.world.run(20)
    cluster.held = {}
    cluster.world.run(5_000)
    return cluster, answers[0]


@each_always_writable_kind
@pytest.mark.parametrize(
    "missed", ["INCRBY @ 5", "SADD @ a", add_members_command("SADD", "m", 200)], ids=["sum", "set", "large"]
)
@pytest.mark.parametrize("delete", [False, True])
def test_an_overtaken_put_still_replaces_the_writes_acknowledged_before_it(
    conflicts: str, missed: str, delete: bool
) -> None:
    cluster, answer = overtaken_put(conflicts, missed, "KV.GET @", delete)
    assert isinstance(answer, PutResult)
    assert agreed_reply(cluster, "GET @") == (None if delete else b"100")


@pytest.mark.sources
def test_the_tests_catch_an_overtaken_put_that_leaves_older_elements() -> None:
    with caught("an-overtaken-put-leaves-older-cells"):
        test_an_overtaken_put_still_replaces_the_writes_acknowledged_before_it("siblings", "INCRBY @ 5", False)


@each_always_writable_kind
@pytest.mark.parametrize(
    "missed", ["INCRBY @ 5", "SADD @ a", add_members_command("SADD", "m", 200)], ids=["sum", "set", "large"]
)
@pytest.mark.parametrize("forgets", FORGETS)
def test_a_delete_has_an_unknown_outcome_if_it_missed_a_write_from_a_fast_clock(
    conflicts: str, missed: str, forgets: bool
) -> None:
    _, answer = overtaken_put(conflicts, missed, "KV.GET @", delete=True, skew_ms=5_000, forgets=forgets)
    assert isinstance(answer, Failure) and answer.kind == "unknown"


@each_always_writable_kind
def test_a_put_that_lands_between_two_increments_has_an_unknown_outcome(conflicts: str) -> None:
    cluster, answer = overtaken_put(conflicts, "INCRBY @ 5", "KV.GET @; INCR @")
    assert isinstance(answer, Failure) and answer.kind == "unknown"
    assert agreed_reply(cluster, "GET @") == b"106"


@each_always_writable_kind
def test_an_increment_survives_if_it_builds_on_a_put_that_is_still_in_flight(conflicts: str) -> None:
    cluster, answer = overtaken_put(conflicts, "SET @ 5", "INCR @")
    assert isinstance(answer, PutResult) or answer.kind == "unknown"
    assert agreed_reply(cluster, "GET @") == b"101"


@each_always_writable_kind
@pytest.mark.parametrize("forgets", FORGETS)
@pytest.mark.parametrize("delete", [False, True])
def test_an_increment_that_overtakes_a_put_or_delete_is_kept(conflicts: str, forgets: bool, delete: bool) -> None:
    cluster, answer = overtaken_put(conflicts, "GET @", "INCR @", delete, forgets=forgets)
    assert answer.kind == "unknown" if forgets else isinstance(answer, PutResult)
    assert agreed_reply(cluster, "GET @") == (b"1" if delete else b"101")


@each_always_writable_kind
def test_a_put_overtaken_by_a_two_round_increment_has_an_unknown_outcome(conflicts: str) -> None:
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): [], (second, third): [], (third, first): []}
    cluster.ports[first].skew_ms = 5_000
    cluster.shorten_retry_interval(first)
    cluster.call(first, on_numbered_key(0, "INCRBY @ 5; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100"), answers.append)
    cluster.world.run(3)
    cluster.call(first, on_numbered_key(0, "INCR @; wait 3"))
    assert cluster.counter("cell_writes_in_two_rounds") == 1
    cluster.held[first, third].clear()
    cluster.release(first, third)
    cluster.release(third, first)
    cluster.world.run(20)
    cluster.held = {}
    cluster.world.run(5_000)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"
    assert agreed_reply(cluster, "GET @") == b"106"


@each_always_writable_kind
def test_a_put_overtaken_by_a_hinted_increment_has_an_unknown_outcome(conflicts: str) -> None:
    cluster, answers = SlowLinks(conflicts), []
    first, third, fallback = cluster.first, third_replica_of(cluster), cluster.fallback
    cluster.kill(cluster.second)
    cluster.world.run(3_000)
    cluster.call(first, on_numbered_key(0, "INCRBY @ 0; wait 3"))  # The next increment needs no read.
    cluster.held = {(first, third): [], (third, fallback): [], (fallback, third): []}
    cluster.ports[first].skew_ms = 5_000
    assert cluster.call(first, on_numbered_key(0, "INCRBY @ 5")) == 5
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100", operation=7), answers.append)
    cluster.world.run(3)
    cluster.call(first, on_numbered_key(0, "INCR @; wait 3"))
    cluster.held[fallback, third].clear()
    cluster.release(fallback, third)
    cluster.release(third, fallback)
    cluster.world.run(20)
    cluster.held = {}
    cluster.come_back(cluster.second)
    cluster.world.run(5_000)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"
    assert agreed_reply(cluster, "GET @") == b"106"


@each_always_writable_kind
def test_an_increment_survives_overtaking_the_delete_of_a_string(conflicts: str) -> None:
    cluster, _ = overtaken_put(conflicts, "SET @ 5; DEL @", "KV.GET @; INCR @", delete=True)
    assert agreed_reply(cluster, "GET @") == b"1"


def test_an_increment_survives_when_an_earlier_put_reaches_a_fallback_late() -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, third, fallback = cluster.first, third_replica_of(cluster), cluster.fallback
    cluster.kill(cluster.second)
    cluster.world.run(3_000)
    cluster.held = {(third, fallback): [], (first, third): []}
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100"), answers.append)
    cluster.world.run(3)
    assert cluster.call(first, on_numbered_key(0, "INCR @")) == 101
    cluster.release(third, fallback)
    cluster.world.run(5)
    cluster.release(first, third)
    cluster.come_back(cluster.second)
    cluster.world.run(5_000)
    assert agreed_reply(cluster, "GET @") == b"101"


@each_always_writable_kind
@pytest.mark.parametrize("missed", ["INCRBY @ 5", "SADD @ a"])
def test_a_put_that_is_deleted_between_its_rounds_has_an_unknown_outcome(conflicts: str, missed: str) -> None:
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {link: [] for other in (first, second) for link in ((other, third), (third, other))}
    cluster.call(first, on_numbered_key(0, f"{missed}; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100"), answers.append)
    context = cluster.call(third, on_numbered_key(0, "wait 3; KV.GET @ R 1"))[0].decode()
    cluster.call(first, on_numbered_key(0, f"KV.DEL @ CTX {context}; wait 3"))
    for other in (first, second):
        del cluster.held[other, third]
        cluster.release(third, other)
    cluster.world.run(5_000)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"


@pytest.mark.parametrize(("write", "left"), [("KV.DEL @ CTX {}", b"1"), ("SET @ 5", b"6")])
def test_a_put_that_was_replaced_in_flight_does_not_return(write: str, left: bytes) -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): [], (third, second): []}
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100"), answers.append)
    context = cluster.call(first, on_numbered_key(0, "wait 3; KV.GET @ R 1"))[0].decode()
    cluster.call(first, on_numbered_key(0, f"{write.format(context)}; INCR @; wait 3"))
    cluster.release(third, second)
    cluster.world.run(10)
    cluster.release(first, third)
    cluster.world.run(5_000)
    assert agreed_reply(cluster, "GET @") == left


@pytest.mark.every_case
@pytest.mark.parametrize("operation", [0, 7])
def test_a_put_reported_as_already_replaced_has_an_unknown_outcome(operation: int) -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    cluster.held = {(first, third): [], (second, third): []}
    cluster.call(first, on_numbered_key(0, "INCR @; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100", w=3, operation=operation), answers.append)
    cluster.world.run(3)
    for replica, ended in ((first, (operation,)), (second, tuple(range(100, 100 + ENDED_MAX)))):
        [report] = [one for one in cluster.held.pop((replica, third)) if isinstance(one, Conflict)]
        cluster.transmit(replica, third, replace(report, others=replace(report.others, ended=ended)))
    cluster.world.run(20)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"


# --- A coordinator that has missed a put computes its reply from what is stored.


MANY = " ".join(f"m{number}" for number in range(300))
# Each case: a write that the put removes and that the test then repeats, a write that the put hides, the reply to the
# repeated write, a read, and the read's reply.
HIDDEN_WRITES = {
    "sketch": ("PFADD @ a", "PFADD @ b", 1, "PFCOUNT @", 2),
    "set": ("SADD @ a", "SADD @ b", 1, "SCARD @", 2),
    "paged set": ("SADD @ a", f"SADD @ {MANY}; wait 500; SADD @ m0", 1, "SCARD @", 301),
    "hash": ("HSET @ a 1", "HSET @ b 1", 1, "HLEN @", 2),
    "field": ("HINCRBY @ a 5", "HINCRBY @ a 2", 7, "HGET @ a", b"7"),
    "sorted set": ("ZADD @ 1 a", "ZADD @ 1 b", 1, "ZCARD @", 2),
    "score": ("ZINCRBY @ 5 a", "ZADD @ 1 b", b"5", "ZSCORE @ a", b"5"),
}


@pytest.mark.extended
@each_always_writable_kind
def test_an_outdated_coordinator_replies_correctly_to_a_collection_write(
    conflicts: str,
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for key, (write, hidden, reply, read, value) in enumerate(HIDDEN_WRITES.values()):
        context = cluster.call(cluster.first, on_numbered_key(key, f"{write}; KV.GET @"))[0].decode()
        cluster.on_both_sides("PING", "PING")  # After a partition, even a PFADD that changes nothing is stored.
        cluster.call(cluster.first, on_numbered_key(key, f"{hidden}; wait 10"))
        cluster.muted.add(cluster.first)
        assert isinstance(cluster.call(cluster.second, on_numbered_key(key, f"KV.PUT @ text CTX {context}")), bytes)
        cluster.muted.clear()
        assert [cluster.call(cluster.first, on_numbered_key(key, line)) for line in (write, read)] == [reply, value]
