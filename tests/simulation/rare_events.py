"""Events that few seeds or none produce, scripted on the server's nodes in virtual time."""

from functools import partial
from unittest.mock import patch

import msgspec

from quorate.base.errors import StorageError
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.keyspace import storage_key
from quorate.base.limits import EXCHANGE_RECORDS_MAX
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.gossip.gossip import GossipStates, decode_state
from quorate.dynamo.quorum.batch_messages import PeerReadBatch, PeerWriteBatch
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.repair.messages import LeafKeysReply
from quorate.dynamo.versions.actor import epoch_of, make_actor
from quorate.dynamo.versions.aliases import alias_of
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.interface.membership import Leave
from quorate.node.messages import CODEC
from quorate.storage.envelope import digest_of, pack
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from tests.support.clusters.exchange_cluster import run_exchange, stored_bodies
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster, messages_of, no_messages
from tests.support.clusters.stalls import freeze
from tests.support.protocols.cluster_client import call, server_of, session_of
from tests.support.scenarios import collecting
from tests.support.scenarios.bucket_commands import delete_buckets

EVENTS = []


def event(script):
    EVENTS.append(script)
    return script


def stored_key(cluster):
    return storage_key(cluster.nodes[1].router.place(cluster.bucket_view(), b"b", b"k")[0], b"b", b"k")


def set_row(cluster, number, row):
    """Replace the row of `b:k` on a node's disk, and restart the node to empty its cache."""
    cluster.kill(number)
    cluster.engines[number].data[Space.DATA, stored_key(cluster)] = row
    cluster.come_back(number)
    cluster.world.run(1_000)


def row_of(cluster, body):
    return pack(digest_of(stored_key(cluster), body), 0, body)


def with_value(size=3, **more):
    cluster = MembershipCluster(size, **more)
    cluster.follow_key(b"k")
    assert cluster.put(1, b"k", b"v", w=3).done
    return cluster


def check_weights(cluster, kind):
    """The TCP transport limits its frames by these weights."""
    messages = [message for _, _, message in cluster.sent if isinstance(message, kind)]
    assert messages and all(CODEC.weigh(one) >= len(msgspec.msgpack.encode(one)) for one in messages)


@event
def an_operator_repairs_a_bucket():
    cluster = with_value()
    set_row(cluster, 1, b"damaged")
    admin = cluster.nodes[1].admin
    cluster.call(partial(admin.repair.start, b"b"))
    assert any("partitions left" in str(task) for task in cluster.nodes[1].ports.tasks.report())
    cluster.run_until(lambda: cluster.call(admin.repair.status).document["complete"])
    assert len(set(cluster.bodies(b"k"))) == 1
    check_weights(cluster, LeafKeysReply)


@event
def an_operator_upgrades_and_restores():
    cluster = MembershipCluster(1, level=FEATURE_LEVEL_MIN)
    node = cluster.nodes[1]
    cluster.call(node.admin.levels.raise_level)
    backed_up_epoch = node.storage.epochs.reserved + 1
    cluster.call(partial(node.admin.restores.begin, b"", backed_up_epoch))
    (actor,) = cluster.put(1, b"k", b"v").context.clock
    assert epoch_of(actor) > backed_up_epoch


@event
def an_operator_manages_regions():
    cluster = RedisCluster("regions=eu,us", size=2, regions=("eu", "us"))
    assert b"delay_ms" in cluster.call(1, "SET b:k v; wait 1000; KV.STATUS")


@event
def a_bucket_refuses_writes():
    cluster = RedisCluster("read_only=true", size=1)
    assert "read-only" in str(cluster.call(1, "SET b:k v"))
    assert "conflicts=none" in str(cluster.call(1, "RPUSH other:k v"))


@event
def fallbacks_take_a_write_until_their_hints_are_full():
    cluster = with_value(5, options=NodeOptions(hints_bytes_max=1_000))
    cluster.isolate(*cluster.others)
    cluster.world.run(3_000)
    assert cluster.put(cluster.others[0], b"k", b"small", ttl_ms=60_000).done
    assert cluster.put(cluster.others[0], b"k", bytes(2_000), timeout_ms=500).kind == "overloaded"


