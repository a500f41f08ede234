"""Databases with their own replica groups: clients find their leaders, and commands across them stay atomic."""

from unittest import mock

import pytest

from quorate.api.resp.peers.topology import Topology
from quorate.base.databases import BUCKETS, PREFIXES
from quorate.base.keyspace import DEFAULT_BUCKET, slot_of_name
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import get_command, ring_of_reply
from quorate.client.wire.ring_reply import databases_of_reply, groups_of_reply
from quorate.interface.membership import Join
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.unit.api.resp.three_servers import RedisServers

pytestmark = pytest.mark.cheap_cases

NAMES = [f"{prefix.decode()}k" for prefix in PREFIXES]


@pytest.fixture
def cluster():
    servers = RedisServers(size=4, anti_entropy=True, as_redis=True)
    servers.run_until(lambda: not any(node.unready_reason() for node in servers.nodes.values()), "all nodes are ready")
    return servers


def leader_of(cluster, bucket, key=b"k"):
    """Return the node that leads the key's group now."""
    first = cluster.nodes[1]
    voters = tuple(sorted(first.router.place(first.view.bucket(bucket), bucket, key)[1].read_replicas))
    groups = {number: cluster.nodes[number].consensus.groups.groups.get(voters) for number in voters}
    (leader,) = [number for number, group in groups.items() if group is not None and group.leader is not None]
    return leader


def master_of(cluster, name, node=1):
    return int(cluster.client(node).call(f"SENTINEL GET-MASTER-ADDR-BY-NAME {name}")[1]) - 7400


def test_each_sentinel_name_leads_to_the_leader_of_its_database(cluster):
    cluster.client(2, *[f"SET {name} v" for name in NAMES])
    leaders = [leader_of(cluster, bucket) for bucket in (DEFAULT_BUCKET, *BUCKETS.values())]
    assert set(leaders) == {1, 2, 3, 4}
    listed = cluster.client(3, resp3=False).call("SENTINEL MASTERS")
    assert [int(one[5]) - 7400 for one in listed] == [leaders[0], *leaders]
    assert [master_of(cluster, one[1].decode()) for one in listed] == [leaders[0], *leaders]
    assert cluster.client(1).call("SENTINEL MASTER mymaster-db16").word == "ERR"


def test_clients_learn_the_pins_of_databases_although_those_count_as_buckets_without_settings(cluster):
    """A restore leaves the settings of the buckets in KV.BUCKETS alone."""
    client = cluster.client(1, resp3=False)
    assert client.call("KV.BUCKETS") == b"{}"
    placement = databases_of_reply(client.call("KV.RING"), 3)[BUCKETS[1]]
    assert (placement.conflicts, placement.pinned_to) == ("none", cluster.nodes[1].bucket_properties(BUCKETS[1]).pin)


def test_a_join_chooses_sources_for_whole_databases_and_not_for_each_partition():
    cluster = RedisServers(anti_entropy=True, as_redis=True, partitions=128)
    cluster.run_until(lambda: not any(node.unready_reason() for node in cluster.nodes.values()), "all nodes are ready")
    client = cluster.client(1, *[f"SET {name} v" for name in NAMES])
    cluster.wait_to_join(4)
    with mock.patch.object(PlanBootstrap, "_is_due", autospec=True, side_effect=PlanBootstrap._is_due) as is_due:
        cluster.begin(1, Join("n4"))
        cluster.until_steady()
    assert 0 < is_due.call_count < 128
    assert client.call("EXISTS " + " ".join(NAMES)) == len(NAMES)


@pytest.mark.extended
def test_the_masters_follow_the_balance_after_a_join(cluster):
    def masters():
        return [master_of(cluster, f"mymaster-db{database}") for database in range(len(NAMES))]

    masters()
    cluster.world.run(2_000)
    cluster.wait_to_join(5)
    cluster.begin(1, Join("n5"))
    cluster.run_until(lambda: 5 in cluster.nodes, "the new node runs")
    cluster.servers[5] = server_of(cluster, 5)
    cluster.until_steady()
    view = Topology(cluster.nodes[1]).view()
    preferred = [view.leaders.in_order(one)[0] for one in view.voters_by_database]
    cluster.world.run(18_000)
    assert masters() == preferred


