"""Pops and GETDEL hand their data to one client, in partitions and across regions."""

from itertools import product
from typing import Any

import pytest

from quorate.dynamo.quorum.messages import Write
from quorate.net.messages import PeerMessage
from quorate.node.available.leases.messages import LeaseAsk
from quorate.node.common.regions.messages import FarWrite
from tests.support.clusters.redis_cluster import (
    AP,
    EU,
    US,
    Regions,
    hold_back,
    is_refused,
    on_key,
    send,
    tagged_cluster,
)

POP_CASES = [
    ("SADD @ a", "SPOP @", b"a"),
    ("ZADD @ 1 a", "ZPOPMIN @", [b"a", b"1"]),
    ("ZADD @ 1 a", "ZMPOP 1 @ MAX", [b"b:{k}", [[b"a", b"1"]]]),
    ("SET @ a", "GETDEL @", b"a"),
    ("INCRBY @ 5", "GETDEL @", b"5"),
]


@pytest.mark.sample(1)
@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww r=1 w=1"])
def test_only_the_majority_side_of_a_partition_can_pop(properties: str) -> None:
    cluster = tagged_cluster(properties)
    for creation, take, value in POP_CASES:
        cluster.call(cluster.first, on_key(f"DEL @ @to; {creation}"))
        cluster.part(cluster.first, cluster.fallback)
        for node in (cluster.first, cluster.fallback):
            assert str(cluster.call(node, on_key(take))).startswith("UNAVAILABLE"), take
        assert cluster.call(cluster.second, on_key(take)) == value
        cluster.heal()
        cluster.world.run(1_000)
        assert cluster.call(cluster.first, on_key(take)) != value


def test_a_refused_pop_gives_advice_and_blocks_no_other_write() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("INCRBY @ 5"))
    cluster.part(cluster.first, cluster.fallback)
    lines = ("INCR @", "GETDEL @", "GETSET @ 0", "SET @ 2 KEEPTTL", "GETSET @ 0", "INCR @")
    sessions = [send(cluster, cluster.first, on_key(line)) for line in lines]
    cluster.world.run(100)
    added, refused, drain, *others = [session.replies()[0] for session in sessions]
    assert is_refused(refused) and is_refused(drain) and [added, *others] == [6, b"OK", b"2", 1]


def test_a_getdel_is_acknowledged_only_once_a_majority_has_stored_it_even_with_w_1() -> None:
    cluster = tagged_cluster("r=1 w=1")
    cluster.call(cluster.first, on_key("SET @ a; wait 10; PING"))
    let_go = hold_back(cluster, cluster.first, Write)
    taker = send(cluster, cluster.first, on_key("GETDEL @"))
    cluster.world.run(100)
    assert taker.replies() == []
    let_go()
    cluster.part(cluster.first)
    assert taker.replies() == [b"a"] and cluster.call(cluster.second, on_key("GETDEL @")) != b"a"


@pytest.mark.slow
@pytest.mark.parametrize(("creation", "take", "value"), POP_CASES)
def test_pops_in_different_regions_return_a_value_once(creation: str, take: str, value: Any) -> None:
    cluster = Regions()
    for delays_ms in ((0, 0, 0), (30, 0, 100), (200, 200, 0), (100, 0, 0)):
        cluster.call(1, on_key(f"DEL @ @to; {creation}; wait 500; PING"))
        replies = cluster.race(*[(ms, node, on_key(take)) for ms, node in zip(delays_ms, (1, 2, 3), strict=True)])
        assert replies.count(value) == 1, replies
        assert all("no such key" in str(reply) for reply in replies if isinstance(reply, Exception)), replies


@pytest.mark.slow
def test_a_client_in_another_region_can_pop_its_own_write_and_then_finds_it_gone() -> None:
    cluster = Regions("conflicts=lww")
    for creation, take, value in POP_CASES:
        assert cluster.call(3, on_key(f"DEL @to; {creation}; {take}")) == value
        assert [cluster.call(node, on_key("EXISTS @")) for node in (6, 4)] == [0, 0]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("creation", "take", "value"), POP_CASES[:4:3])
def test_a_region_that_was_cut_off_cannot_pop_and_never_duplicates_a_value(
    creation: str, take: str, value: Any
) -> None:
    cluster = Regions()
    cluster.call(1, on_key(f"{creation}; SET @n 5; wait 500; PING"))
    cluster.part(*US)
    refusal = cluster.call(2, on_key(take))
    assert is_refused(refusal) and "eu" in str(refusal)
    assert cluster.call(2, on_key("GETSET @n 0")) == b"5"
    assert cluster.call(3, on_key(take)) == value
    cluster.heal()
    assert cluster.call(2, on_key(take)) != value


