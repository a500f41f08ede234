"""In an always-writable bucket, an element popped for a disconnected client is put back once, whichever other node
fails."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.base.limits import REQUEUE_MS_MAX
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply, WriteReply
from quorate.dynamo.requests import PutResult
from quorate.interface.membership import Leave
from quorate.node.available.leases.messages import LeaseEnd
from quorate.node.common.regions.messages import FarWrite
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import EU, US, RedisCluster, Regions, hold_back, on_key, send, tagged_cluster
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.pop_faults import faults_of

pytestmark = pytest.mark.cheap_cases

POP_CASES = [("SADD @", "{}", "SPOP @", "SCARD @"), ("ZADD @", "1 {}", "ZPOPMIN @", "ZCARD @")]


def disconnect_during_pop(cluster: RedisCluster, node: int, take: str) -> Session:
    """Start a pop, and return once it is stored and its client has closed the connection."""
    cluster.sent.clear()
    client = send(cluster, node, on_key(take))
    while not any(isinstance(message, LeaseEnd) for _, _, message in cluster.sent):
        cluster.world.run(0.25)
    assert client.server.pops_in_flight
    client.connection.connection_lost(None)
    return client


def size_after_pop_ends(cluster: RedisCluster, client: Session, size: str) -> Any:
    cluster.run_until(lambda: not client.server.pops_in_flight, "the pop ends")
    return cluster.call(cluster.second, on_key(f"wait 3000; {size}"))


@pytest.mark.slow
@pytest.mark.parametrize(("add", "member", "take", "size"), POP_CASES)
@pytest.mark.parametrize(("origin", "strict"), [("second", "false"), ("fallback", "false"), ("fallback", "true")])
@pytest.mark.parametrize("count", [1, 2_000])
def test_an_undelivered_element_is_put_back_whenever_a_node_or_link_fails_during_the_pop(
    add, member, take, size, origin, strict, count
) -> None:
    cluster = tagged_cluster(f"strict={strict}")
    node = getattr(cluster, origin)
    members = " ".join(member.format(f"job{number}") for number in range(count))
    cluster.call(node, on_key(f"{add} {members}; EXPIRE @ 5000; wait 10; PING"))
    for name, (begin, end) in faults_of(cluster, node).items():
        for delay_ms in range(30):
            client = disconnect_during_pop(cluster, node, take)
            cluster.world.run(delay_ms)
            if not client.server.pops_in_flight:
                break
            begin()
            cluster.world.run(1_100)
            end()
            cluster.run_until(lambda: not client.server.pops_in_flight, "the pop ends")  # noqa: B023
            cluster.run_until(lambda: not any(one.storage.hints.backlog_by_replica for one in cluster.nodes.values()))
            assert size_after_pop_ends(cluster, client, size) == count, (name, delay_ms)
            assert 0 < cluster.call(node, on_key("TTL @")) < 5_000, (name, delay_ms)
        assert delay_ms and size_after_pop_ends(cluster, client, size) == count, "the faults have met every step"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("delay_ms", range(6))
def test_an_undelivered_element_is_put_back_after_a_long_partition(delay_ms: int) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SADD @ job; wait 10; PING"))
    client = disconnect_during_pop(cluster, cluster.second, "SPOP @")
    cluster.world.run(delay_ms)
    for other in set(cluster.nodes) - {cluster.second}:
        cluster.cut(cluster.second, other)
    cluster.world.run(REQUEUE_MS_MAX + 10_000)
    cluster.heal()
    assert size_after_pop_ends(cluster, client, "SCARD @") == 1


def outside_its_region() -> tuple[RedisCluster, int]:
    cluster = Regions("regions=eu")
    cluster.until_steady()
    return cluster, US[0]


def without_a_replica() -> tuple[RedisCluster, int]:
    cluster = tagged_cluster("strict=true")
    return cluster, cluster.fallback


@pytest.mark.slow
@pytest.mark.parametrize(("add", "member", "take", "size"), POP_CASES)
@pytest.mark.parametrize("setting", [outside_its_region, without_a_replica])
@pytest.mark.parametrize("lost", [FarWrite, WriteReply])
def test_a_retried_put_back_does_not_undo_a_later_pop(add, member, take, size, setting, lost) -> None:
    cluster, node = setting()
    cluster.call(node, on_key(f"{add} {member.format('job')}; EXPIRE @ 5000; wait 500; PING"))
    client = disconnect_during_pop(cluster, node, take)
    transmit = cluster.transmit
    cluster.transmit = lambda *sent: None if node in sent[:2] and isinstance(sent[2], lost) else transmit(*sent)
    cluster.world.run(REQUEUE_MS_MAX + 10_000)
    other = EU[0] if node == US[0] and isinstance(cluster, Regions) else cluster.second
    assert client.server.pops_in_flight and bool(cluster.call(other, on_key(take))) == (lost is WriteReply)
    engine = cluster.nodes[node].ports.engine
    assert not [row for space in Space for row in engine.scan(space, b"", b"\xff" * 9) if b"job" in row[1]]
    cluster.transmit = transmit
    cluster.run_until(lambda: not client.server.pops_in_flight, "the pop ends")
    assert cluster.call(other, on_key(f"wait 3000; {size}")) == (lost is FarWrite)
    assert lost is WriteReply or 4_000 < cluster.call(other, on_key("TTL @")) < 5_000


@pytest.mark.sample(2)
@pytest.mark.parametrize("origin", ["second", "fallback"])
@pytest.mark.parametrize(
    ("meanwhile", "read", "wanted"),
    [
        ("ZADD @ 7 job", "ZSCORE @ job", b"7"),
        ("ZINCRBY @ 5 job", "ZSCORE @ job", b"5"),
        ("SET @ text", "GET @", b"text"),
        ("ZADD @ 7 new", "TTL @", -1),
    ],
)
def test_putting_back_an_undelivered_element_keeps_a_write_made_since_the_pop(
    origin: str, meanwhile: str, read: str, wanted: Any
) -> None:
    cluster = tagged_cluster("strict=true")
    node = getattr(cluster, origin)
    cluster.call(node, on_key("ZADD @ 1 job; EXPIRE @ 5000; wait 10; PING"))
    let_go = hold_back(cluster, cluster.first, ForwardReply)
    client = disconnect_during_pop(cluster, node, "ZPOPMIN @")
    cluster.call(cluster.first, on_key(meanwhile))
    let_go()
    assert size_after_pop_ends(cluster, client, read) == wanted


@pytest.mark.sample(2)
@pytest.mark.parametrize("origin", ["second", "fallback"])
@pytest.mark.parametrize("lifetime", ["PING", "EXPIRE @ 5000"])
@pytest.mark.parametrize(("then", "wanted"), [("PING", [b"job"]), ("ZADD @ 3 new", [b"job", b"new"])])
def test_putting_an_element_back_does_not_revive_members_that_have_expired_since_the_pop(
    origin, lifetime, then, wanted
) -> None:
    cluster = tagged_cluster("strict=true")
    node = getattr(cluster, origin)
    cluster.call(node, on_key(f"ZADD @ 1 job 2 expired; {lifetime}; wait 10; PING"))
    let_go = hold_back(cluster, cluster.first, ForwardReply)
    client = disconnect_during_pop(cluster, node, "ZPOPMIN @")
    cluster.call(cluster.first, on_key(f"PEXPIRE @ 5; wait 20; {then}"))
    let_go()
    assert size_after_pop_ends(cluster, client, "ZRANGE @ 0 -1") == wanted


@pytest.mark.sample(2)
@pytest.mark.parametrize("origin", ["second", "fallback"])
@pytest.mark.parametrize("meanwhile", ["PING", "ZADD @ 3 new"])
def test_putting_an_element_back_late_does_not_revive_expired_members(origin: str, meanwhile: str) -> None:
    cluster = tagged_cluster("strict=true ttl=10")
    node = getattr(cluster, origin)
    cluster.call(node, on_key("ZADD @ 1 job 2 expired; wait 10; PING"))
    let_go = hold_back(cluster, cluster.first, ForwardReply)
    client = disconnect_during_pop(cluster, node, "ZPOPMIN @")
    cluster.world.run(20)
    let_go()
    for other in set(cluster.nodes) - {node}:
        cluster.cut(node, other)
    assert cluster.call(cluster.first, on_key("ZADD @ 2 expired; wait 11000; ZCARD @")) == 0
    cluster.call(cluster.first, on_key(meanwhile))
    cluster.heal()
    assert size_after_pop_ends(cluster, client, "ZRANGE @ 0 -1") == [b"job", *[b"new"] * (meanwhile != "PING")]


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("properties", "add", "take"),
    [
        ("strict=true", "SADD @ job", "SPOP @"),
        ("conflicts=siblings", "ZADD @ 1 job", "ZPOPMIN @"),
        ("conflicts=none", "SADD @ job", "SPOP @"),
        ("conflicts=none", "RPUSH @ job", "LPOP @"),
    ],
)
@pytest.mark.parametrize("is_deleted", [False, True])
def test_an_undelivered_element_is_not_put_back_into_a_deleted_bucket(properties, add, take, is_deleted) -> None:
    cluster = tagged_cluster(properties)
    node, transmit = cluster.fallback, cluster.transmit
    delete = partial(
        MembershipCluster.call, cluster, partial(cluster.nodes[cluster.first].admin.delete_buckets, [b"b"])
    )
    delete()
    for number in cluster.nodes:  # A leader without a Redis front end would decline the pop.
        cluster.call(number, "PING")
    cluster.call(node, on_key(f"wait 1000; KV.BUCKET b {properties}; wait 1000; {add}; wait 10; PING"))
    client = send(cluster, node, on_key(take))
    cluster.sent.clear()
    cluster.run_until(
        lambda: any(type(sent[2]) is ForwardPut for sent in cluster.sent), "the write leaves", step_ms=0.25
    )
    cluster.run_until(
        lambda: any(type(getattr(sent[2], "result", 0)) is PutResult for sent in cluster.sent),
        "it is done",
        step_ms=0.25,
    )
    client.connection.connection_lost(None)
    cluster.transmit = lambda *sent: None if isinstance(sent[2], ForwardGet) else transmit(*sent)
    if is_deleted:
        delete()
    cluster.world.run(1_000)
    assert client.server.pops_in_flight
    cluster.transmit = transmit
    assert size_after_pop_ends(cluster, client, "EXISTS @") == (not is_deleted)


def test_a_repeated_put_back_does_not_revive_a_removed_element() -> None:
    options = NodeOptions(grace_ms=1_000, collect_quiet_ms=1_000, sweep_interval_ms=2_000)
    cluster = RedisCluster(anti_entropy=False, options=options)
    (first, _, _), (node,) = cluster.preference_list(b"{k}")
    cluster.call(first, on_key("KV.BUCKET b strict=true; wait 1000; SADD @ job; wait 10; PING"))
    client = disconnect_during_pop(cluster, node, "SPOP @")
    transmit = cluster.transmit
    cluster.transmit = lambda *sent: None if sent[1] == node and isinstance(sent[2], WriteReply) else transmit(*sent)
    assert cluster.call(first, on_key("wait 500; SPOP @")) == b"job"
    assert cluster.call(first, on_key("wait 20000; SCARD @")) == 0
    cluster.transmit = transmit
    cluster.run_until(lambda: not client.server.pops_in_flight, "the pop ends")
    cluster.run_until(lambda: not cluster.held(first), "the tombstone is collected")
    assert cluster.call(first, on_key("SCARD @")) == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_an_undelivered_element_is_not_put_back_until_its_bucket_is_writable_again(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_key("SADD @ job; wait 10; PING"))
    transmit = cluster.transmit

    def has_no_reply(sender: int, target: int, message: Any) -> None:
        if not (isinstance(message, ForwardReply) and isinstance(message.result, PutResult)):
            transmit(sender, target, message)

    cluster.transmit = has_no_reply
    client = send(cluster, cluster.fallback, on_key("SPOP @"))
    cluster.world.run(50)
    client.connection.connection_lost(None)
    cluster.call(cluster.first, "KV.BUCKET b read_only=true")
    cluster.transmit = transmit
    assert cluster.call(cluster.first, on_key("wait 5000; SCARD @")) == 0
    cluster.call(cluster.first, "KV.BUCKET b read_only=false")
    assert size_after_pop_ends(cluster, client, "SCARD @") == 1


def start_stalled_put_back() -> tuple[RedisCluster, Session, Callable[[], None]]:
    """Start putting an element back, but keep its record from all replicas until the returned function is called."""
    cluster, node = without_a_replica()
    cluster.call(node, on_key("SADD @ job; wait 500; PING"))
    client, transmit = disconnect_during_pop(cluster, node, "SPOP @"), cluster.transmit
    cluster.transmit = lambda *sent: None if isinstance(sent[2], FarWrite) else transmit(*sent)
    cluster.world.run(1_000)
    return cluster, client, lambda: setattr(cluster, "transmit", transmit)


def test_a_bucket_conversion_waits_until_an_undelivered_element_is_put_back() -> None:
    cluster, client, let_go = start_stalled_put_back()
    send(cluster, cluster.first, "KV.BUCKET b conflicts=none")
    cluster.world.run(20_000)
    let_go()
    cluster.until_steady()
    assert size_after_pop_ends(cluster, client, "SCARD @") == 1
    assert cluster.nodes[cluster.first].view.bucket(b"b").uses_consensus


@pytest.mark.extended
def test_a_leaving_node_puts_an_undelivered_element_back_before_it_exits() -> None:
    cluster, client, let_go = start_stalled_put_back()
    change = Leave(f"n{cluster.fallback}")
    node = cluster.nodes[cluster.second]
    plan = cluster._call(partial(node.admin.plans.plan, change)).document
    cluster._call(partial(node.admin.plans.commit, change, plan["id"]))
    cluster.world.run(30_000)
    assert not cluster.nodes[cluster.fallback].view.is_member
    let_go()
    assert size_after_pop_ends(cluster, client, "SCARD @") == 1