@event
def a_record_exceeds_the_cache_and_the_memory_for_clients():
    cluster = SmallCluster(options=NodeOptions(record_cache_bytes=10_000, clients_held_bytes_max=100_000))
    for _ in range(2):
        assert cluster.put(1, b"k", bytes(500_000)).done
    assert cluster.get(1, b"k").kind == "overloaded"


@event
def a_bucket_gets_a_ttl_after_its_counter_was_set():
    cluster = RedisCluster(size=1)
    assert 0 < cluster.call(1, "SET b:k 1; KV.BUCKET b ttl=60; INCR b:k; TTL b:k") <= 60


@event
def a_put_has_the_context_of_another_key():
    cluster = with_value()
    assert cluster.put(1, b"other", b"v", cluster.get(1, b"k").context).kind == "caller"


@event
def a_put_is_forwarded_to_a_replica_whose_disk_has_failed():
    cluster = with_value(4)
    cluster.engines[cluster.replicas[0]].failure = StorageError("a bad disk")
    assert cluster.put(cluster.replicas[1], b"k", b"one").done
    assert cluster.put(cluster.others[0], b"k", b"two").done


@event
def a_forwarded_put_leaves_a_busy_replica():
    cluster = with_value(4)
    cluster.nodes[cluster.replicas[0]].load.in_flight += NodeOptions().in_flight_requests_max
    assert cluster.put(cluster.others[0], b"k", b"one").done
    assert cluster.values(cluster.replicas[1], b"k") == [b"one"]


@event
def a_replica_cannot_read_the_record_that_a_write_replaces():
    cluster = with_value()
    cluster.kill(2)
    cluster.come_back(2)
    with patch.object(cluster.engines[2].reads, "on_get", side_effect=StorageError("a bad block")):
        assert cluster.put(1, b"k", b"new").done


@event
def a_write_outlives_a_flush_that_its_node_has_missed():
    cluster = with_value()
    cluster.isolate(3)
    cluster.world.run(3_000)
    cluster.reply_limit_ms = 20_000
    delete_buckets(cluster, b"b")
    assert cluster.put(3, b"late", b"v", w=1).done
    cluster.heal()
    cluster.run_until(lambda: cluster.read(1, b"late") == [b"v"], step_ms=1_000)
    assert cluster.read(1, b"k") == []


@event
def a_get_meets_an_undecodable_record():
    cluster = with_value()
    set_row(cluster, 1, row_of(cluster, b"\xc1"))
    assert cluster.values(1, b"k") == [b"v"]


@event
def a_damaged_record_reads_well_again():
    cluster = with_value()
    place = (Space.DATA, stored_key(cluster))
    intact = cluster.engines[1].data[place]
    set_row(cluster, 1, intact[:-1])
    assert cluster.values(1, b"k") == [b"v"]
    cluster.engines[1].data[place] = intact
    assert cluster.values(1, b"k", r=3) == [b"v"]


@event
def every_copy_of_a_record_is_damaged():
    cluster = with_value(anti_entropy=True)
    for number in cluster.nodes:
        set_row(cluster, number, b"damaged")
    assert cluster.get(1, b"k", r=3).kind == "unavailable"
    cluster.run_until(lambda: cluster.counter("damaged_records_removed"), limit_ms=300_000)


@event
def a_get_meets_siblings_of_the_first_release():
    cluster = SmallCluster(1)
    actor = make_actor(1, 1)
    siblings = [Sibling(actor, 1, 1, b"one"), Sibling(actor, 2, 2, b"two")]
    set_row(cluster, 1, row_of(cluster, encode_record(Record({alias_of(actor, 1): 1, actor: 2}, siblings))))
    assert cluster.values(1, b"k") == [b"one", b"two"]


