"""A GETSET of a counter returns each increment to only one client. Any other GETSET stays always writable."""

from collections.abc import Callable
from typing import Any

import pytest

from quorate.dynamo.quorum.messages import ReadReply, Write
from quorate.net.messages import PeerMessage
from quorate.node.available.leases.messages import LeaseAsk
from quorate.node.common.regions.messages import FarWrite
from tests.support.clusters.redis_cluster import (
    AP,
    EU,
    US,
    RedisCluster,
    Regions,
    hold_back,
    is_refused,
    on_key,
    reply_of,
    send,
    tagged_cluster,
)
from tests.support.scenarios.pop_faults import work_through_faults

pytestmark = pytest.mark.cheap_cases

COUNTER_RESET_COMMANDS = ["GETSET @ 0", "SET @ 0 GET", "SET @ 0 GET EX 900", "SET @ 0 KEEPTTL GET"]
NO_INCREMENTS = [("DEL @", None), ("SET @ a", b"a"), ("SET @ 5", b"5"), ("INCRBY @ 5; SET @ 7", b"7")]


def sum_replies(replies: list[Any]) -> int:
    return sum(int(one) for one in replies if isinstance(one, bytes))


@pytest.mark.slow
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("drain", COUNTER_RESET_COMMANDS)
def test_counter_resets_in_different_regions_return_each_increment_once(conflicts: str, drain: str) -> None:
    cluster = Regions(f"conflicts={conflicts}")
    for counter, delays_ms in enumerate(((0, 0, 0), (30, 0, 100), (200, 200, 0), (100, 0, 0)), 1):
        cluster.call(counter, on_key("INCRBY @ 50; wait 500; PING"))
        replies = cluster.race(*[(ms, node, on_key(drain)) for ms, node in zip(delays_ms, (1, 2, 3), strict=True)])
        assert sorted(replies) == [b"0", b"0", b"50"]


@pytest.mark.slow
@pytest.mark.parametrize(("drainer", "other"), [(1, 2), (2, 1), (2, 3), (3, 2)])
def test_getset_and_getdel_never_return_the_same_increment(drainer: int, other: int) -> None:
    cluster = Regions()
    for drain_ms, rival_ms in ((0, 0), (0, 30), (30, 0), (150, 0)):
        cluster.call(1, on_key("DEL @; INCRBY @ 50; wait 500; PING"))
        replies = cluster.race((drain_ms, drainer, on_key("GETSET @ 0")), (rival_ms, other, on_key("GETDEL @")))
        assert not any(isinstance(one, Exception) for one in replies), replies
        assert sum_replies([*replies, cluster.call(1, on_key("GET @"))]) == 50


@pytest.mark.slow
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_concurrent_resets_in_all_regions_count_exactly_and_delay_no_increment(conflicts: str) -> None:
    cluster = Regions(f"conflicts={conflicts}")
    lines = {node: on_key([*COUNTER_RESET_COMMANDS, "GETDEL @"][node % 5]) for node in cluster.nodes}
    drainers = {node: send(cluster, node, line) for node, line in lines.items()}
    drained: list[Any] = []
    for step in range(27):
        counter = send(cluster, 1 + step % 9, on_key("INCRBY @ 7"))
        cluster.world.run(60)
        assert isinstance(counter.replies()[0], int)
        for node, session in drainers.items():
            if replies := session.replies():
                drained += replies
                drainers[node] = send(cluster, node, lines[node])
    drained += [reply_of(cluster, session) for session in drainers.values()]
    assert all(str(one).startswith("OVERLOADED") for one in drained if isinstance(one, Exception)), drained
    assert sum_replies([*drained, cluster.call(1, on_key("wait 2000; GET @"))]) == 7 * 27


@pytest.mark.sample(2)
@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww r=1 w=1"])
@pytest.mark.parametrize("drain", COUNTER_RESET_COMMANDS)
def test_only_the_side_with_a_majority_can_read_and_reset_a_counter(properties: str, drain: str) -> None:
    cluster = tagged_cluster(properties)
    cluster.call(cluster.first, on_key("INCRBY @ 50; wait 10; PING"))
    cluster.part(cluster.first, cluster.fallback)
    refusal = cluster.call(cluster.first, on_key(drain))
    assert is_refused(refusal) and "SET" in str(refusal)
    assert str(cluster.call(cluster.fallback, on_key(drain))).startswith("UNAVAILABLE")
    assert cluster.call(cluster.first, on_key("INCR @")) == 51
    assert cluster.call(cluster.second, on_key(drain)) == b"50"
    cluster.heal()
    assert cluster.call(cluster.first, on_key(f"wait 1000; {drain}")) == b"1"


