"""Every node acts as a Redis Sentinel: all name the same ready node as the master, and announce a new master."""

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.rights import check_rights
from quorate.metadata.users import Account, User
from tests.support.clusters.redis_cluster import drop
from tests.support.clusters.small_cluster import member
from tests.unit.api.resp.three_servers import RedisServers

FAULTS = {
    "dies": lambda cluster: cluster.kill(1),
    "freezes": lambda cluster: drop(cluster, lambda sender, target, message: 1 in (sender, target)),
    "is cut off": lambda cluster: cluster.isolate(1),
    "stops": lambda cluster: cluster.servers[1].close(),
}


@pytest.fixture
def cluster():
    servers = RedisServers(anti_entropy=True)
    servers.run_until(lambda: not any(node.unready_reason() for node in servers.nodes.values()), "all nodes are ready")
    return servers


def host_and_port_of(node):
    return member(node).client_address.encode().split(b":")


def reported_masters(cluster, *nodes):
    return [cluster.client(node).call("SENTINEL get-master-addr-by-name mymaster") for node in nodes]


def test_all_nodes_report_the_leader_as_the_sentinel_master(cluster):
    cluster.client(2, "SET k v")
    (leader,) = [number for number, node in cluster.nodes.items() if node.consensus.groups.report()["leading"]]
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(leader)] * 3


@pytest.mark.parametrize("fault", FAULTS)
def test_the_other_nodes_announce_a_master_switch_once(cluster, fault):
    listeners = [cluster.client(node, "SUBSCRIBE +switch-master", "PSUBSCRIBE [-+]sdown") for node in (2, 3)]
    cluster.world.run(100)
    FAULTS[fault](cluster)
    for listener in listeners:
        assert [(one[-2], one[-1].split()) for one in listener.pushes(2_500)] == [
            (b"+sdown", [b"master", b"mymaster", *host_and_port_of(1)]),
            (b"+switch-master", [b"mymaster", *host_and_port_of(1), *host_and_port_of(2)]),
        ]
    assert reported_masters(cluster, 2, 3) == [host_and_port_of(2)] * 2


def test_the_sentinel_master_is_replaced_as_soon_as_its_connection_breaks(cluster):
    assert reported_masters(cluster, 2, 3) == [host_and_port_of(1)] * 2
    cluster.kill(1)
    assert reported_masters(cluster, 2, 3) == [host_and_port_of(2)] * 2


def test_a_dead_master_is_not_named_because_a_peer_notices_its_crash_later(cluster):
    cluster.client(2, "SENTINEL MASTERS").wait(1_000)
    cluster.cut(1, 2)
    cluster.world.at(20, lambda: cluster.kill(1))
    client = cluster.client(2)
    assert client.call("SENTINEL get-master-addr-by-name mymaster") == host_and_port_of(2)


def test_an_isolated_node_disconnects_its_clients_and_sends_them_to_the_other_side(cluster):
    assert reported_masters(cluster, 3) == [host_and_port_of(1)]
    client = cluster.client(1)
    cluster.isolate(1)
    client.wait(3_000)
    assert client.connection.transport.closed
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(2)] * 3
    assert b"s_down,master,disconnected" in cluster.client(1).call("SENTINEL MASTER mymaster")
    cluster.heal()
    cluster.world.run(6_000)
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(2)] * 3


def test_a_returning_node_takes_neither_the_master_role_nor_the_lead(cluster):
    listener = cluster.client(3, "SET k v", "SUBSCRIBE +switch-master")
    cluster.world.run(500)
    cluster.kill(1)
    cluster.client(3, "SET k v").wait(1_000)
    cluster.restart(1)
    for number, node in cluster.nodes.items():
        node.consensus.groups.preferred_leader = cluster.servers[number].sentinel.preferred_leader
    for _ in range(3):
        cluster.client(2, "SET k v").wait(6_000)
        cluster.client(1, "SET k v")
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(2)] * 3
    assert len(listener.pushes()) == 1 and cluster.nodes[2].consensus.groups.report()["leading"]


@pytest.mark.parametrize("links", [[(1, 2)], [(1, 3)], [(1, 2), (2, 3)]])
def test_the_master_stays_while_another_node_reaches_it(cluster, links):
    listeners = [cluster.client(node, "SUBSCRIBE +switch-master") for node in (1, 3)]
    cluster.world.run(500)
    for link in links:
        cluster.cut(*link)
    cluster.world.run(3_000)
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(1)] * 3
    cluster.heal()
    assert [listener.pushes(1_000) for listener in listeners] == [[], []]