@event
def batches_meet_replicas_that_differ():
    cluster = SmallCluster(options=NodeOptions(batch_requests_min=1))
    cluster.drops = messages_of((Write, PeerWriteBatch))
    for key in (b"read", b"written"):
        assert cluster.put(2, key, b"old", w=1).done and cluster.put(3, key, b"old", w=1).done
    cluster.drops = no_messages
    assert b"old" in cluster.values(1, b"read")
    assert cluster.put(1, b"written", b"new").done


@event
def batches_are_answered_late():
    cluster = with_value()
    client = session_of(cluster, 1)
    assert client.pipeline(*[f"SET b:{key} v" for key in range(8)]) == [b"OK"] * 8
    cluster.world.run(100)
    cluster.delay_ms[1] = 100
    assert client.pipeline(*[f"GET b:{key}" for key in range(8)]) == [b"v"] * 8
    check_weights(cluster, PeerReadBatch)
    check_weights(cluster, PeerWriteBatch)


@event
def a_forwarded_put_expires_at_a_paused_replica():
    cluster = SmallCluster(4)
    cluster.follow_key(b"k")
    cluster.holds = messages_of(ForwardPut)
    client = session_of(cluster, cluster.others[0])
    client.send("INCR b:k")
    cluster.run_until(lambda: cluster.held_back)
    sender, target, message = cluster.held_back.pop()
    cluster.release_held()
    cluster.nodes[target].on_message(sender, message, message.remaining_ms + 1.0)
    assert client.reply() == 1


@event
def a_forwarded_put_is_lost_when_its_sender_stalls():
    cluster = RedisCluster()
    cluster.talking = set(cluster.nodes)
    cluster.world.run(200)
    cluster.drops = messages_of(ForwardPut)
    client = session_of(cluster, cluster.fallback)
    client.send("INCR b:k")
    cluster.drops = no_messages
    freeze(cluster, cluster.fallback)
    cluster.heal()
    assert client.reply() == 1


@event
def a_node_rejoins_after_a_long_stall():
    cluster = RedisCluster()
    cluster.talking = set(cluster.nodes)
    cluster.world.run(200)
    pressure = server_of(cluster, 1).store.pressure
    freeze(cluster, 1)
    assert pressure.is_rejoining()
    cluster.heal()
    cluster.run_until(lambda: not pressure.is_rejoining())


@event
def a_forwarded_put_reaches_a_former_replica():
    cluster = with_value(4)
    cluster.holds = messages_of(ForwardPut)
    replies = []
    cluster.cut(cluster.others[0], cluster.replicas[0])
    cluster.nodes[cluster.others[0]].put(PutRequest(b"b", b"k", b"new", timeout_ms=30_000), replies.append)
    cluster.heal()
    call(cluster, "KV.BUCKET", "b", "n=1", "r=1", "w=1")
    cluster.until_steady()
    cluster.release_held()
    cluster.run_until(lambda: replies)
    assert replies[0].done and cluster.values(1, b"k") == [b"new"]


@event
def a_replica_dies_during_a_put_and_a_plan_that_leaves_no_fallback():
    cluster = with_value(4)
    coordinator, dying, leaving = cluster.replicas
    cluster.begin(coordinator, Leave(f"n{leaving}"))
    cluster.run_until(lambda: cluster.nodes[coordinator].view.placement_of(stored_key(cluster)).sides, step_ms=1)
    cluster.world.at(0.5, partial(cluster.kill, dying))
    assert cluster.put(coordinator, b"k", b"new").done


@event
def gossip_brings_a_node_a_newer_state_of_itself():
    cluster = SmallCluster(2)
    cluster.kill(1)
    cluster.come_back(1)

    def own_states():
        sent = [message for sender, _, message in cluster.sent if sender == 1 and isinstance(message, GossipStates)]
        return [state for message in sent for state in map(decode_state, message.states) if state.number == 1]

    cluster.run_until(own_states)
    newer = msgspec.structs.replace(own_states()[-1], generation=own_states()[-1].generation + 1)
    cluster.transmit(2, 1, GossipStates((0, 1), [msgspec.msgpack.encode(newer)], []))
    cluster.run_until(lambda: own_states()[-1].generation > newer.generation)