@pytest.mark.extended
def test_the_region_that_orders_pops_can_pop_without_the_other_regions() -> None:
    cluster = Regions()
    cluster.part(*EU)
    for creation, take, value in [one for one in POP_CASES if "@to" not in one[1]]:  # Moves need every region.
        assert cluster.call(1, on_key(f"DEL @to; {creation}; {take}")) == value


@pytest.mark.extended
def test_a_pop_is_answered_only_once_the_ordering_region_has_stored_it() -> None:
    cluster = Regions()
    cluster.call(2, on_key("SET @ a; wait 500; PING"))
    cluster.world.at(190, lambda: [cluster.cut(one, other) for one in US for other in EU + AP])
    client = send(cluster, 2, on_key("GETDEL @"))
    assert cluster.call(2, on_key("wait 3000; GET @")) is None and not client.replies()
    cluster.heal()
    cluster.world.run(10_000)
    assert client.replies() == [b"a"]


@pytest.mark.slow
def test_workers_in_all_regions_get_each_job_once_without_delaying_producers() -> None:
    cluster = Regions()
    cluster.call(1, on_key("ZADD @ " + " ".join(f"{job} {job}" for job in range(100)) + "; wait 500; PING"))
    workers = {node: send(cluster, node, on_key("ZPOPMIN @")) for node in cluster.nodes}
    jobs: dict[int, list[bytes]] = {node: [] for node in workers}
    for step in range(130):  # The set is in pages, and its lease visits all regions in about 110 steps.
        producer = send(cluster, 1 + step % 9, on_key(f"ZADD @ 5000 new{step}"))
        cluster.world.run(60)
        assert producer.replies() == [1]
        for node, session in workers.items():
            if replies := session.replies():
                if not str(replies[0]).startswith("OVERLOADED"):
                    jobs[node].append(replies[0][0])
                workers[node] = send(cluster, node, on_key("ZPOPMIN @"))
    found = [job for taken in jobs.values() for job in taken]
    assert len(set(found)) == len(found) and all(jobs.values())


def test_a_getdel_requests_only_one_lease() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ a; wait 10; PING"))
    cluster.sent.clear()
    assert cluster.call(cluster.first, on_key("GETDEL @")) == b"a"
    assert len({message.id for _, _, message in cluster.sent if isinstance(message, LeaseAsk)}) == 1


@pytest.mark.slow
def test_no_element_is_popped_twice_while_another_region_takes_over_ordering_pops() -> None:
    cluster = Regions()
    cluster.call(1, on_key("SADD @ " + " ".join(map(str, range(40))) + "; wait 500; PING"))
    sent = [(300 * step, 1 + step % 9, on_key("SPOP @")) for step in range(30)]
    *replies, _ = cluster.race(*sent, (900, 1, "KV.BUCKET b regions=us,ap"))
    found = [reply for reply in replies if isinstance(reply, bytes)]
    assert len(set(found)) == len(found) > 25
    assert cluster.nodes[1].view.bucket(b"b").placements[0].first_sides[0][0] in US
    left = set(cluster.call(2, on_key("SMEMBERS @")))
    assert not left & set(found) and len(left) + len(found) + sum("UNKNOWN" in str(one) for one in replies) >= 40


def writes_into_us(sender: int, target: int, message: PeerMessage) -> bool:
    """Select the writes from other regions to `us`, except those that a plan copies."""
    return target in US and sender not in US and isinstance(message, FarWrite | Write)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("before", "after"), [("", "leave eu"), ("regions=eu,us", "regions=us,ap")])
@pytest.mark.parametrize("origin_node", [EU[0], AP[0]])
def test_a_region_that_takes_over_ordering_pops_first_learns_of_all_earlier_pops(
    before: str, after: str, origin_node: int
) -> None:
    cluster = Regions(*before.split())
    cluster.until_steady()
    cluster.call(1, on_key("SET @ a; wait 500; PING"))
    cluster.drops = writes_into_us
    assert cluster.call(origin_node, on_key("GETDEL @")) == b"a"
    if origin_node in AP:  # One dead node in the region that takes over must not hold up the plan.
        cluster.kill(US[-1])
        cluster.world.run(1_000)
    if after == "leave eu":
        assert not cluster.remove_first()
    else:
        cluster.call(2, f"KV.BUCKET b {after}")
    cluster.run_until(lambda: all(cluster.stage(node) is None for node in US[:-1]), "the plan ends")
    assert not set(EU) & set(cluster.nodes[2].view.bucket(b"b").placements[0].all_replicas)
    assert cluster.call(2, on_key("GETDEL @")) is None


