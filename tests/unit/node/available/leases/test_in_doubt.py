"""A pop or GETDEL in an always-writable bucket that gets no answer still hands its data to exactly one client."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from quorate.base.limits import TAKE_IN_DOUBT_MS_MAX
from quorate.base.ports import Space
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.messages import ForwardReply, HintedWrite, ReadReply, Write
from quorate.dynamo.versions.record import decode_record
from quorate.node.available.leases.messages import LeaseReply, TakePrepareReply, TakeRecordsWrite
from quorate.node.common.regions.messages import FarWrite
from quorate.replica import take_record_store
from quorate.values.crdt.messages import PartialWrite
from quorate.values.crdt.takes import TAKE_RECORDS_KEPT_MS
from quorate.values.elements.changes import REMOVE_SEEN
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.flat_writes import ForwardPut
from quorate.values.write_encoding import unflatten
from quorate_testing.sim.mutants.registry import planted
from tests.support.clusters.redis_cluster import (
    AP,
    EU,
    US,
    RedisCluster,
    Regions,
    cut_between_coordinators,
    drop,
    flatten,
    hold_back,
    on_key,
    reply_of,
    send,
    tagged_cluster,
)
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.pop_faults import (
    TAKES,
    change_after_each_prepare,
    faults_of,
    popped_values_in_error,
    start_pop_in_doubt,
    work_through_faults,
)

pytestmark = pytest.mark.cheap_cases


@pytest.mark.slow
@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
@pytest.mark.parametrize("origin", ["first", "fallback"])
def test_a_pop_learns_its_outcome_regardless_of_when_a_fault_begins(
    creation: str, take: str, wanted: list[bytes], origin: str
):
    cluster = tagged_cluster()
    node = getattr(cluster, origin)
    for name, (begin, end) in faults_of(cluster, node).items():
        for delay_ms in range(24):
            cluster.call(node, on_key(f"DEL @; {creation}; wait 10; PING"))
            client = send(cluster, node, on_key(take))
            cluster.world.run(delay_ms)
            if replies := client.replies():
                break
            begin()
            cluster.world.run(1_100)
            end()
            reply = reply_of(cluster, client)
            stays = cluster.call(node, on_key("wait 1500; EXISTS @"))
            is_refused = str(reply).startswith("UNAVAILABLE")
            assert stays == is_refused and (is_refused or flatten(reply) == wanted), (name, delay_ms, reply)
        assert replies, "the faults have met every step"
    assert cluster.counter("takes_in_doubt")


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("creation", "take", "meanwhile", "wanted"),
    [
        ("SADD @ job", "SPOP @", "PING", [b"job"]),
        ("SADD @ job", "SPOP @", "SPOP @", []),
        ("SADD @ job", "SPOP @", "SREM @ job", []),
        ("SADD @ job", "SPOP @", "SADD @ other; SREM @ other", [b"job"]),
        ("SADD @ job", "SPOP @", "DEL @; SADD @ job; SPOP @", [b"job"]),
        ("ZADD @ 1 a 2 b", "ZPOPMIN @", "ZPOPMAX @", [b"a", b"1"]),
        ("ZADD @ 1 a 2 b", "ZPOPMIN @", "ZPOPMIN @", [b"b", b"2"]),
        ("ZADD @ 1 a 2 b", "ZPOPMIN @ 2", "ZPOPMIN @", [b"b", b"2"]),
        ("ZINCRBY @ 1 a", "ZPOPMIN @", "ZINCRBY @ 2 a; ZPOPMIN @", []),
        ("SET @ job", "GETDEL @", "GETDEL @", []),
        ("SET @ job", "GETDEL @", "GETSET @ next", [b"next"]),
        ("SET @ job", "GETDEL @", "APPEND @ s", [b"jobs"]),
        ("SET @ job", "GETDEL @", "SET @ next; GETDEL @", [b"job"]),
        ("INCRBY @ 5", "GETDEL @", "INCR @", [b"5"]),
        ("SET @ 100; INCRBY @ 5", "GETDEL @", "INCR @; GETDEL @", []),
    ],
)
def test_a_pop_with_an_unknown_outcome_returns_only_data_that_no_other_client_has_popped(
    conflicts, creation, take, meanwhile, wanted
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_key(f"{creation}; wait 10; PING"))
    client = start_pop_in_doubt(cluster, take)
    assert not isinstance(cluster.call(cluster.second, on_key(meanwhile)), Exception)
    cluster.heal()
    assert flatten(reply_of(cluster, client)) == wanted


@pytest.mark.extended
def test_getdels_in_two_regions_return_each_increment_once() -> None:
    cluster = Regions()
    cluster.call(EU[0], on_key("SET @ 100; INCRBY @ 5; wait 500; PING"))
    transmit = cluster.transmit

    def keep_in_region(sender: int, target: int, message: Any) -> None:
        if not (sender in US and target not in US and isinstance(message, (FarWrite, Write))):
            transmit(sender, target, message)

    cluster.transmit = keep_in_region
    cluster.call(US[0], on_key("INCRBY @ 20"))
    client = send(cluster, US[0], on_key("GETDEL @"))
    cluster.world.run(190)
    cluster.part(*US)
    cluster.transmit = transmit
    assert cluster.call(EU[0], on_key("wait 3000; INCR @; GETDEL @")) == b"106"
    cluster.heal()
    assert reply_of(cluster, client) == b"20" and cluster.counter("takes_in_doubt")
    assert cluster.call(AP[0], on_key("wait 3000; GET @")) is None


@pytest.mark.extended
def test_two_concurrent_multi_member_pops_get_disjoint_members() -> None:
    cluster, members = tagged_cluster(), sorted(b"m%d" % number for number in range(3_000))
    cluster.call(cluster.first, on_key(f"SADD @ {b' '.join(members).decode()}; wait 100; PING"))
    cut_between_coordinators(cluster)
    let_go = hold_back(cluster, cluster.first, Write)
    late = send(cluster, cluster.first, on_key("SPOP @ 1400"))
    early = cluster.call(cluster.second, on_key("wait 300; SPOP @ 1400"))
    let_go()
    cluster.heal()
    share = reply_of(cluster, late)
    assert 0 < len(share) < len(early) == 1_400
    assert sorted(early + share + cluster.call(cluster.first, on_key("wait 1000; SMEMBERS @"))) == members


def test_getdel_keeps_a_value_written_after_its_read() -> None:
    cluster = tagged_cluster()
    notices = change_after_each_prepare(cluster, 100, lambda message: False)
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"%d" % (len(notices) - 1)
    assert cluster.call(cluster.first, on_key("GET @")) == b"%d" % len(notices)


@pytest.mark.parametrize(("meanwhile", "wanted"), [("PING", b"job"), ("SPOP @", None)])
def test_the_take_records_of_pops_survive_restarts(meanwhile: str, wanted: bytes | None) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SADD @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "SPOP @")
    cluster.call(cluster.second, on_key(meanwhile))
    others = sorted(set(cluster.nodes) - {cluster.first})
    for node in others:
        cluster.kill(node)
    cluster.come_back(*others)
    cluster.heal()
    assert reply_of(cluster, client) == wanted


@pytest.mark.sources
def test_the_tests_catch_a_pop_that_ignores_take_records() -> None:
    with caught("a-take-in-doubt-ignores-receipts"):
        test_the_take_records_of_pops_survive_restarts("SPOP @", None)


@pytest.mark.extended
def test_a_pop_in_doubt_does_not_duplicate_an_element_after_replicas_restart() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SADD @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "SPOP @")
    others = sorted(set(cluster.nodes) - {cluster.first})
    for node in others:
        cluster.kill(node)
    cluster.come_back(*others)
    assert cluster.call(cluster.second, on_key("wait 1000; SPOP @")) == b"job"
    cluster.heal()
    assert reply_of(cluster, client) is None


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("creation", "take", "state"), [("SADD @ a", "SPOP @", "SCARD @"), ("ZADD @ 1 a", "ZPOPMIN @", "ZCARD @")]
)
@pytest.mark.parametrize("is_taken", [False, True])
def test_an_element_popped_for_a_client_that_has_disconnected_is_put_back_with_its_ttl(
    creation, take, state, is_taken
) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key(f"{creation}; EXPIRE @ 1000; wait 10; PING"))
    client = start_pop_in_doubt(cluster, take)
    client.connection.connection_lost(None)
    cluster.call(cluster.second, on_key(take if is_taken else "PING"))
    cluster.heal()
    cluster.run_until(lambda: not client.server.pops_in_flight, "the pop ends")
    assert cluster.call(cluster.second, on_key(state)) == (not is_taken)
    assert is_taken or 900 < cluster.call(cluster.second, on_key("TTL @")) < 1_000


@pytest.mark.slow
def test_a_pop_without_a_majority_stops_waiting_and_returns_its_data_in_the_error() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    cluster.world.run(TAKE_IN_DOUBT_MS_MAX)
    assert popped_values_in_error(client.replies()[0]) == [b"job"]


@pytest.mark.sources
def test_a_pop_returns_no_duplicate_after_replicas_have_dropped_take_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(take_record_store, "TAKEN_RANGES_MAX", 4)
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    cluster.call(cluster.second, on_key("; ".join(["GETDEL @; SET @ next"] * 5)))
    cluster.heal()
    assert popped_values_in_error(reply_of(cluster, client)) == [b"job"]


@pytest.mark.slow
def test_take_records_are_written_only_for_a_while_after_a_pop_with_an_unknown_outcome() -> None:
    cluster = tagged_cluster()

    def leaves_take_records() -> bool:
        cluster.sent.clear()
        cluster.call(cluster.second, on_key("SADD @ a b; SPOP @; SREM @ a b; SET @ v; APPEND @ w; GETDEL @"))
        return any(isinstance(message, TakeRecordsWrite) for _, _, message in cluster.sent)

    def stored() -> int:
        return sum(len(list(one.scan(Space.META, b"receipts ", b"receipts!"))) for one in cluster.engines.values())

    assert not leaves_take_records()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    cluster.heal()
    assert reply_of(cluster, client) == b"job" and leaves_take_records() and stored()
    cluster.world.run(TAKE_RECORDS_KEPT_MS + 2_000)
    assert not leaves_take_records() and not stored()


def test_a_popped_value_is_not_lost_when_a_reply_between_nodes_is_lost() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job"))
    let_go = hold_back(cluster, cluster.first, ForwardReply)
    client = send(cluster, cluster.second, on_key("GETDEL @"))
    cluster.world.run(1_500)
    let_go()
    assert reply_of(cluster, client) == b"job"


@pytest.mark.sample(2)
@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
def test_a_popped_value_does_not_return_when_its_only_holder_restarts(creation, take, wanted) -> None:
    cluster = tagged_cluster("w=1")
    end = drop(cluster, lambda sender, target, message: isinstance(message, (Write, PeerWriteBatch)))
    cluster.call(cluster.first, on_key(creation))
    end()
    for node in set(cluster.nodes) - {cluster.first, cluster.fallback}:
        cluster.cut(cluster.fallback, node)

    def is_dropped(sender: int, target: int, message: Any) -> bool:
        if isinstance(message, TakePrepareReply):
            cluster.world.at(0, lambda: (end(), cluster.kill(cluster.first), cluster.heal()))
        # A write without an id is a repair.
        return isinstance(message, TakePrepareReply) or (isinstance(message, Write) and not message.id)

    end = drop(cluster, is_dropped)
    assert flatten(reply_of(cluster, send(cluster, cluster.fallback, on_key(take)))) == wanted
    assert cluster.counter("takes_in_doubt")
    cluster.come_back(cluster.first)
    assert cluster.call(cluster.first, on_key("wait 3000; EXISTS @")) == 0


def test_the_outcome_of_a_pop_is_not_decided_by_replicas_that_lack_its_data() -> None:
    cluster, late = tagged_cluster("w=1"), []
    cut_between_coordinators(cluster)
    end = drop(
        cluster, lambda *sent: isinstance(sent[2], (Write, HintedWrite, PeerWriteBatch)) and not late.append(sent)
    )
    cluster.call(cluster.second, on_key("SET @ job"))
    client = send(cluster, cluster.second, on_key("GETDEL @"))
    cluster.world.run(900)
    end()
    revealing = (Write, HintedWrite, ReadReply, LeaseReply)
    drop(cluster, lambda sender, _, message: sender == cluster.second and isinstance(message, revealing))
    cluster.heal()
    cluster.world.run(1_000)
    type(cluster).transmit(cluster, *next(one for one in late if isinstance(one[2], Write)))
    assert reply_of(cluster, client) == b"job" and cluster.counter("takes_in_doubt")
    assert cluster.call(cluster.first, on_key("wait 10; GETDEL @")) is None


def stall_write(cluster: RedisCluster) -> Callable[[], None]:
    """Stall a write at `first`, so that later requests queue up. The returned function releases them together."""
    let_go = hold_back(cluster, cluster.first, (Write, PartialWrite))
    send(cluster, cluster.first, on_key("EXPIRE @ 1000"))
    cluster.world.run(10)
    return let_go


@pytest.mark.parametrize(("rival", "wanted"), [("SPOP @", b"job"), ("SREM @ job", 1)])
def test_a_pop_in_doubt_gets_nothing_if_a_rival_took_its_element(rival: str, wanted: object) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SADD @ job; wait 10; PING"))
    let_go, clients = stall_write(cluster), []
    for node, line in ((cluster.fallback, "SPOP @"), (cluster.first, rival)):
        clients.append(send(cluster, node, on_key(line)))
        cluster.world.run(15)
    let_go()

    def is_dropped(sender: int, target: int, message: Any) -> bool:
        if isinstance(message, TakePrepareReply):
            cluster.cut(sender, target)
        return isinstance(message, TakePrepareReply)

    drop(cluster, is_dropped)
    assert [reply_of(cluster, client) for client in clients] == [None, wanted] and cluster.counter("takes_in_doubt")


@pytest.mark.parametrize(("edit", "wanted"), [("INCRBY @ 100", b"105"), ("APPEND @ 0", b"50")])
def test_a_getdel_is_not_combined_with_an_earlier_edit(edit: str, wanted: bytes) -> None:
    """The GETDEL's prepare would not include the edit, so the edit could be lost or the value returned twice."""
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("INCRBY @ 5; wait 10; PING"))
    cut_between_coordinators(cluster)
    let_go = stall_write(cluster)
    editor, origin_node = [send(cluster, cluster.first, on_key(line)) for line in (edit, "GETDEL @")]
    cluster.world.run(10)
    let_go()
    late = []

    def is_late(sender: int, target: int, message: Any) -> bool:
        is_write = sender == cluster.first and isinstance(message, (Write, HintedWrite))
        if is_write and not holds_values(decode_record(message.body)):
            late.append((sender, target, message))
            return True
        return False

    end = drop(cluster, is_late)
    rival = cluster.call(cluster.second, on_key("wait 300; GETDEL @"))
    end()
    for sent in late:
        cluster.transmit(*sent)
    assert (rival, reply_of(cluster, origin_node)) == (wanted, None) and isinstance(reply_of(cluster, editor), int)