def test_a_stopping_master_stays_until_it_resigns(cluster):
    cluster.client(2, "SENTINEL MASTERS").wait(500)
    cluster.servers[1].sentinel.keep_role()
    cluster.nodes[1].admin.readiness.is_stopping = True
    cluster.world.run(1_000)
    assert reported_masters(cluster, 1, 2, 3) == [host_and_port_of(1)] * 3
    cluster.servers[1].sentinel.resign()
    cluster.world.run(5)
    assert reported_masters(cluster, 3, 2, 1) == [host_and_port_of(2)] * 3


def test_a_peers_outdated_word_does_not_bring_back_a_master_that_has_resigned(cluster):
    listener = cluster.client(3, "SUBSCRIBE +switch-master")
    cluster.world.run(500)
    cluster.servers[1].sentinel.keep_role()
    cluster.nodes[1].admin.readiness.is_stopping = True
    drop(cluster, lambda sender, target, message: (sender, target) == (1, 2))
    cluster.servers[1].sentinel.resign()
    cluster.world.run(5)
    cluster.cut(1, 3)
    assert len(listener.pushes(3_000)) == 1


def test_a_node_is_a_replica_only_for_connections_that_follow_a_request_for_replicas(cluster):
    earlier = cluster.client(3, "SENTINEL MASTERS")
    replicas = cluster.client(2, resp3=False).call("SENTINEL REPLICAS mymaster")
    assert [one[3:6:2] for one in replicas] == [host_and_port_of(2), host_and_port_of(3)]
    reader = cluster.client(3, resp3=False)
    assert earlier.call("ROLE")[0] == cluster.client(1).call("ROLE")[0] == b"master"
    assert not cluster.servers[3].sentinel.roles.is_expected("192.0.2.1:1")
    cluster.world.run(6_000)
    assert reader.call("ROLE")[0] == b"slave" and b"role:slave" in reader.call("INFO replication")
    assert cluster.client(3).call("ROLE")[0] == b"master"
    drop(cluster, lambda sender, target, message: 3 in (sender, target))
    assert cluster.client(1, resp3=False).call("SENTINEL REPLICAS mymaster") == replicas[:1]


@pytest.mark.parametrize("first", ["PING", "CONFIG GET databases", "CLIENT SETNAME web"])
def test_info_reports_a_sentinel_only_after_the_dotnet_handshake_for_sentinels(cluster, first):
    info = cluster.client(1, first, "SENTINEL MASTERS", resp3=False).call("INFO server")
    assert (b"redis_mode:sentinel" in info) == (first == "PING")


def test_a_subscription_to_everything_delivers_only_switches_and_the_users_own_channels(cluster):
    listener = cluster.client(2, "SENTINEL MASTERS")
    listener.connection.state.account = Account("app", User(write=("app",)))
    listener.call("PSUBSCRIBE *")
    publisher = cluster.client(3, "CONFIG SET notify-keyspace-events KEA", "SET other:k v")
    for channel in "other:news", "news", ":", "*", "app:news":
        publisher.call(f"PUBLISH {channel} text")
    cluster.world.run(500)
    cluster.kill(1)
    assert [one[2] for one in listener.pushes(1_000)] == [b"app:news", b"+sdown", b"+switch-master"]


def test_sentinel_commands_accept_only_the_configured_master_name(cluster):
    cluster.servers[2].sentinel.name = "jobs"
    client = cluster.client(2, resp3=False)
    assert client.call("SENTINEL MASTERS") == [client.call("SENTINEL MASTER jobs")]
    assert [one[3:6:2] for one in client.call("SENTINEL SENTINELS jobs")] == [host_and_port_of(1), host_and_port_of(3)]
    assert len(client.call("SENTINEL REPLICAS jobs")) == 2
    for wrong in ("MASTER mymaster", "MASTER", "FAILOVER jobs"):
        assert client.call(f"SENTINEL {wrong}").word == "ERR"


def test_any_user_may_subscribe_to_master_switches_but_not_publish_one():
    def is_allowed(user, line):
        return check_rights(Account("app", user), ALL_COMMANDS[line.split()[0]], line.split(), 0, []) is None

    for line in (b"SENTINEL MASTERS", b"SUBSCRIBE +switch-master", b"PSUBSCRIBE [-+]sdown"):
        assert is_allowed(User(), line)
    assert is_allowed(User(), b"SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot"), "as rueidis does"
    lettuce = b"+elected-leader +reset-master fix-slave-config +convert-to-slave +role-change -odown failover-end"
    assert is_allowed(User(), b"SUBSCRIBE +switch-master failover-end-for-timeout " + lettuce), "as Lettuce 7.9 does"
    assert not is_allowed(User(), b"SUBSCRIBE +switch-master news")
    assert is_allowed(User(write=("*",)), b"PUBLISH news text")
    assert not is_allowed(User(write=("*",)), b"PUBLISH +switch-master elsewhere")