@pytest.mark.extended
def test_an_unreachable_region_that_orders_pops_must_be_declared_stopped_to_leave() -> None:
    cluster = Regions()
    for node in EU:
        cluster.kill(node)
    cluster.world.run(3_000)
    assert "stopped" in str(cluster.remove_first())
    assert not cluster.remove_first(stopped=True)
    cluster.until_steady()
    assert cluster.call(3, on_key("SET @ a; GETDEL @")) == b"a"


@pytest.mark.slow
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_popped_value_does_not_reappear_beside_concurrent_increments(conflicts: str) -> None:
    """The increment comes in the same write as GETDEL."""
    cluster = tagged_cluster(f"conflicts={conflicts}", "strict=true")
    outcomes = set()
    for delay_ms, later_ms in product((45, 81, 93), range(0, 12, 2)):
        cluster.call(cluster.first, on_key("DEL @; wait 10; PING"))
        cluster.muted.add(cluster.second)
        cluster.call(cluster.first, on_key("INCRBY @ 5; wait 5; PING"))
        cluster.muted.clear()
        cluster.delay_ms[cluster.second], cluster.ports[cluster.second].skew_ms = 40, -200
        send(cluster, cluster.second, on_key("SET @ 100"))
        cluster.world.run(delay_ms)
        cluster.nodes[cluster.first].storage.arrivals.raced.clear()  # Otherwise the increments would wait for the put.
        send(cluster, cluster.first, on_key("INCRBY @ 0"))
        origin_node = send(cluster, cluster.first, on_key("GETDEL @"))
        cluster.world.run(later_ms)
        send(cluster, cluster.first, on_key("INCR @"))
        cluster.world.run(500)
        del cluster.delay_ms[cluster.second]
        left = cluster.call(cluster.first, on_key("GET @"))
        outcomes.add((int(origin_node.replies()[0]) >= 100, int(left or 0)))
    assert (True, 1) in outcomes and not any(was_taken and left >= 100 for was_taken, left in outcomes), outcomes


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("missed", ["INCRBY @ 5", "SET @ old"])
@pytest.mark.parametrize("take", ["GETDEL @", "GETSET @ 7", "GETDEL @; SET @ 7", "GETSET @ 7; INCR @"])
def test_a_two_round_put_does_not_bring_back_a_popped_value(conflicts: str, missed: str, take: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}", "strict=true")
    first, _, then = take.partition("; ")
    outcomes = set()
    for delay_ms in range(33, 130, 6):
        cluster.call(cluster.first, on_key("DEL @; wait 10; PING"))
        cluster.muted.add(cluster.second)
        cluster.call(cluster.first, on_key(f"{missed}; wait 5; PING"))
        cluster.muted.clear()
        cluster.delay_ms[cluster.second], cluster.ports[cluster.second].skew_ms = 40, -200
        put = send(cluster, cluster.second, on_key("SET @ 100"))
        cluster.world.run(delay_ms)
        taken = cluster.call(cluster.first, on_key(first))
        cluster.call(cluster.first, on_key(then or "PING"))
        cluster.world.run(500)
        del cluster.delay_ms[cluster.second]
        left = cluster.call(cluster.first, on_key("KV.GET @"))[1]
        was_taken = taken in (b"100", b"105")
        is_left = any(row[0].startswith(b"10") for row in left)
        assert not (was_taken and is_left), (delay_ms, taken, left)
        may_be_replaced = "7" in take or (conflicts, missed) == ("lww", "SET @ old")  # The put's clock is behind.
        assert put.replies() == [b"OK"] and (was_taken or is_left or may_be_replaced), delay_ms
        outcomes.add(was_taken)
    assert True in outcomes and cluster.counter("puts_in_two_rounds")


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("size", [3, 600, 1_500])
def test_a_key_can_hold_a_collection_of_any_size_after_getdel(conflicts: str, size: int) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    members = " ".join(f"m{number}" for number in range(size))
    cluster.call(cluster.first, on_key(f"SADD @set {members}; SET @ v; GETDEL @"))
    assert cluster.call(cluster.first, on_key("SUNIONSTORE @ @set")) == size
    assert cluster.call(cluster.second, on_key("SADD @ more; SCARD @")) == size + 1
    assert cluster.call(cluster.second, on_key("COPY @ @to; DEL @; EXISTS @")) == 0
    assert cluster.call(cluster.first, on_key("SCARD @to")) == size + 1
