"""A Sentinel master hands its databases over after a restart or a plan, and no command is lost or runs twice."""

import pytest

from quorate.interface.membership import Join, Leave
from tests.support.protocols.cluster_client import server_of
from tests.unit.api.resp.three_servers import RedisServers

pytestmark = pytest.mark.extended


class Restarted(RedisServers):
    """Four nodes. `deputy` is the master of database 0, because `preferred` has just restarted."""

    def __init__(self, listens=True):
        super().__init__(size=4, anti_entropy=True, as_redis=True)
        self.run_until(lambda: not any(node.unready_reason() for node in self.nodes.values()), "all nodes are ready")
        self.preferred, self.deputy, self.third = [one.number for one in self.servers[1].topology.view().candidates[:3]]
        self.listener = self.client(self.third, "SUBSCRIBE +switch-master" if listens else "SENTINEL MASTERS")
        self.world.run(500)
        self.kill(self.preferred)
        self.client(self.deputy, "SET k v")
        self.listener.pushes(1_000)
        self.restart(self.preferred)
        for number, node in self.nodes.items():
            node.consensus.groups.preferred_leader = self.servers[number].sentinel.preferred_leader

    def master(self):
        return self.servers[self.third].sentinel.choice_of(0).master.number

    def until_paused(self):
        self.run_until(lambda: self.servers[self.deputy].limit.holds_new_clients, "the pause begins", 20_000, 5)

    def until_returned(self):
        self.run_until(lambda: self.master() == self.preferred, "the master returns", 30_000, 5)

    def read(self, line):
        self.world.run(1_000)
        return self.client(self.third, resp3=False).call(line)


@pytest.mark.parametrize("listens", [False, True])
def test_the_lead_returns_although_a_client_stays_with_the_former_master(listens):
    cluster = Restarted(listens)
    client = cluster.client(cluster.deputy)
    for count in range(1, 200):
        began_ms = cluster.world.now_ms
        assert client.call("INCR n") == count
        assert cluster.world.now_ms - began_ms < (700 if listens else 100)
        client.wait(90)
    assert cluster.master() == cluster.preferred
    assert cluster.nodes[cluster.preferred].consensus.groups.report()["leading"]


def test_a_node_that_keeps_restarting_does_not_become_the_master():
    cluster = Restarted()
    for _ in range(3):
        cluster.world.run(7_000)
        cluster.kill(cluster.preferred)
        cluster.world.run(500)
        cluster.restart(cluster.preferred)
    assert cluster.listener.pushes() == []


def test_a_client_that_leaves_at_the_switch_has_the_replies_of_all_commands_that_ran():
    cluster = Restarted()
    client = cluster.client(cluster.deputy)
    cluster.until_paused()
    client.send("INCR n")
    client.wait(50)
    client.send("INCR n")  # The rest of the pipeline was delayed.
    cluster.until_returned()
    assert client.pushes(0) == [1, 2]
    client.send("INCR n")
    client.connection.eof_received()
    assert cluster.read("GET n") == b"2" and client.transport.closed


def test_go_redis_is_disconnected_in_case_it_acts_on_the_switch_later():
    cluster = Restarted()
    client = cluster.client(cluster.deputy, "CLIENT SETINFO LIB-NAME go-redis(,go1.25)")
    cluster.until_returned()
    client.send("INCR n")
    assert cluster.read("EXISTS n") == 0 and client.transport.closed


def test_a_client_that_sends_and_closes_during_the_pause_is_served():
    cluster = Restarted()
    cluster.until_paused()
    client = cluster.client(cluster.deputy, resp3=False)
    cluster.until_returned()
    client.send("INCR n")
    client.connection.eof_received()
    assert cluster.read("GET n") == b"1"


@pytest.mark.parametrize(("library", "after_ms", "runs"), [("", 40, 1), ("redis-py", 0, 1), ("ioredis", 40, 0)])
def test_a_connected_client_that_sends_and_closes_is_served_unless_it_may_resend(library, after_ms, runs):
    cluster = Restarted()
    client = cluster.client(cluster.deputy, f"CLIENT SETINFO LIB-NAME {library}" if library else "PING")
    cluster.until_returned()
    client.wait(after_ms)
    client.send("INCR n")
    client.connection.eof_received()
    assert cluster.read("EXISTS n") == runs


class Follower:
    """Increments a counter as go-redis would: at a switch, it drops its connection and resends."""

    def __init__(self, cluster, sentinel, database):
        self.cluster, self.database, self.name = cluster, database, f"mymaster-db{database}"
        self.sentinel = cluster.client(sentinel)
        self.counts, self.masters = [], []
        self.connect(self.sentinel.call(f"SENTINEL GET-MASTER-ADDR-BY-NAME {self.name}")[1])
        self.sentinel.call("SUBSCRIBE +switch-master")

    def connect(self, port):
        self.masters.append(int(port) - 7400)
        self.client = self.cluster.client(self.masters[-1], resp3=False)
        self.client.send(f"SELECT {self.database}")

    def step(self):
        for reply in self.client.pushes(0):
            self.counts += [reply] * (reply != b"OK")
            self.client.send("INCR n")
        for name, *_, port in [event[-1].decode().split() for event in self.sentinel.pushes(0)]:
            if name == self.name:
                self.client.connection.eof_received()
                self.connect(port)


@pytest.mark.sample(1)
@pytest.mark.parametrize("change", ["join", "leave", "leave of the Sentinel"])
def test_a_plan_switches_masters_without_repeating_a_command(change):
    cluster = RedisServers(size=4, anti_entropy=True, as_redis=True)
    cluster.run_until(lambda: not any(node.unready_reason() for node in cluster.nodes.values()), "all nodes are ready")
    master, other, *_ = [one.number for one in cluster.servers[1].topology.view().candidates]
    followers = [Follower(cluster, master if "Sentinel" in change else other, one) for one in (0, 12, 13, 14, 15)]
    cluster.world.run(500)
    if change == "join":
        cluster.wait_to_join(5)
    cluster.begin(other, Join("n5") if change == "join" else Leave(f"n{master}"))
    steps_left = 60
    for _ in range(1_000):
        cluster.world.run(25)
        cluster.servers |= {one: server_of(cluster, one) for one in cluster.nodes if one not in cluster.servers}
        for follower in followers:
            follower.step()
        steps_left -= cluster.nodes[other].ring().transition is None
        if not steps_left:
            break
    assert any(len(one.masters) > 1 for one in followers)
    for one in followers:
        assert one.counts == list(range(1, len(one.counts) + 1)) != []
        assert change == "join" or one.masters[-1] != master


def test_a_blocked_client_pops_nothing_during_the_pause_and_keeps_waiting():
    cluster = Restarted()
    leaving, staying = cluster.client(cluster.deputy), cluster.client(cluster.deputy)
    leaving.send("BLPOP jobs 0")
    staying.send("BLPOP jobs 0")
    cluster.until_returned()
    cluster.client(cluster.third).send("RPUSH jobs one")
    assert leaving.pushes(100) == []
    leaving.connection.connection_lost(None)
    assert staying.pushes(1_500) == [[b"jobs", b"one"]]


def test_an_unfinished_pipeline_postpones_the_switch():
    cluster = Restarted()
    client = cluster.client(cluster.deputy)
    client.connection.data_received(b"INCR n\r\n*2\r\n$4\r\nINCR\r\n")
    cluster.until_paused()
    assert cluster.client(cluster.deputy).call("PING") == b"PONG" and cluster.master() == cluster.deputy
    client.connection.data_received(b"$1\r\nn\r\n")
    cluster.until_returned()
    assert client.pushes() == [1, 2]