def test_a_delayed_getdel_and_a_later_one_return_a_value_only_once() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("INCRBY @ 5; wait 10; PING"))
    late = []

    def is_dropped(sender: int, target: int, message: Any) -> bool:
        if isinstance(message, TakePrepareReply):
            cluster.cut(sender, target)
            cluster.world.at(0, cluster.heal)
        elif isinstance(message, ForwardPut) and message.request.changes[0].action == REMOVE_SEEN:
            late.append((sender, target, message))
        return isinstance(message, TakePrepareReply) or (sender, target, message) in late

    end = drop(cluster, is_dropped)
    client = send(cluster, cluster.fallback, on_key("GETDEL @"))
    cluster.run_until(lambda: bool(late), "the removal leaves")
    end()
    cluster.muted.add(cluster.fallback)
    cluster.world.run(1_100)
    let_go = stall_write(cluster)
    cluster.coordinate(cluster.first, unflatten(late[0][2].request), lambda result: None, 1_000)
    rival = send(cluster, cluster.first, on_key("GETDEL @"))
    cluster.world.run(10)
    let_go()
    assert reply_of(cluster, rival) is None
    cluster.muted.clear()
    assert reply_of(cluster, client) == b"5"


def test_a_stopping_node_waits_for_a_getdel_whose_outcome_is_unknown() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    assert client.server.pops_in_flight == 1
    cluster.heal()
    assert reply_of(cluster, client) == b"job" and client.server.pops_in_flight == 0