def test_a_small_database_is_flushed_again_without_a_ring_change(cluster):
    client = cluster.client(
        master_of(cluster, "mymaster-db1"), "SET k v", "SELECT 1", f"SET k {'v' * 50}", "FLUSHDB", "SET k v", "FLUSHDB"
    )
    client.wait(500)
    version = cluster.nodes[1].view.version
    assert [client.call(line) for line in ("SET k v", "FLUSHDB", "SELECT 0")] == [b"OK"] * 3
    assert [client.call(f"EXISTS {name}") for name in NAMES[:2]] == [1, 0]
    assert cluster.nodes[1].view.version == version


def test_a_failure_switches_only_the_used_names_of_that_master_and_not_straight_back(cluster):
    main, failing = master_of(cluster, "mymaster"), master_of(cluster, "mymaster-db1")
    listener = cluster.client(main, "SENTINEL MASTERS", "SUBSCRIBE +switch-master")
    listener.wait(1_000)
    cluster.kill(failing)
    assert [one[-1].split()[0] for one in listener.pushes(1_200)] == [b"mymaster-db1"]
    successor = master_of(cluster, "mymaster-db1", main)
    cluster.restart(failing)
    assert listener.pushes(3_000) == []
    assert master_of(cluster, "mymaster-db1", failing) == successor != failing


def test_the_master_of_a_database_reports_its_role_although_it_is_a_replica_of_another(cluster):
    master = master_of(cluster, "mymaster-db1")
    cluster.client(1, "SENTINEL REPLICAS mymaster").wait(500)
    assert [cluster.client(master, f"SELECT {one}").call("ROLE")[0] for one in (0, 1)] == [b"slave", b"master"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("delay_ms", range(0, 24, 2))
def test_flushall_deletes_all_or_nothing_of_a_transaction_across_databases(cluster, delay_ms):
    write = "MSET " + " ".join(f"{name} v" for name in NAMES[:4])
    writer, flusher = cluster.client(1, write), cluster.client(2)
    flusher.send("FLUSHALL")
    cluster.world.run(delay_ms)
    writer.call(write)
    assert len(flusher.pushes(1_000)) == 1
    assert writer.call("EXISTS " + " ".join(NAMES)) in (0, 4)


def test_every_database_runs_the_latest_version_of_a_function(cluster):
    loader = ClusterClient(cluster, cluster.servers[1])
    clients = [cluster.client(1 + database, f"SELECT {database}") for database in range(4)]
    for step, total in (1, 1), (10, 11):
        body = f"function(keys) return redis.call('INCRBY', keys[1], {step}) end"
        loader.call("FUNCTION", "LOAD", "REPLACE", f"#!lua name=lib\nredis.register_function('add', {body})")
        assert [client.call("FCALL add 1 k") for client in clients] == [total] * 4


def test_cluster_clients_learn_of_all_three_nodes_although_one_leads():
    slots = RedisServers().client(1, resp3=False).call("CLUSTER SLOTS")
    assert [last - first + 1 for first, last, _ in slots] == [16_382, 1, 1]
    assert {master[1] for _, _, master in slots} == {7401, 7402, 7403}


def test_cluster_clients_and_the_python_client_send_each_key_to_its_leader():
    cluster = RedisServers(size=5)
    client = cluster.client(1, resp3=False)
    slots, reply = client.call("CLUSTER SLOTS"), client.call("KV.RING")
    ring, n, defaults = ring_of_reply(reply)
    router = Router(Node)
    router.install(ring, None, n, defaults, groups_of_reply(reply))
    for key in [b"k%d" % number for number in range(20)]:
        client.call(f"SET {key.decode()} v")
        (port,) = [master[1] for first, last, master in slots if first <= slot_of_name(key) <= last]
        command = get_command(DEFAULT_BUCKET, key, None)
        chosen = router.choose(DEFAULT_BUCKET, command)
        assert port == chosen.port == 7400 + leader_of(cluster, DEFAULT_BUCKET, key)
        assert router.choose(DEFAULT_BUCKET, command, [chosen]) in {*router.replicas(DEFAULT_BUCKET, command.slot)} - {
            chosen
        }