@pytest.mark.extended
def test_getset_on_a_counter_is_refused_if_it_cannot_read_a_majority() -> None:
    cluster = tagged_cluster("r=1 w=1")
    cluster.call(cluster.first, on_key("INCRBY @ 50; wait 10; PING"))
    hold_back(cluster, cluster.second, Write)
    cluster.part(cluster.first)
    assert cluster.call(cluster.second, on_key("INCR @")) == 51
    for node in set(cluster.nodes) - {cluster.first}:
        hold_back(cluster, node, (ReadReply, Write))
    cluster.heal()
    assert str(cluster.call(cluster.first, on_key("GETSET @ 0"))).startswith("UNAVAILABLE")


@pytest.mark.extended
def test_a_cut_off_region_refuses_getset_on_a_counter_but_accepts_a_plain_set() -> None:
    cluster = Regions()
    cluster.call(1, on_key("INCRBY @ 50; wait 500; PING"))
    cluster.part(*US)
    refusal = cluster.call(2, on_key("GETSET @ 0"))
    assert is_refused(refusal) and "in eu" in str(refusal) and "SET" in str(refusal)
    assert cluster.call(2, on_key("GET @")) == b"50"
    assert cluster.call(3, on_key("GETSET @ 0")) == b"50"
    assert cluster.call(2, on_key("SET @ 0 KEEPTTL; INCR @; SET @ 0; GETSET @ 0")) == b"0"


@pytest.mark.parametrize(("creation", "old"), NO_INCREMENTS)
def test_a_minority_can_run_getset_on_an_existing_value_without_increments(creation: str, old: bytes | None) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key(f"{creation}; wait 10; PING"))
    cluster.part(cluster.first, cluster.fallback)
    reply = cluster.call(cluster.first, on_key("GETSET @ new"))
    assert reply == old if old else str(reply).startswith("UNAVAILABLE"), (
        "one replica cannot confirm that a key is missing"
    )


@pytest.mark.extended
def test_a_getset_of_a_value_without_increments_needs_no_other_region() -> None:
    cluster = Regions()

    def assert_local(old: bytes | None) -> None:
        cluster.world.run(1_000)
        cluster.sent.clear()
        client = send(cluster, AP[0], on_key("GETSET @ new"))
        cluster.world.run(30)
        assert client.replies() == [old]
        asks = [(target, message.id) for _, target, message in cluster.sent if isinstance(message, LeaseAsk)]
        assert {target for target, _ in asks} <= set(AP) and len({number for _, number in asks}) == 1
        cluster.world.run(1_000)

    for creation, old in [*NO_INCREMENTS, ("INCRBY @ 5; PEXPIRE @ 500", None)]:
        cluster.call(EU[0], on_key(f"wait 1000; DEL @; {creation}"))
        assert_local(old)
    cluster.call(EU[0], on_key("DEL @; wait 1000; PING"))
    cluster.race((0, EU[0], on_key("INCR @")), (0, US[0], on_key("SET @ text")))
    assert_local(b"text")


@pytest.mark.extended
def test_getset_and_a_getdel_with_an_unknown_outcome_return_each_increment_once() -> None:
    cluster = Regions()
    cluster.call(EU[0], on_key("INCRBY @ 5; wait 500; PING"))
    transmit = cluster.transmit

    def keep_in_region(sender: int, target: int, message: PeerMessage) -> None:
        if not (sender in US and target not in US and isinstance(message, (FarWrite, Write))):
            transmit(sender, target, message)

    cluster.transmit = keep_in_region
    cluster.call(US[0], on_key("INCRBY @ 20"))
    client = send(cluster, US[0], on_key("GETDEL @"))
    cluster.world.run(190)
    cluster.part(*US)
    cluster.transmit = transmit
    assert cluster.call(AP[0], on_key("wait 3000; INCR @; GETSET @ 0")) == b"6"
    cluster.heal()
    assert reply_of(cluster, client) == b"20" and cluster.counter("takes_in_doubt")


@pytest.mark.extended
def test_an_unconfirmed_getset_on_a_counter_has_an_unknown_outcome() -> None:
    cluster = Regions()
    cluster.call(2, on_key("INCRBY @ 5; wait 500; PING"))
    cluster.world.at(200, lambda: [cluster.cut(one, other) for one in US for other in EU + AP])
    assert str(cluster.call(2, on_key("GETSET @ 0"))).startswith("UNKNOWN")
    assert cluster.call(2, on_key("GET @")) == b"0"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("layout", [tagged_cluster, Regions])
def test_no_increment_is_reset_twice_through_random_faults(layout: Callable[..., RedisCluster], seed: int) -> None:
    cluster = layout()
    replies = work_through_faults(cluster, seed, "GETSET @ 0")
    drained = sum_replies([*replies, cluster.call(1, on_key("GET @"))])
    done, unknown = sum(isinstance(one, int) for one in replies), sum("UNKNOWN" in str(one) for one in replies)
    assert 0 < drained <= 7 * (done + unknown)