def assert_each_job_once(cluster: RedisCluster, seed: int) -> None:
    jobs = [b"job%d" % number for number in range(900)]
    take = ("ZPOPMIN @", "ZPOPMAX @ 3")[seed % 2]
    cluster.call(1, on_key(f"ZADD @ {b' '.join(b'1 ' + job for job in jobs).decode()}; wait 1000; PING"))
    replies = work_through_faults(cluster, seed, take)
    assert not [one for one in replies if str(one).startswith("UNKNOWN")]
    found = [part for part in flatten([replies, cluster.call(1, on_key("ZRANGE @ 0 -1"))]) if part in jobs]
    assert Counter(found) == Counter(jobs)


SEEDS = range(4)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layout", [tagged_cluster, Regions])
def test_each_job_is_delivered_once_through_random_faults(layout: Callable[..., RedisCluster], seed: int) -> None:
    assert_each_job_once(layout(), seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layout", [tagged_cluster, Regions])
def test_each_increment_is_reset_once_through_random_faults(layout: Callable[..., RedisCluster], seed: int) -> None:
    cluster = layout()
    replies = work_through_faults(cluster, seed, "GETDEL @")
    drained = sum(int(one) for one in [*replies, cluster.call(1, on_key("GET @"))] if isinstance(one, bytes))
    done, unknown = sum(isinstance(one, int) for one in replies), sum("UNKNOWN" in str(one) for one in replies)
    assert not any(map(popped_values_in_error, replies)) and 7 * done <= drained <= 7 * (done + unknown)


@pytest.mark.slow
@pytest.mark.sources
def test_the_random_faults_catch_a_missing_take_record() -> None:
    with planted("a-take-in-doubt-ignores-receipts"), pytest.raises(AssertionError, match="Counter"):
        for seed in range(40):  # The search ends at the first seed that shows the bug.
            assert_each_job_once(tagged_cluster(), seed)