@event
def all_replicas_return_from_before_a_collection_of_tombstones():
    cluster = MembershipCluster(4, options=NodeOptions(collect_quiet_ms=collecting.QUIET_MS), anti_entropy=True)
    cluster.follow_key(b"{k}")
    assert cluster.put(1, b"{k}", b"v", w=3).done
    disks = {number: dict(cluster.engines[number].data) for number in cluster.replicas}
    collecting.put_and_delete(cluster, b"{k}gone")
    cluster.wait(hours=collecting.GRACE_HOURS + 1)
    collecting.collect_tombstones(cluster)
    for number, disk in disks.items():
        cluster.kill(number)
        cluster.set_back(number, disk, machine_restarts=False)
    cluster.come_back(*disks)
    cluster.run_until(lambda: cluster.read(1, b"{k}") == [b"v"], step_ms=1_000)


@event
def a_hint_waits_during_a_collection_of_tombstones():
    cluster = with_value(4, options=collecting.OPTIONS)
    collecting.put_and_delete(cluster)
    cluster.wait(hours=collecting.GRACE_HOURS + 1)
    cluster.drops = lambda sender, target, message: target in cluster.others and isinstance(message, Write)
    for key in range(8):
        cluster.put(cluster.replicas[0], b"%d" % key, b"v")
    cluster.run_until(cluster.hints)
    collecting.collect_tombstones(cluster)
    assert collecting.is_gone_everywhere(cluster)


@event
def a_new_disk_is_filled_with_a_large_partition():
    cluster = SmallCluster(anti_entropy=True)
    for key in range(2 * EXCHANGE_RECORDS_MAX):
        assert cluster.put(1, b"{k}%d" % key, b"v").done
    cluster.wipe(3)
    cluster.come_back(3)
    cluster.run_until(lambda: len(set(cluster.bodies(b"{k}0"))) == 1, step_ms=500)


@event
def a_write_to_a_large_partition_is_repaired_from_the_journal():
    cluster = SmallCluster(2, 4, NodeOptions(journal_bytes_max=1_024))
    for number in range(600):
        cluster.drops = messages_of(Write) if number == 590 else no_messages
        assert cluster.put(1, b"{k}%d" % number, bytes(1_000), w=1).done
    assert run_exchange(cluster, 1, 2).complete
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)


@event
def a_fallback_forwards_a_put_to_an_earlier_one():
    cluster = with_value(5)
    cluster.isolate(*cluster.others)
    cluster.world.run(5_000)
    cluster.sent.clear()
    assert cluster.put(cluster.others[1], b"k", b"new").done
    assert cluster.count_sent(ForwardPut) == 1


@event
def a_node_starts_with_a_wrong_clock():
    cluster = SmallCluster(options=NodeOptions(clock_check_interval_ms=250))
    cluster.kill(3)
    cluster._before_boot = lambda cluster, number: setattr(cluster.ports[number], "skew_ms", 40_000)
    cluster.join(3)
    cluster.world.run(5_000)
    assert cluster.put(3, b"k", b"v").done
    assert abs(cluster.nodes[3].ports.clock.wall_ms() - cluster.nodes[1].ports.clock.wall_ms()) < 500


@event
def a_cache_evicts_keys_by_their_use():
    cluster = RedisCluster(as_redis=True)
    assert cluster.call(1, "CONFIG SET maxmemory 200k maxmemory-policy allkeys-lru") == b"OK"
    cluster.world.run(3_000)


@event
def all_links_become_longer():
    cluster = SmallCluster()
    cluster.delay_ms.update(dict.fromkeys(cluster.nodes, 50))
    assert cluster.put(1, b"k", b"v").done
    cluster.world.run(3_000)
    assert len(cluster.nodes[1].peers.detector.distant) == 2
