"""A small change of a large record sends few bytes, and leaves all replicas with the same record."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.hyperloglog import estimate, registers_of
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.replica.consensus.messages import Accepted, EditedAccept
from tests.support.clusters.small_cluster import SmallCluster, messages_to, no_messages
from tests.support.protocols.cluster_client import ClusterClient, call, server_of

pytestmark = pytest.mark.every_case

KINDS = ["siblings", "lww", "none"]
VALUE = random.Random(1).randbytes(200_000)
ELEMENTS = [b"%d" % number for number in range(2_000)]


def cluster_with(conflicts, *command, **more):
    cluster = SmallCluster(3, defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"), **more)
    call(cluster, *command)
    cluster.world.run(300)
    cluster.sent.clear()
    return cluster


def largest_message_bytes(cluster):
    cluster.world.run(300)
    return max(len(msgspec.msgpack.encode(message)) for _, _, message in cluster.sent)


def have_one_record(cluster):
    return len(set(cluster.bodies(b"k"))) == 1


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_change_of_a_strings_ttl_does_not_send_the_string(conflicts):
    cluster = cluster_with(conflicts, "SET", "b:k", VALUE)
    for node, command in enumerate([("EXPIRE", "b:k", 900), ("PERSIST", "b:k"), ("PEXPIRE", "b:k", 500_000)], 1):
        assert call(cluster, *command, node=node) == 1
        assert largest_message_bytes(cluster) < 1_000
        assert have_one_record(cluster)
    assert 490 < call(cluster, "TTL", "b:k") <= 500
    assert call(cluster, "GET", "b:k") == VALUE


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_replica_that_has_missed_the_string_gets_it_with_the_ttl(conflicts):
    cluster = cluster_with(conflicts, "SET", "b:k", VALUE[::-1])
    late = cluster.preference_list(b"k")[0][-1]
    cluster.drops = messages_to([late])
    call(cluster, "SET", "b:k", VALUE, node=late % 3 + 1)
    cluster.world.run(300)
    cluster.drops = no_messages
    assert call(cluster, "EXPIRE", "b:k", 900, node=late % 3 + 1) == 1
    cluster.run_until(lambda: have_one_record(cluster), limit_ms=3_000)
    assert call(cluster, "GET", "b:k", node=late) == VALUE


@pytest.mark.parametrize("conflicts", KINDS)
def test_pfadd_sends_only_its_registers(conflicts):
    cluster = cluster_with(conflicts, "PFADD", "b:k", *ELEMENTS)
    added = [b"new %d" % number for number in range(6)]
    for number, element in enumerate(added):
        call(cluster, "PFADD", "b:k", element, ELEMENTS[number], node=number % 3 + 1)
    assert largest_message_bytes(cluster) < 1_000
    assert call(cluster, "PFADD", "b:k", *added) == 0
    assert call(cluster, "PFCOUNT", "b:k") == estimate(registers_of(ELEMENTS + added))
    assert have_one_record(cluster)


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_sparse_pfadd_creates_the_same_sketch_as_a_whole_one(conflicts):
    cluster = cluster_with(conflicts, "PFADD", "b:k")
    assert [call(cluster, "PFADD", "b:k", *ELEMENTS[:200], node=node) for node in (1, 2, 3)] == [1, 0, 0]
    assert call(cluster, "PFCOUNT", "b:k") == estimate(registers_of(ELEMENTS[:200]))


def test_edits_of_one_key_build_on_each_other_within_entries_and_messages():
    cluster = cluster_with("none", "SET", "b:k", VALUE)
    clients = [ClusterClient(cluster, server_of(cluster, node)) for node in cluster.nodes]
    for _ in range(3):
        for client in clients:
            client.send(("APPEND", "b:k", "x"), ("APPEND", "b:k", "x"))
        cluster.world.run(3)
    assert largest_message_bytes(cluster) < 3_000
    assert not any(isinstance(message, Accepted) and message.is_refusal for _, _, message in cluster.sent)
    assert call(cluster, "GET", "b:k") == VALUE + b"x" * 18
    assert have_one_record(cluster)


@pytest.mark.parametrize("edit", [(0, 0, b"x"), (0, 10**9, b"")], ids=["other bytes", "beyond the end"])
def test_a_follower_whose_record_differs_gets_the_whole_record(edit):
    def spoil(cluster, sender, target, message):
        if isinstance(message, EditedAccept):
            message = replace(message, edited=tuple(replace(one, edits=(edit,)) for one in message.edited))
        cluster.send_on_link(sender, target, message)

    cluster = cluster_with("none", "SET", "b:k", VALUE, interceptor=spoil)
    for node in cluster.nodes:
        assert call(cluster, "APPEND", "b:k", "x", node=node) == len(VALUE) + node
    assert cluster.count_sent(EditedAccept)
    assert have_one_record(cluster)
    assert call(cluster, "GET", "b:k") == VALUE + b"xxx"
